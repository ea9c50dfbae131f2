//! Keeps waiting calls from using up the process's open files: each call that waits at a sidecar needs a connection.
//!
//! From the soft limit on, a call queues here behind the calls for the same locks, so that one busy lock delays no other.
//! From the hard limit on, every call queues, except one in a block: the others may be waiting for that block's lock.

use std::collections::{BTreeMap, HashMap};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::mutex::locked;
use crate::real_time::timeout;
use crate::warning::RareWarning;
use crate::{open_files, LockError};

const ASSUMED_FILES_MAX: usize = 1_024;
const SOFT_LIMIT_MAX: usize = 512;

static FILES_MAX: LazyLock<usize> = LazyLock::new(|| open_files::limit().unwrap_or(ASSUMED_FILES_MAX));
static QUEUE: LazyLock<Mutex<WaitQueue>> = LazyLock::new(Mutex::default);
static TOO_MANY_WAITERS: RareWarning = RareWarning::new();

/// By ticket number, so the oldest is first.
type Calls = BTreeMap<u64, oneshot::Sender<()>>;

#[derive(Default)]
struct WaitQueue {
    last_number: u64,
    admitted: usize,
    /// The calls that only the hard limit holds back.
    over_limit: Calls,
    groups: HashMap<String, Group>,
    to_wake: Vec<oneshot::Sender<()>>,
}

/// The calls with one key.
#[derive(Default)]
struct Group {
    queued: Calls,
    /// How many are admitted or over the limit. Not 0 while any are queued.
    ahead: usize,
}

/// A call's place, first in the queue and then at the sidecar. Dropping it lets the next call go.
pub(crate) struct Ticket {
    number: u64,
    key: Option<String>,
}

/// Waits until a call may go to the sidecar. The key is equal for calls that may queue behind each other, and `None` for a
/// call that the sidecar has to see.
pub(crate) async fn enter(key: Option<String>, is_in_block: bool, wait: Duration) -> Result<Ticket, LockError> {
    let ((admit, admitted), files_max) = (oneshot::channel(), *FILES_MAX);
    let (ticket, is_over_limit) =
        update(|queue| (queue.enter(key.filter(|_| !is_in_block), is_in_block, admit), !queue.over_limit.is_empty()));
    if is_over_limit {
        let text = "calls queue in this process, because more waiters would reach its limit on open files";
        TOO_MANY_WAITERS.warn(format_args!("{text}: {files_max} files"));
    }
    timeout(wait, admitted).await.map(|_| ticket).map_err(|_| {
        let text = "the wait ended while the call queued behind others of this process";
        LockError::new("wait-timeout", format!("{text}, whose limit on open files is {files_max}"), true)
    })
}

impl Drop for Ticket {
    fn drop(&mut self) {
        update(|queue| queue.leave(self));
    }
}

/// Wakes calls only after it has unlocked the queue, because a waker may drop its task, and so a ticket.
fn update<T>(change: impl FnOnce(&mut WaitQueue) -> T) -> T {
    let mut queue = locked(&QUEUE);
    let (result, to_wake) = (change(&mut queue), std::mem::take(&mut queue.to_wake));
    drop(queue);
    for admit in to_wake {
        admit.send(()).ok();
    }
    result
}

impl WaitQueue {
    fn enter(&mut self, key: Option<String>, is_in_block: bool, admit: oneshot::Sender<()>) -> Ticket {
        self.last_number += 1;
        let number = self.last_number;
        if is_in_block {
            self.admit(admit);
        } else if let Some(key) = &key {
            self.groups.entry(key.clone()).or_default().queued.insert(number, admit);
            self.advance(key, 1);
        } else {
            self.over_limit.insert(number, admit);
            self.admit_up_to_hard_limit();
        }
        Ticket { number, key }
    }

    fn leave(&mut self, ticket: &Ticket) {
        let mut ahead_before = 0;
        if let Some(group) = ticket.key.as_ref().and_then(|key| self.groups.get_mut(key)) {
            if group.queued.remove(&ticket.number).is_some() {
                return;
            }
            ahead_before = group.ahead;
            group.ahead -= 1;
        }
        if self.over_limit.remove(&ticket.number).is_none() {
            self.admitted -= 1;
            self.admit_up_to_hard_limit();
        }
        if let Some(key) = &ticket.key {
            self.advance(key, ahead_before);
        }
    }

    fn advance(&mut self, key: &str, ahead_min: usize) {
        let Some((key, mut group)) = self.groups.remove_entry(key) else { return };
        while group.ahead < ahead_min || self.admitted < SOFT_LIMIT_MAX.min(*FILES_MAX / 2) {
            let Some((number, admit)) = group.queued.pop_first() else { break };
            group.ahead += 1;
            self.over_limit.insert(number, admit);
            self.admit_up_to_hard_limit();
        }
        if group.ahead > 0 {
            self.groups.insert(key, group);
        }
    }

    fn admit_up_to_hard_limit(&mut self) {
        while self.admitted < *FILES_MAX - *FILES_MAX / 4 {
            let Some((_, admit)) = self.over_limit.pop_first() else { return };
            self.admit(admit);
        }
    }

    fn admit(&mut self, admit: oneshot::Sender<()>) {
        self.admitted += 1;
        self.to_wake.push(admit);
    }
}
