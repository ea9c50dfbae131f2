//! Measures disk and memory. Both rise and fall within a round, so rounds are compared by their lowest samples.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::deployment::{Deployment, ENGINE_SIZES};

/// What is measured, and by how many KiB it may grow. Each round adds more than 1 MiB to the Raft log.
const TOLERANCES: [(&str, u64); 5] = [
    ("data directory", 2_048),
    ("state directory", 1_024),
    ("memory of the node", 12_288),
    ("memory of the sidecar", 4_096),
    ("memory of the small sidecar", 2_048),
];

/// KiB, in the order of [`TOLERANCES`].
type Sample = [u64; TOLERANCES.len()];

#[derive(Debug, Default)]
pub struct Usage {
    samples: Vec<Sample>,
    /// All names that were seen in the data directory.
    file_names: BTreeSet<String>,
    /// Kept open, so that each shows whether it was replaced.
    state_files: Vec<File>,
}

impl Usage {
    pub fn sample(&mut self, site: &Deployment) {
        let (data, state) = (
            files(&site.cluster.data_dir(1)),
            files(site.state_dir.path()),
        );
        let text_logs = bytes(&data, "LOG");
        // Four files, a fifth during a rotation, and their last lines.
        assert!(
            text_logs < 6 * ENGINE_SIZES.text_log_bytes as u64,
            "{data:?}"
        );
        self.samples.push([
            bytes(&data, "") >> 10,
            bytes(&state, "") >> 10,
            anonymous_kib(std::process::id()),
            anonymous_kib(site.pod.pid()),
            anonymous_kib(site.small_pod.pid()),
        ]);
        self.file_names.extend(data.into_iter().map(|it| it.0));
        let is_replaced = |file: &File| file.metadata().is_ok_and(|it| it.nlink() == 0);
        if self.state_files.last().is_none_or(is_replaced) {
            self.state_files
                .extend(File::open(site.state_dir.path().join("claims")));
        }
    }

    /// Whether manifest and state file were replaced several times, and there were more text logs than a sample allows.
    pub fn has_seen_rotations(&self) -> bool {
        let count = |prefix| {
            self.file_names
                .iter()
                .filter(|it| it.starts_with(prefix))
                .count()
        };
        count("MANIFEST") >= 3 && count("LOG.old") >= 6 && self.state_files.len() >= 4
    }

    /// The lowest values since the last call.
    pub fn take_lowest(&mut self) -> Sample {
        let samples = std::mem::take(&mut self.samples);
        std::array::from_fn(|at| samples.iter().map(|it| it[at]).min().expect("a sample"))
    }
}

/// Compares the last two rounds with the level that the warm-up has reached.
pub fn assert_level(rounds: &[Sample], warm_up: usize) {
    for (at, (what, tolerance)) in TOLERANCES.into_iter().enumerate() {
        let kib = Vec::from_iter(rounds.iter().map(|it| it[at]));
        println!("{what}: {kib:?} KiB");
        let allowed = kib[..warm_up].iter().max().expect("a round") + tolerance;
        assert!(
            kib.iter().rev().take(2).any(|it| *it <= allowed),
            "the {what} grows: {rounds:?}"
        );
    }
}

/// Names and sizes, also in subdirectories. Leaves out files that are removed meanwhile.
fn files(dir: &Path) -> Vec<(String, u64)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory").flatten() {
        match entry.metadata() {
            Ok(it) if it.is_dir() => found.extend(files(&entry.path())),
            Ok(it) => found.push((entry.file_name().to_string_lossy().into_owned(), it.len())),
            Err(_) => {}
        }
    }
    found
}

fn bytes(files: &[(String, u64)], prefix: &str) -> u64 {
    let selected = files.iter().filter(|(name, _)| name.starts_with(prefix));
    selected.map(|(_, bytes)| bytes).sum()
}

fn anonymous_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = line.and_then(|it| it.split_whitespace().next()?.parse().ok());
    kib.expect("the kernel reports anonymous memory")
}
