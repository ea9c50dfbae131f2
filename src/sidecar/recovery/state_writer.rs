//! Writes the records of the lock manager to the state file without blocking it. A thread writes all records that have
//! gathered during its previous write, and whatever reports a change waits for its [`Barrier`].
//!
//! On a tmpfs, the caller writes at once instead: nothing can hang there, and waking a thread costs more than the write.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::record::SavedRecord;
use super::snapshot_draft::{SnapshotDraft, SnapshotSource};
use super::state_dir::{StateDir, StateFile, encode_records, encode_records_into};
pub use super::write_barriers::Barrier;
use super::write_barriers::WriteBarriers;
use sidelock_platform::clock::Instant;
use sidelock_table::id::ClaimId;

/// More records are dropped, and the next write replaces the file by a snapshot.
const QUEUED_BYTES_MAX: usize = 1 << 20;
const KEPT_BUFFER_BYTES: usize = 16 << 10;

/// Ends its thread when dropped, after the last write.
pub struct StateWriter {
    shared: Arc<Shared>,
    /// The file, if it is in memory. Otherwise the thread has it.
    inline: Option<Mutex<InlineWriter>>,
}

/// Needs no queue and no barriers.
struct InlineWriter {
    target: Target,
    buffer: Vec<u8>,
    draft: Option<SnapshotDraft>,
}

struct Shared {
    /// Never locked during a write.
    queue: Mutex<WriteQueue>,
    has_work: Condvar,
    /// [`Barrier::MAX`] once the file is given up: nothing has to wait any more.
    written: watch::Sender<Barrier>,
    wants_step: Notify,
}

#[derive(Default)]
struct WriteQueue {
    next: Option<Write>,
    /// The next write must be a snapshot, and the lock manager has not provided it yet.
    needs_snapshot: bool,
    /// The next snapshot, from when the file has grown too much. Records are appended to the file meanwhile.
    draft: Option<SnapshotDraft>,
    is_writing: bool,
    /// No further record is accepted.
    is_closed: bool,
    queued: Barrier,
    /// When the oldest unwritten record was made, and the oldest one that the present write lacks.
    oldest: Option<Instant>,
    oldest_waiting: Option<Instant>,
    /// Each write asks for a step until this barrier is passed.
    step_until: Barrier,
    barriers: WriteBarriers,
}

enum Write {
    Append(Vec<u8>),
    Replace(Vec<u8>),
    Remove,
}

enum Target {
    Unopened(PathBuf),
    Open(StateFile),
    /// The file was removed, or could not be created.
    Gone,
}

impl StateWriter {
    /// Creates the file with these records. Blocks on the disk.
    pub fn create(dir: StateDir, records: &[SavedRecord]) -> io::Result<Self> {
        let is_in_memory = StateDir::is_in_memory(dir.path());
        let target = Target::Open(dir.create_file(records)?);
        let mut queue = WriteQueue::default();
        if is_in_memory {
            return Ok(Self {
                shared: Shared::new(queue),
                inline: Some(Mutex::new(InlineWriter {
                    target,
                    buffer: Vec::new(),
                    draft: None,
                })),
            });
        }
        queue.track(records);
        Self::start_thread(queue, target)
    }

    /// Lets the thread open the directory. Claims that an earlier process has left there are dropped.
    pub fn create_in_background(
        dir: PathBuf,
        records: &[SavedRecord],
        now: Instant,
    ) -> io::Result<Self> {
        let mut queue = WriteQueue::default();
        queue.count_step(now);
        queue.track(records);
        queue.next = Some(Write::Replace(encode_records(records)));
        Self::start_thread(queue, Target::Unopened(dir))
    }

    fn start_thread(queue: WriteQueue, mut target: Target) -> io::Result<Self> {
        let shared = Shared::new(queue);
        let writer = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("sidelock-state".into());
        thread.spawn(move || {
            while writer.wait_for_work() {
                writer.write_next(&mut target);
            }
        })?;
        Ok(Self {
            shared,
            inline: None,
        })
    }

