//! Fetches a backup from a node, and reports its progress and whether a quorum has confirmed it.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use crate::admin_client::Client;
use crate::cli::exit::{self, Failure};
use crate::cli::print;
use crate::core::backup::last_success::RecoveryTask;
use crate::platform::clock::{BootClock, Clock, Instant};
use crate::views::backup::BackupHeaders;

/// How often the progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// As [`download`], to a new file that only its owner can read. The file is durable on return.
pub async fn download_to_file(
    client: &Client,
    path: &Path,
    purpose: RecoveryTask,
    make_room: impl FnOnce() -> io::Result<()>,
) -> Result<bool, Failure> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    let file = file.map_err(|error| {
        let text = format_args!("cannot write {}: {error}", path.display());
        Failure::new(exit::FAILED, text)
    })?;
    let is_confirmed = download(client, &file, purpose, make_room).await?;
    file.sync_all()?;
    Ok(is_confirmed)
}

/// Returns whether the backup is confirmed. Only then `make_room` is called, before the first byte is written.
pub async fn download(
    client: &Client,
    mut out: &File,
    purpose: RecoveryTask,
    make_room: impl FnOnce() -> io::Result<()>,
) -> Result<bool, Failure> {
    let mut make_room = Some(make_room);
    let mut progress = Progress::new();
    let path = match purpose {
        RecoveryTask::Backup => "/v1/backup",
        RecoveryTask::Drill => "/v1/backup?drill=true",
    };
    let downloaded = client.download(path, |headers, chunk| {
        if let Some(make_room) = make_room.take()
            && BackupHeaders::parse(headers).is_some_and(|it| it.is_confirmed)
        {
            make_room()?;
        }
        progress.add(chunk.len());
        out.write_all(chunk)
    });
    let Some(backup) = BackupHeaders::parse(&downloaded.await?) else {
        client.check_release().await?;
        let text = "the response is not a backup: check --core-url";
        return Err(Failure::unavailable(text));
    };
    progress.finish(backup);
    if !backup.is_confirmed {
        print::note(
            "warning: this backup is unconfirmed. The node reaches no quorum, so recent changes may be missing. If other nodes run, ask one of them",
        );
    }
    Ok(backup.is_confirmed)
}

struct Progress {
    bytes: usize,
    shown_at: Instant,
    is_shown: bool,
}

impl Progress {
    fn new() -> Self {
        Self {
            bytes: 0,
            shown_at: BootClock.now(),
            is_shown: std::io::stderr().is_terminal(),
        }
    }

    fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.is_shown && BootClock.now().since(self.shown_at) >= PROGRESS_INTERVAL {
            self.shown_at = BootClock.now();
            write!(std::io::stderr(), "\r{} copied", self.size()).ok();
        }
    }

    fn finish(&self, backup: BackupHeaders) {
        if self.is_shown {
            write!(std::io::stderr(), "\r").ok();
        }
        print::note(&format!(
            "backup at index {}, revision {}: {} locks, {} sessions, {}",
            backup.index,
            backup.revision,
            backup.locks,
            backup.sessions,
            self.size()
        ));
    }

    fn size(&self) -> String {
        match self.bytes {
            0..10_000 => format!("{} bytes", self.bytes),
            10_000..10_000_000 => format!("{} kB", self.bytes / 1_000),
            _ => format!("{} MB", self.bytes / 1_000_000),
        }
    }
}
