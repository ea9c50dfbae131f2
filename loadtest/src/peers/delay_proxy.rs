//! A TCP proxy that delays all bytes, as a network between hosts does. It uses threads, because tokio's timers count whole
//! milliseconds.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use sidelock::platform::clock::{BootClock, Clock, Instant};
use sidelock_testkit::faults::slow_syncs::SlowSyncs;

/// What links and disks add to the times of this machine.
#[derive(Debug, Clone, Copy)]
pub struct Delays {
    /// For each message to or from a node.
    pub one_way: Duration,
    pub sync_ms: u64,
}

impl Delays {
    pub fn slow_syncs(self, folder: &Path) -> io::Result<Option<SlowSyncs>> {
        (self.sync_ms > 0)
            .then(|| SlowSyncs::new(folder, self.sync_ms))
            .transpose()
    }
}

/// Starts a proxy for a port on loopback, and returns its own port. It runs until the process ends.
pub fn start(target: u16, one_way: Duration) -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            // The target may not listen yet. The caller then sees a closed connection.
            connect(near, target, one_way).ok();
        }
    });
    Ok(port)
}

/// The same for a URL that ends with its port.
pub fn start_for_url(url: &str, one_way: Duration) -> io::Result<String> {
    let (host, port) = url.rsplit_once(':').unwrap_or_default();
    let port = start(port.parse().map_err(io::Error::other)?, one_way)?;
    Ok(format!("{host}:{port}"))
}

fn connect(near: TcpStream, target: u16, one_way: Duration) -> io::Result<()> {
    let far = TcpStream::connect((Ipv4Addr::LOCALHOST, target))?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    forward(near.try_clone()?, far.try_clone()?, one_way);
    forward(far, near, one_way);
    Ok(())
}

fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, chunks) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = [0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && sender
                .send((BootClock.now() + delay, buffer[..count].to_vec()))
                .is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.since(BootClock.now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both).ok();
    });
}
