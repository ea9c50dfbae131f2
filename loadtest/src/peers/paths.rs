//! Temporary folders, and the paths of installed programs.

use std::path::{Path, PathBuf};

use anyhow::Context;

/// A temporary folder.
pub fn scratch(name: &str) -> anyhow::Result<tempfile::TempDir> {
    let prefix = format!("lockbench-{name}-");
    Ok(tempfile::Builder::new().prefix(&prefix).tempdir()?)
}

/// A temporary folder in memory, like an `emptyDir` with the medium `Memory`.
pub fn scratch_in_memory(name: &str) -> anyhow::Result<tempfile::TempDir> {
    let prefix = format!("lockbench-{name}-");
    let folder = tempfile::Builder::new()
        .prefix(&prefix)
        .tempdir_in("/dev/shm");
    folder.context("creating a folder in /dev/shm")
}

/// The path of a program from Debian or from `peers/install`. The error says what is missing.
pub fn program(built: Option<&Path>, name: &str) -> anyhow::Result<PathBuf> {
    let Some(built) = built else {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let found = std::env::split_paths(&path).map(|folder| folder.join(name));
        let found = found.into_iter().find(|path| path.is_file());
        return found.ok_or_else(|| anyhow::anyhow!("{name} is not installed"));
    };
    let path = built.join(name);
    if path.is_file() {
        return Ok(path);
    }
    let reason = std::fs::read_to_string(built.join(format!("{name}.absent")));
    Err(anyhow::anyhow!(match reason {
        Ok(reason) => reason.trim().to_owned(),
        Err(_) => format!("{name} is not installed"),
    }))
}