    /// Takes the records of a step. `source` has the state after that step.
    pub fn save(&self, now: Instant, records: &[SavedRecord], source: &impl SnapshotSource) {
        if let Some(mut inline) = self.inline() {
            return inline.save(now, records, source);
        }
        let mut queue = self.shared.queue();
        if queue.is_closed {
            return;
        }
        if !records.is_empty() {
            queue.count_step(now);
            queue.append(records);
            queue.track(records);
        }
        if let Some(draft) = &mut queue.draft {
            draft.advance(records, source);
        }
        if queue.provide_snapshot(now, source) || !records.is_empty() {
            drop(queue);
            self.shared.has_work.notify_one();
        }
    }

    /// Deletes the file, which is not needed any more.
    pub fn remove(&self, now: Instant) {
        if let Some(mut inline) = self.inline() {
            return inline.target.remove();
        }
        let mut queue = self.shared.queue();
        if std::mem::replace(&mut queue.is_closed, true) {
            return;
        }
        queue.count_step(now);
        queue.next = Some(Write::Remove);
        drop(queue);
        self.shared.has_work.notify_one();
    }

    fn inline(&self) -> Option<MutexGuard<'_, InlineWriter>> {
        let inline = self.inline.as_ref()?;
        Some(inline.lock())
    }

    /// Whether [`Self::save`] returns before the records are written.
    pub fn is_deferred(&self) -> bool {
        self.inline.is_none()
    }

    /// The barrier after all records so far.
    pub fn barrier(&self) -> Barrier {
        self.shared.queue().queued
    }

    /// The barrier before which no frame may open the session.
    pub fn session_barrier(&self) -> Barrier {
        self.shared.queue().barriers.of_session()
    }

    /// The barrier before which no app may learn that the claim is live.
    pub fn claim_barrier(&self, id: &ClaimId) -> Barrier {
        self.shared.queue().barriers.of_claim(id)
    }

    pub fn has_passed(&self, barrier: Barrier) -> bool {
        *self.shared.written.borrow() >= barrier
    }

    pub async fn wait_for(&self, barrier: Barrier) {
        let mut written = self.shared.written.subscribe();
        // `self` keeps the sender alive.
        written.wait_for(|written| *written >= barrier).await.ok();
    }

    /// The age of the oldest unwritten record.
    pub fn delay(&self, now: Instant) -> Duration {
        let oldest = self.shared.queue().oldest;
        oldest.map_or(Duration::ZERO, |oldest| now.since(oldest))
    }

    /// Resolves when the writer needs a call of [`Self::save`] for its snapshot, and as [`Self::step_until`] asks.
    pub async fn wants_step(&self) {
        self.shared.wants_step.notified().await;
    }

    /// Asks for a step after each write, up to the one that passes the barrier.
    pub fn step_until(&self, barrier: Barrier) {
        let mut queue = self.shared.queue();
        queue.step_until = queue.step_until.max(barrier);
    }
}

impl Drop for StateWriter {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.shared.has_work.notify_one();
    }
}

impl InlineWriter {
    fn save(&mut self, now: Instant, records: &[SavedRecord], source: &impl SnapshotSource) {
        let Target::Open(file) = &mut self.target else {
            return;
        };
        encode_records_into(&mut self.buffer, records);
        let is_written = file.append_encoded(&self.buffer).is_ok();
        self.buffer.clear();
        self.buffer.shrink_to(KEPT_BUFFER_BYTES);
        if !is_written || file.needs_rewrite() {
            self.draft.get_or_insert_default().advance(records, source);
        }
        if let Some(draft) = self.draft.take_if(|it| !is_written || it.is_complete()) {
            self.target.write(Write::Replace(draft.finish(now, source)));
        }
    }
}

impl Shared {
    fn new(queue: WriteQueue) -> Arc<Self> {
        Arc::new(Self {
            queue: Mutex::new(queue),
            has_work: Condvar::new(),
            written: watch::Sender::new(0),
            wants_step: Notify::new(),
        })
    }

