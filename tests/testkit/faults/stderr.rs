//! The pipe from a process to its log file, which can be full as when a container's log driver hangs.

use std::fs::File;
use std::io::{self, PipeWriter, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Fills the pipe, and never reaches the file.
const FILLER: u8 = 0;

pub struct LogPipe {
    writer: PipeWriter,
    is_blocked: Arc<AtomicBool>,
}

impl LogPipe {
    pub fn to_file(path: &Path) -> io::Result<Self> {
        let (mut reader, writer) = io::pipe()?;
        let mut file = File::create(path)?;
        let is_blocked = Arc::new(AtomicBool::new(false));
        let must_wait = is_blocked.clone();
        std::thread::spawn(move || -> io::Result<()> {
            let mut buffer = vec![0; 1 << 16];
            while let length @ 1.. = reader.read(&mut buffer)? {
                let text = buffer[..length].iter().filter(|byte| **byte != FILLER);
                file.write_all(&text.copied().collect::<Vec<u8>>())?;
                while must_wait.load(Ordering::Relaxed) {
                    std::thread::sleep(Duration::from_millis(20));
                }
            }
            Ok(())
        });
        Ok(Self { writer, is_blocked })
    }

    pub fn writer(&self) -> io::Result<PipeWriter> {
        self.writer.try_clone()
    }

    /// Stops reading, and fills the pipe to its last byte.
    pub fn block(&self) -> io::Result<()> {
        self.is_blocked.store(true, Ordering::Relaxed);
        let (mut writer, is_blocked) = (self.writer()?, self.is_blocked.clone());
        std::thread::spawn(move || -> io::Result<()> {
            while is_blocked.load(Ordering::Relaxed) {
                writer.write_all(&[FILLER; 16])?;
            }
            Ok(())
        });
        Ok(())
    }

    pub fn unblock(&self) {
        self.is_blocked.store(false, Ordering::Relaxed);
    }
}
