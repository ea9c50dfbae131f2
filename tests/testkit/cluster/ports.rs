//! Free ports for the processes that a test starts. Each test process has a block of ports of its own.

use std::net::{SocketAddr, TcpListener};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use tokio::net::TcpSocket;

use super::wait::WAIT_MAX;

/// Below 32768, where Linux's default range for outgoing connections begins. Otherwise a connection could take the port
/// of a node while the node restarts.
const PORTS: u16 = 12_000;
const BLOCKS: u16 = 20;
const BLOCK: u16 = 1_000;

/// A free port on 127.0.0.1. It stays free while the process that uses it restarts.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let (first, _guard) = block();
    for _ in 1..BLOCK {
        let port = first + 1 + NEXT.fetch_add(1, Ordering::Relaxed) % (BLOCK - 1);
        if is_free(([127, 0, 0, 1], port).into()) {
            return port;
        }
    }
    panic!("all ports of the block from {first} are in use");
}

/// Waits until nothing listens at an address. A listener that this process has closed can live on for a moment: while
/// another test starts a program, the child has copies of all sockets.
pub async fn until_free(address: SocketAddr) {
    let freed = async {
        while !is_free(address) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let freed = tokio::time::timeout(WAIT_MAX, freed).await;
    freed.unwrap_or_else(|_| panic!("{address} stays in use"));
}

/// Binds without listening, so that a child's copy of this socket blocks nobody.
fn is_free(address: SocketAddr) -> bool {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    let socket = socket.expect("a socket");
    socket.set_reuseaddr(true).expect("a socket option");
    socket.bind(address).is_ok()
}

/// The first port of the block. This process listens on it, so that no other test process takes the block.
fn block() -> &'static (u16, TcpListener) {
    static OWN: OnceLock<(u16, TcpListener)> = OnceLock::new();
    OWN.get_or_init(|| {
        let mut blocks = (0..BLOCKS).map(|block| PORTS + block * BLOCK);
        let own =
            blocks.find_map(|first| Some((first, TcpListener::bind(("127.0.0.1", first)).ok()?)));
        own.expect("at most twenty test processes at a time")
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn a_port_is_free_only_when_all_copies_of_its_listener_are_closed() {
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let listener = TcpListener::bind(address).unwrap();
        let childs_copy = listener.try_clone().unwrap();
        drop(listener);
        let mut freed = pin!(until_free(address));
        assert!(futures::poll!(&mut freed).is_pending());
        drop(childs_copy);
        freed.await;
        TcpListener::bind(address).unwrap();
    }
}
