//! A constant delay for the syncs of programs that need no host of their own.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::cause::DiskCall;
use super::host::{DELAY_BYTES, Shims};

pub struct SlowSyncs {
    dir: PathBuf,
}

impl SlowSyncs {
    /// Compiles `slow_disk.c` into `dir`.
    pub fn new(dir: &Path, delay_ms: u64) -> io::Result<Self> {
        Shims::compile(dir, Some(DiskCall::Sync), false)?;
        let mut control = delay_ms.to_ne_bytes().repeat(2);
        control.resize(2 * DELAY_BYTES as usize, 0);
        std::fs::write(dir.join("delays"), control)?;
        Ok(Self { dir: dir.into() })
    }

    /// The program and the arguments of `plain`, with slow syncs.
    pub fn wrap(&self, plain: &Command) -> Command {
        let mut command = Command::new(self.dir.join("slow_disk"));
        command.arg(self.dir.join("delays")).arg("syncs");
        command.arg(plain.get_program()).args(plain.get_args());
        command
    }

    /// Fails unless a sync was delayed.
    pub fn check(&self) -> io::Result<()> {
        match std::fs::read(self.dir.join("delays"))?[16..24] == [0; 8] {
            true => Err(io::Error::other("no sync was delayed")),
            false => Ok(()),
        }
    }
}