    fn queue(&self) -> MutexGuard<'_, WriteQueue> {
        self.queue.lock()
    }

    /// Returns false if no write will follow.
    fn wait_for_work(&self) -> bool {
        let is_idle = |queue: &mut WriteQueue| queue.next.is_none() && !queue.is_closed;
        let mut queue = self.queue();
        self.has_work.wait_while(&mut queue, is_idle);
        queue.next.is_some()
    }

    fn write_next(&self, target: &mut Target) {
        let (write, barrier) = {
            let mut queue = self.queue();
            let Some(write) = queue.next.take() else {
                return;
            };
            (queue.is_writing, queue.oldest_waiting) = (true, None);
            (write, queue.queued)
        };
        let is_written = target.write(write);
        let mut queue = self.queue();
        queue.is_writing = false;
        let has_held_frames = *self.written.borrow() < queue.step_until;
        let Target::Open(file) = target else {
            *queue = WriteQueue {
                is_closed: true,
                ..WriteQueue::default()
            };
            self.written.send_replace(Barrier::MAX);
            return self.wants_step.notify_one();
        };
        if is_written {
            queue.oldest = queue.oldest_waiting;
            queue.barriers.on_written(barrier);
            self.written.send_replace(barrier);
        }
        if file.needs_rewrite() {
            queue.draft.get_or_insert_default();
        }
        // A failed append may have found the directory full of outdated records.
        if (!is_written || queue.has_complete_draft()) && !queue.is_closed {
            (queue.next, queue.needs_snapshot) = (None, true);
        }
        if has_held_frames || queue.needs_snapshot || queue.draft.is_some() {
            self.wants_step.notify_one();
        }
    }
}

impl WriteQueue {
    fn count_step(&mut self, now: Instant) {
        self.queued += 1;
        self.oldest.get_or_insert(now);
        self.oldest_waiting.get_or_insert(now);
    }

    fn track(&mut self, records: &[SavedRecord]) {
        for record in records {
            self.barriers.on_queued(record, self.queued);
        }
    }

    fn append(&mut self, records: &[SavedRecord]) {
        if self.needs_snapshot {
            return;
        }
        let encoded = encode_records(records);
        match &mut self.next {
            Some(Write::Append(bytes)) if bytes.len() < QUEUED_BYTES_MAX => bytes.extend(encoded),
            // A snapshot is queued only while the thread is free, so it does not wait long.
            Some(Write::Replace(bytes)) => bytes.extend(encoded),
            // The write may hang, and the draft would grow for as long.
            Some(_) => (self.next, self.draft, self.needs_snapshot) = (None, None, true),
            None => self.next = Some(Write::Append(encoded)),
        }
    }

    fn has_complete_draft(&self) -> bool {
        self.draft.as_ref().is_some_and(SnapshotDraft::is_complete)
    }

    /// Returns whether a snapshot was queued. None is made during a write, which may hang.
    fn provide_snapshot(&mut self, now: Instant, source: &impl SnapshotSource) -> bool {
        let is_due = (self.needs_snapshot || self.has_complete_draft()) && !self.is_writing;
        if is_due {
            let draft = self.draft.take().unwrap_or_default();
            self.next = Some(Write::Replace(draft.finish(now, source)));
            self.needs_snapshot = false;
        }
        is_due
    }
}

impl Target {
    /// Returns whether the records are in the file. A file that cannot be replaced is outdated, and so it is removed.
    fn write(&mut self, write: Write) -> bool {
        let replaced = match (&mut *self, write) {
            (Self::Open(file), Write::Append(records)) => {
                return file.append_encoded(&records).is_ok();
            }
            (Self::Open(file), Write::Replace(records)) => file.rewrite(&records),
            (Self::Unopened(path), Write::Replace(records)) => {
                let dir = StateDir::open(path).map_err(io::Error::other);
                let file = dir.and_then(|(dir, _)| dir.create_encoded(&records));
                file.map(|file| *self = Self::Open(file))
            }
            (_, Write::Remove) | (Self::Unopened(_) | Self::Gone, _) => {
                self.remove();
                return false;
            }
        };
        if let Err(error) = &replaced {
            tracing::error!(%error, "cannot write to the state directory; the next process will not know the claims");
            self.remove();
        }
        replaced.is_ok()
    }

    fn remove(&mut self) {
        if let Self::Open(file) = std::mem::replace(self, Self::Gone)
            && let Err(error) = file.remove()
        {
            tracing::error!(%error, "cannot delete the outdated state file; delete it before the next start, or that sidecar will free locks that are in use");
        }
    }
}
