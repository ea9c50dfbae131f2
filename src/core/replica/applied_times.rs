//! A file that remembers when this node applied which revision. So leases and other timers end on time even if all nodes are killed
//! and start again.
//!
//! The times are those of the boot clock, which goes on while no process runs. After a reboot or on another machine, only their
//! differences count, as if the node had just applied the last revision. The file is never synced, so each record has a checksum.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::storage::data_dir::Storage;
use sidelock_platform::clock::Instant;
use sidelock_platform::os::{OperatingSystem as _, Os};
use sidelock_table::id::Revision;
use sidelock_timers::revision_ages::AgeSamples;

const FILE_NAME: &str = "applied-times";
/// Comes before the ids of the cluster and the boot. The files of 0.3.0 and earlier begin with the boot id, and have no checksums.
const FORMAT: &str = "applied times 2";
/// Milliseconds since boot, which are negative before it, and the revision.
const VALUE_BYTES: usize = 16;
/// The value and its CRC-32C.
const RECORD_BYTES: usize = VALUE_BYTES + 4;
/// The caller rewrites a larger file. It holds some 52,000 records, and [`sidelock_timers::revision_ages::RevisionAges`] keeps at most
/// 20,400 of them.
const FILE_BYTES_MAX: usize = 1 << 20;

/// The file for async code: other threads read and write it.
pub struct AppliedTimesLog {
    storage: Storage,
    file: AppliedTimesFile,
    /// What earlier processes have recorded.
    pub(crate) restored: AgeSamples,
}

impl AppliedTimesLog {
    /// `None` if the file cannot be used. After a restart, the node then depends on its peers and on the table's logged clock.
    pub async fn open(storage: &Storage, cluster_id: &str, now: Instant) -> Option<Self> {
        let (dir, cluster_id) = (storage.dir().to_owned(), cluster_id.to_owned());
        let opened = storage
            .run_blocking(move || {
                // The line end is part of the file's format.
                let boot_id = Os::boot_id()? + "\n";
                AppliedTimesFile::open(&dir, &cluster_id, boot_id.as_bytes(), now)
            })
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

    /// Adds `last` if it is new. Replaces the file by `all` if it has grown too large, or if `is_outdated`.
    pub(crate) async fn save(
        mut self,
        last: AgeSamples,
        is_outdated: bool,
        all: impl FnOnce() -> AgeSamples,
    ) -> io::Result<Self> {
        let mut file = self.file;
        if is_outdated || file.bytes > FILE_BYTES_MAX {
            let all = all();
            let rewrite = move || AppliedTimesFile::create(file.path, file.header, &all);
            file = self.storage.run_blocking(rewrite).await?;
        } else if last.last_revision() > file.last {
            let append = move || file.append(&last).map(|()| file);
            file = self.storage.write_file(append).await?;
        }
        self.file = file;
        Ok(self)
    }
}

struct AppliedTimesFile {
    path: PathBuf,
    /// All that comes before the records.
    header: Vec<u8>,
    file: File,
    bytes: usize,
    last: Revision,
}

impl AppliedTimesFile {
    /// Opens the file in the data directory. Also returns what earlier processes have recorded.
    fn open(
        dir: &Path,
        cluster_id: &str,
        boot_id: &[u8],
        now: Instant,
    ) -> io::Result<(Self, AgeSamples)> {
        let path = dir.join(FILE_NAME);
        let content = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            content => content?,
        };
        // Another cluster numbers its revisions anew.
        let start = format!("{FORMAT} {cluster_id}\n").into_bytes();
        let restored = decode(&content, &start, boot_id, now);
        let file = Self::create(path, [&start, boot_id].concat(), &restored)?;
        Ok((file, restored))
    }

    fn create(path: PathBuf, header: Vec<u8>, samples: &AgeSamples) -> io::Result<Self> {
        let new = path.with_extension("new");
        let mut file = File::create(&new)?;
        let content = [header.as_slice(), &encode(samples)].concat();
        file.write_all(&content)?;
        fs::rename(&new, &path)?;
        Ok(Self {
            path,
            header,
            file,
            bytes: content.len(),
            last: samples.last_revision(),
        })
    }

    fn append(&mut self, samples: &AgeSamples) -> io::Result<()> {
        let records = encode(samples);
        self.file.write_all(&records)?;
        self.bytes += records.len();
        self.last = samples.last_revision();
        Ok(())
    }
}

fn signed_millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

fn encode(samples: &AgeSamples) -> Vec<u8> {
    // Rounded up, so that no revision seems older than it is.
    let now_ms = signed_millis(samples.at.since_boot()).saturating_add(1);
    let mut records = Vec::with_capacity(samples.ages.len() * RECORD_BYTES);
    for (revision, age) in &samples.ages {
        let at_ms = now_ms - signed_millis(*age);
        let value = [at_ms.to_le_bytes(), revision.0.to_le_bytes()].concat();
        records.extend(&value);
        records.extend(crc32c::crc32c(&value).to_le_bytes());
    }
    records
}

