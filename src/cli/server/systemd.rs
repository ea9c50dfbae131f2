//! The readiness message of a systemd service with `Type=notify`: see `sd_notify(3)`.

use std::os::unix::net::UnixDatagram;

/// Lets systemd start the units that are ordered after this one. Does nothing without systemd. Blocks while systemd's queue
/// is full.
pub fn notify_ready() {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let sent = UnixDatagram::unbound().and_then(|socket| socket.send_to(b"READY=1", &path));
    if let Err(error) = sent {
        tracing::warn!(?path, %error, "cannot notify systemd");
    }
}
