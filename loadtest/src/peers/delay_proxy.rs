//! A TCP proxy that delays all bytes, as a network between hosts does. It uses threads, because tokio's timers count whole
//! milliseconds. `make compare` compiles this file without cargo, so it may use only the standard library.
#![expect(clippy::disallowed_methods, reason = "no lease depends on this clock")]

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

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
                .send((Instant::now() + delay, buffer[..count].to_vec()))
                .is_ok()
        {}
    });
    thread::spawn(move || {
        for (due, chunk) in chunks {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&chunk).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both).ok();
    });
}