fn decode(content: &[u8], start: &[u8], boot_id: &[u8], now: Instant) -> AgeSamples {
    let (is_same_boot, records): (bool, Vec<_>) = match content.strip_prefix(start) {
        Some(rest) => {
            let (id, records) = rest.split_at_checked(boot_id.len()).unwrap_or_default();
            let (records, _) = records.as_chunks();
            let values = records.iter().map_while(checked_value);
            (id == boot_id, values.filter_map(decode_value).collect())
        }
        // Without checksums, a file cannot be trusted after a crash of the machine.
        None => {
            let values = content.strip_prefix(boot_id).unwrap_or_default();
            let (values, _) = values.as_chunks::<VALUE_BYTES>();
            (
                true,
                values.iter().filter_map(|it| decode_value(it)).collect(),
            )
        }
    };
    let now_ms = match records.last() {
        // That time was rounded up.
        Some((last_ms, _)) if !is_same_boot => last_ms.saturating_sub(1),
        _ => signed_millis(now.since_boot()),
    };
    let ages = records.into_iter().map(|(at_ms, revision)| {
        let age_ms = u64::try_from(now_ms.saturating_sub(at_ms)).unwrap_or(0);
        (revision, Duration::from_millis(age_ms))
    });
    AgeSamples {
        at: now,
        ages: ages.collect(),
    }
}

fn checked_value(record: &[u8; RECORD_BYTES]) -> Option<&[u8]> {
    let (value, checksum) = record.split_last_chunk()?;
    (crc32c::crc32c(value) == u32::from_le_bytes(*checksum)).then_some(value)
}

fn decode_value(value: &[u8]) -> Option<(i64, Revision)> {
    let (at, revision) = value.split_first_chunk()?;
    let revision = u64::from_le_bytes(revision.try_into().ok()?);
    Some((i64::from_le_bytes(*at), Revision(revision)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    /// Revision 5 is applied 100 s after the boot, and revision 9 after 160 s.
    fn written() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let (mut file, _) = AppliedTimesFile::open(dir.path(), "ours", b"boot-1", at(50)).unwrap();
        for (now, revision) in [(100, 5), (160, 9)] {
            let ages = vec![(Revision(revision), Duration::ZERO)];
            file.append(&AgeSamples { at: at(now), ages }).unwrap();
        }
        dir
    }

    fn ages_ms(dir: &tempfile::TempDir, boot_id: &[u8], now: u64) -> Vec<(u64, u128)> {
        let (_, restored) = AppliedTimesFile::open(dir.path(), "ours", boot_id, at(now)).unwrap();
        let ages = restored.ages.into_iter();
        ages.map(|(at, age)| (at.0, age.as_millis())).collect()
    }

    #[test]
    fn the_time_without_a_process_counts() {
        assert_eq!(
            ages_ms(&written(), b"boot-1", 200),
            [(5, 99_999), (9, 39_999)]
        );
    }

    #[test]
    fn ages_outlast_reboots_without_the_time_in_between() {
        let dir = written();
        assert_eq!(ages_ms(&dir, b"boot-2", 10), [(5, 59_999), (9, 0)]);
        assert_eq!(ages_ms(&dir, b"boot-2", 30), [(5, 79_998), (9, 19_999)]);
        assert_eq!(ages_ms(&dir, b"boot-3", 500), [(5, 59_998), (9, 0)]);
    }

    #[test]
    fn the_file_of_another_cluster_counts_for_nothing() {
        let dir = written();
        let (_, restored) = AppliedTimesFile::open(dir.path(), "new", b"boot-1", at(200)).unwrap();
        assert_eq!(restored.ages, []);
    }

    #[test]
    fn a_damaged_record_makes_no_revision_older() {
        let dir = written();
        let path = dir.path().join(FILE_NAME);
        let mut content = fs::read(&path).unwrap();
        let last_time = content.len() - RECORD_BYTES;
        content[last_time + 3] ^= 1;
        fs::write(path, content).unwrap();
        assert_eq!(ages_ms(&dir, b"boot-2", 10), [(5, 0)]);
    }

    #[test]
    fn a_file_without_checksums_counts_only_in_its_own_boot() {
        let content = [
            &b"boot-1"[..],
            &100_000_u64.to_le_bytes(),
            &5_u64.to_le_bytes(),
        ]
        .concat();
        for (boot_id, expected) in [(b"boot-1", vec![(5, 30_000)]), (b"boot-2", vec![])] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(FILE_NAME), &content).unwrap();
            assert_eq!(ages_ms(&dir, boot_id, 130), expected);
        }
    }
}
