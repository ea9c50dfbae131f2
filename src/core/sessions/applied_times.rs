//! A file that remembers when this node applied which revision. So the leases of durable claims end on time even if all
//! nodes are killed and start again.
//!
//! The times are those of CLOCK_BOOTTIME, which goes on while no process runs. They mean nothing after a reboot or on another
//! machine. There the table's logged clock counts, which is less precise. The file is never synced, because a crash of the
//! machine is a reboot too.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::storage::data_dir::Storage;
use sidelock_platform::clock::Instant;
use sidelock_table::id::Revision;

const FILE_NAME: &str = "applied-times";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Milliseconds since boot, and the revision.
const RECORD_BYTES: usize = 16;
/// The caller rewrites a larger file. It holds some 65,000 records, and [`super::revision_ages::RevisionAges`] keeps at most
/// 20,400 of them.
const FILE_BYTES_MAX: usize = 1 << 20;

pub type AppliedTime = (Instant, Revision);

/// The file for async code: other threads read and write it.
pub struct AppliedTimesLog {
    storage: Storage,
    file: AppliedTimesFile,
    /// What earlier processes have recorded since boot, oldest first.
    pub(super) restored: Vec<AppliedTime>,
}

impl AppliedTimesLog {
    /// `None` if the file cannot be used. Leases then start anew after a restart.
    pub async fn open(storage: &Storage) -> Option<Self> {
        let dir = storage.dir().to_owned();
        let opened = storage
            .run_blocking(move || AppliedTimesFile::open(&dir))
            .await;
        let (file, restored) = opened.inspect_err(|error| {
            tracing::warn!(%error, "cannot read when entries were applied: leases of durable claims start anew");
        }).ok()?;
        Some(Self {
            storage: storage.clone(),
            file,
            restored,
        })
    }

    /// Adds `last` if it is new. Replaces a file that has grown too large by `all`.
    pub(super) async fn save(
        mut self,
        last: Option<AppliedTime>,
        all: impl FnOnce() -> Vec<AppliedTime>,
    ) -> io::Result<Self> {
        let Some(last) = last.filter(|(_, revision)| self.file.is_new(*revision)) else {
            return Ok(self);
        };
        let mut file = self.file;
        let append = move || Ok((file.append(last)?, file));
        let (is_large, mut file) = self.storage.write_file(append).await?;
        if is_large {
            let all = all();
            let rewrite = move || file.rewrite(&all).map(|()| file);
            file = self.storage.run_blocking(rewrite).await?;
        }
        self.file = file;
        Ok(self)
    }
}

struct AppliedTimesFile {
    path: PathBuf,
    boot_id: Vec<u8>,
    file: File,
    bytes: usize,
    last: Revision,
}

impl AppliedTimesFile {
    /// Opens the file in the data directory. Also returns what earlier processes have recorded since boot, oldest first.
    ///
    /// # Errors
    /// If the file cannot be read or written.
    pub fn open(dir: &Path) -> io::Result<(Self, Vec<AppliedTime>)> {
        let path = dir.join(FILE_NAME);
        let boot_id = fs::read(BOOT_ID)?;
        let content = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            content => content?,
        };
        let records = content.strip_prefix(boot_id.as_slice()).unwrap_or_default();
        let records = records.chunks_exact(RECORD_BYTES).filter_map(decode);
        let records: Vec<AppliedTime> = records.collect();
        let file = Self::write_new(&path, &boot_id, &records)?;
        let opened = Self {
            file,
            path,
            bytes: records.len() * RECORD_BYTES,
            boot_id,
            last: records
                .last()
                .map_or(Revision(0), |(_, revision)| *revision),
        };
        Ok((opened, records))
    }

    /// Whether a revision is newer than the last record.
    pub fn is_new(&self, revision: Revision) -> bool {
        revision > self.last
    }

    /// Adds a record. Returns whether the file should be rewritten.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn append(&mut self, record: AppliedTime) -> io::Result<bool> {
        self.file.write_all(&encode(&record))?;
        self.bytes += RECORD_BYTES;
        self.last = record.1;
        Ok(self.bytes > FILE_BYTES_MAX)
    }

    /// Replaces all records.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn rewrite(&mut self, records: &[AppliedTime]) -> io::Result<()> {
        self.file = Self::write_new(&self.path, &self.boot_id, records)?;
        self.bytes = records.len() * RECORD_BYTES;
        Ok(())
    }

    fn write_new(path: &Path, boot_id: &[u8], records: &[AppliedTime]) -> io::Result<File> {
        let new = path.with_extension("new");
        let mut file = File::create(&new)?;
        let records = records.iter().flat_map(encode);
        let content: Vec<u8> = boot_id.iter().copied().chain(records).collect();
        file.write_all(&content)?;
        fs::rename(&new, path)?;
        Ok(file)
    }
}

fn encode((at, revision): &AppliedTime) -> [u8; RECORD_BYTES] {
    // Rounded up, so that no lease seems older than it is.
    let at = u64::try_from(at.since_boot().as_millis() + 1).unwrap_or(u64::MAX);
    let mut record = [0; RECORD_BYTES];
    record[..8].copy_from_slice(&at.to_le_bytes());
    record[8..].copy_from_slice(&revision.0.to_le_bytes());
    record
}

fn decode(record: &[u8]) -> Option<AppliedTime> {
    let (at, revision) = record.split_first_chunk()?;
    let at = Duration::from_millis(u64::from_le_bytes(*at));
    let revision = u64::from_le_bytes(revision.try_into().ok()?);
    Some((Instant::from_boot(at), Revision(revision)))
}
