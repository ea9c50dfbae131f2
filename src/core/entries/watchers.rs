//! The readers that wait for a change of the table.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use sidelock_leader::requests::wait::Watched;
use sidelock_table::Table;
use sidelock_table::effect::Effect;
use sidelock_table::id::{LockName, Revision};

/// Readers that can wait for changes of locks and durable claims on this node. Further ones get their answer at once.
const WATCHERS_MAX: usize = 262_144;

/// Clones share the watchers.
#[derive(Clone, Default)]
pub struct Watchers(Arc<Mutex<WatcherLists>>);

#[derive(Default)]
struct WatcherLists {
    next_id: u64,
    count: usize,
    by_subject: BTreeMap<Watched, Vec<(u64, oneshot::Sender<()>)>>,
    /// The newest history record of which [`Watched::History`] was notified.
    newest_record: Option<Revision>,
}

impl Watchers {
    /// Waits for a change. Call it under the table's lock, so that no change is missed. `None` if there are too many
    /// watchers.
    pub fn watch(&self, subject: Watched) -> Option<ChangeWatch> {
        let (sender, changed) = oneshot::channel();
        let mut watchers = self.lock();
        if watchers.count >= WATCHERS_MAX {
            return None;
        }
        watchers.count += 1;
        watchers.next_id += 1;
        let id = watchers.next_id;
        let list = watchers.by_subject.entry(subject.clone()).or_default();
        list.push((id, sender));
        Some(ChangeWatch {
            id,
            subject,
            changed,
            watchers: self.clone(),
        })
    }

    pub(super) fn locks_after(&self, after: Option<LockName>, count: usize) -> Vec<LockName> {
        let from = after.map_or(Bound::Unbounded, |it| Bound::Excluded(Watched::Lock(it)));
        let watchers = self.lock();
        let subjects = watchers.by_subject.range((from, Bound::Unbounded));
        // Locks sort before all other subjects.
        let locks = subjects.map_while(|(subject, _)| match subject {
            Watched::Lock(name) => Some(name.clone()),
            Watched::Claim(_) | Watched::History | Watched::Slot(_) => None,
        });
        locks.take(count).collect()
    }

    pub(super) fn on_applied(&self, table: &Table, effects: &[Effect]) {
        let mut watchers = self.lock();
        if watchers.count == 0 {
            return;
        }
        let newest = table.history().next().map(|(revision, _)| revision);
        if newest > watchers.newest_record {
            watchers.newest_record = newest;
            watchers.notify(&Watched::History);
        }
        if effects.contains(&Effect::SlotsChanged) {
            watchers.notify_moved_locks(table);
        }
        for subject in effects.iter().filter_map(Watched::changed_by) {
            watchers.notify(&subject);
        }
    }

    /// Wakes all watchers: the change that they wait for may be part of the snapshot.
    pub(super) fn on_reloaded(&self) {
        let mut watchers = self.lock();
        watchers.by_subject.clear();
        (watchers.count, watchers.newest_record) = (0, None);
    }

    /// Held only for a few lines, never across an await. No other lock is taken under it.
    fn lock(&self) -> MutexGuard<'_, WatcherLists> {
        self.0.lock()
    }
}

impl WatcherLists {
    /// Further changes of these locks happen at another cluster.
    fn notify_moved_locks(&mut self, table: &Table) {
        let is_moved =
            |it: &&Watched| matches!(it, Watched::Lock(name) if table.placement().is_away(name));
        let moved: Vec<Watched> = self.by_subject.keys().filter(is_moved).cloned().collect();
        for subject in &moved {
            self.notify(subject);
        }
    }

    fn notify(&mut self, subject: &Watched) {
        if let Some(list) = self.by_subject.remove(subject) {
            self.count -= list.len();
            for (_, sender) in list {
                if sender.send(()).is_err() {
                    tracing::trace!("watcher has gone");
                }
            }
        }
    }
}

/// Waits for one change.
pub struct ChangeWatch {
    id: u64,
    subject: Watched,
    changed: oneshot::Receiver<()>,
    watchers: Watchers,
}

impl ChangeWatch {
    /// Resolves when the subject has changed, or when the table was replaced by a snapshot.
    pub async fn changed(&mut self) {
        if (&mut self.changed).await.is_err() {
            tracing::debug!(subject = ?self.subject, "table replaced during a wait for a change");
        }
    }
}

impl Drop for ChangeWatch {
    fn drop(&mut self) {
        let mut watchers = self.watchers.lock();
        let Some(list) = watchers.by_subject.get_mut(&self.subject) else {
            return;
        };
        let before = list.len();
        list.retain(|(id, _)| *id != self.id);
        let removed = before - list.len();
        if list.is_empty() {
            watchers.by_subject.remove(&self.subject);
        }
        watchers.count -= removed;
    }
}
