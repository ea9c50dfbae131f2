//! Binds TCP ports. On hosts without IPv6, `[::]` becomes 0.0.0.0.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use rustix::io::Errno;
use tokio::net::TcpListener;

/// The listen backlog, which the kernel caps at `net.core.somaxconn`. If the backlog is full, the kernel drops SYNs, and
/// clients retransmit after a second. Tokio's default of 128 overflows when thousands of
/// sidecars connect to a restarted node, or when an app fills its connection pool.
const BACKLOG: i32 = 65_535;

/// Binds an address. Kernels booted with `ipv6.disable=1` do not know `[::]`, and a Helm chart cannot detect that. There,
/// 0.0.0.0 is all that `[::]` could mean.
///
/// # Errors
/// If the system refuses the address.
pub async fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let bound = listen(address).await;
    match bound
        .as_ref()
        .err()
        .and_then(|error| ipv4_fallback(address, error))
    {
        Some(any) => {
            tracing::info!(%address, fallback = %any, "this host has no IPv6; listening on the fallback");
            listen(any).await
        }
        None => bound,
    }
}

async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await?;
    // On a socket that already listens, this only changes the backlog.
    rustix::net::listen(&listener, BACKLOG)?;
    Ok(listener)
}

/// The address to use instead, if there is one for this error.
fn ipv4_fallback(address: SocketAddr, error: &io::Error) -> Option<SocketAddr> {
    let number = error.raw_os_error().map(Errno::from_raw_os_error);
    let lacks_ipv6 = matches!(number, Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL));
    let any_v6 = address.is_ipv6() && address.ip().is_unspecified();
    (lacks_ipv6 && any_v6).then(|| SocketAddr::from((Ipv4Addr::UNSPECIFIED, address.port())))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_burst_of_connections_waits_until_it_is_accepted() {
        let listener = bind((Ipv4Addr::LOCALHOST, 0).into())
            .await
            .expect("a free port");
        let address = listener.local_addr().expect("its address");
        let burst = futures::future::try_join_all((0..300).map(|_| TcpStream::connect(address)));
        // Nothing accepts, so a connection that does not fit into the queue is never established.
        let connected = tokio::time::timeout(Duration::from_secs(30), burst).await;
        assert!(matches!(connected, Ok(Ok(_))), "{connected:?}");
    }

    #[test]
    fn only_the_ipv6_wildcard_has_a_fallback() {
        let none = io::Error::from(Errno::AFNOSUPPORT);
        let taken = io::Error::from(Errno::ADDRINUSE);
        let at = |text: &str| text.parse::<SocketAddr>().expect("an address");
        assert_eq!(
            ipv4_fallback(at("[::]:5628"), &none),
            Some(at("0.0.0.0:5628"))
        );
        assert_eq!(ipv4_fallback(at("[::1]:5628"), &none), None);
        assert_eq!(ipv4_fallback(at("[::]:5628"), &taken), None);
        assert_eq!(ipv4_fallback(at("0.0.0.0:5628"), &none), None);
    }
}
