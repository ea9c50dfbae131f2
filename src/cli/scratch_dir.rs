//! The temporary directory of a command that runs nodes.

use std::path::PathBuf;

use tempfile::TempDir;

use crate::cli::exit::{FAILED, Failure};
use crate::platform::private_files;

/// Deletes the directory when dropped. Must outlive the runtime: a node's database closes with the last task that uses it,
/// and RocksDB then writes a deleted manifest again, so that the directory would stay.
#[derive(Default)]
pub struct ScratchDir(Option<TempDir>);

impl ScratchDir {
    /// A second call deletes the directory of the first.
    pub fn create(&mut self, prefix: &str) -> Result<PathBuf, Failure> {
        let created = tempfile::Builder::new()
            .prefix(prefix)
            .permissions(private_files::dir_permissions())
            .tempdir();
        let dir = created.map_err(|error| {
            let text = format_args!("cannot create a temporary directory: {error}");
            Failure::new(FAILED, text)
        })?;
        Ok(self.0.insert(dir).path().to_owned())
    }
}
