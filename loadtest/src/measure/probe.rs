//! Measures the disk alone: 4 KiB are appended and synced with fdatasync, again and again.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use sidelock::platform::clock::{BootClock, Clock};

use super::histogram::Latencies;

/// The size of a small batch of log entries.
const BYTES: usize = 4096;

/// Blocks the thread.
pub fn fdatasync(folder: &Path, measured: Duration) -> anyhow::Result<Latencies> {
    let path = folder.join(format!("probe-{}", crate::clients::unique()));
    let mut file = File::create_new(&path)?;
    let mut latencies = Latencies::default();
    let until = BootClock.now() + measured;
    let written = loop {
        let before = BootClock.now();
        if before >= until {
            break Ok(());
        }
        let step = file
            .write_all(&[0x5a; BYTES])
            .and_then(|()| file.sync_data());
        if let Err(error) = step {
            break Err(error);
        }
        latencies.record(BootClock.now().since(before));
    };
    std::fs::remove_file(&path)?;
    written?;
    Ok(latencies)
}
