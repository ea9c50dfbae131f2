//! Makes a read fail within 30 seconds if the peer's machine is gone. The kernel of a frozen peer answers the probes.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

const IDLE: Duration = Duration::from_secs(10);

pub(crate) fn enable(socket: &TcpStream) -> io::Result<()> {
    let (socket, probes) = (SockRef::from(socket), TcpKeepalive::new().with_time(IDLE));
    // Other systems keep their own interval and count.
    #[cfg(any(target_os = "linux", target_os = "android", target_os = "macos", target_os = "freebsd", windows))]
    let probes = {
        const INTERVAL: Duration = Duration::from_secs(5);
        const COUNT: u32 = 3;
        // No probe is sent while a request is unacknowledged, and Linux would resend that for 15 minutes.
        #[cfg(any(target_os = "linux", target_os = "android"))]
        socket.set_tcp_user_timeout(Some(IDLE + COUNT * INTERVAL)).ok();
        probes.with_interval(INTERVAL).with_retries(COUNT)
    };
    socket.set_tcp_keepalive(&probes)
}
