//! Free ports for the processes that a test starts. Each test process has a block of ports of its own.

use std::net::TcpListener;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};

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
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
    panic!("all ports of the block from {first} are in use");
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
