//! Decides when a command of a connection may go to the cluster (rule R10).
//!
//! A command waits until all earlier commands on its keys have finished. Across keys:
//!
//! - A take or release waits until the earlier ones are sent. Unless it is overloaded, the leader applies them in that order.
//! - A read waits until the earlier takes and releases have finished, because it does not pass through the log.
//! - A renewal does not wait.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;

use super::gate::Gate;
use crate::reports::spans::is_renewal;
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_table::command::Transaction;
use sidelock_table::durable::key_view::KeyView;
use sidelock_table::id::{LockName, Revision};

/// From its arrival, a command waits at most this long for commands on other keys. Such waits form chains, and with slow disks
/// a chain of commits would delay the replies to renewals beyond their leases.
const OTHER_KEYS_WAIT_MAX: Duration = Duration::from_millis(500);

/// The unfinished commands of one connection.
#[derive(Debug, Clone)]
pub struct CommandOrder {
    state: Arc<Mutex<OrderState>>,
    other_keys_wait_max: Duration,
}

impl Default for CommandOrder {
    fn default() -> Self {
        Self {
            state: Arc::default(),
            other_keys_wait_max: OTHER_KEYS_WAIT_MAX,
        }
    }
}

#[derive(Debug, Default)]
struct OrderState {
    /// The number of the next command.
    arrivals: u64,
    by_key: BTreeMap<LockName, KeyCommands>,
    /// The keys of each command.
    keys: BTreeMap<u64, Vec<LockName>>,
    stages: [Gate; Stage::ALL.len()],
    /// When the oldest command last finished with an answer of the cluster.
    last_answered: Option<Instant>,
}

/// The sets of commands for which those on other keys wait.
#[derive(Debug, Clone, Copy)]
enum Stage {
    Unfinished,
    /// Has sent nothing yet.
    Unsent,
    /// May take or release a key.
    Changing,
    /// Reads all keys.
    Listing,
}

impl Stage {
    const ALL: [Self; 4] = [
        Self::Unfinished,
        Self::Unsent,
        Self::Changing,
        Self::Listing,
    ];
}

#[derive(Debug, Default)]
struct KeyCommands {
    gate: Gate,
    last_report: Option<(SendMark, KeyReport)>,
    /// When a command that the cluster has answered last finished.
    last_answered: Option<Instant>,
}

/// What the cluster has replied to a transaction.
#[derive(Debug, Clone)]
pub enum KeyReport {
    /// The key, and when the reply came.
    State(KeyView, Instant),
    /// The version was current, but others wait for the lock, or it is closed.
    TakeRefused(Revision),
}

/// Records which commands had arrived when a transaction was sent. Only these may reuse its reply.
#[derive(Debug, Clone, Copy)]
pub struct SendMark {
    sender: u64,
    arrivals: u64,
}

/// The place of one command among those of its connection. Later commands go on when it is dropped.
#[derive(Debug)]
pub struct Ticket {
    order: CommandOrder,
    number: u64,
    arrived: Instant,
    /// Whether the cluster has answered the command's last transaction.
    is_answered: AtomicBool,
}

impl CommandOrder {
    /// The ticket of a command that names these keys.
    pub fn push(&self, keys: &[LockName]) -> Ticket {
        let ticket = self.push_in(&[Stage::Unfinished, Stage::Unsent, Stage::Changing]);
        let mut state = self.state();
        for key in keys {
            state.join_key(ticket.number, key);
        }
        drop(state);
        ticket
    }

    /// The ticket of a command that may read any key.
    pub fn push_listing(&self) -> Ticket {
        self.push_in(&[Stage::Unfinished, Stage::Listing])
    }

    fn push_in(&self, stages: &[Stage]) -> Ticket {
        let mut state = self.state();
        let number = state.arrivals;
        state.arrivals += 1;
        for stage in stages {
            state.stage(*stage).join(number);
        }
        Ticket {
            order: self.clone(),
            number,
            arrived: BootClock.now(),
            is_answered: AtomicBool::new(false),
        }
    }

    fn state(&self) -> MutexGuard<'_, OrderState> {
        self.state.lock()
    }
}

impl OrderState {
    fn stage(&mut self, stage: Stage) -> &mut Gate {
        &mut self.stages[stage as usize]
    }

    fn join_key(&mut self, number: u64, key: &LockName) -> &mut KeyCommands {
        let commands = self.by_key.entry(key.clone()).or_default();
        if commands.gate.join(number) {
            self.keys.entry(number).or_default().push(key.clone());
        }
        commands
    }
}

impl Ticket {
    /// Waits until all earlier commands have finished.
    pub async fn await_all(&self) {
        self.await_stage(Stage::Unfinished).await;
    }

    /// Waits until the earlier commands on this key have finished. The command need not have named the key.
    pub async fn await_key(&self, key: &LockName) {
        poll_fn(|context| {
            let mut state = self.order.state();
            let gate = &mut state.join_key(self.number, key).gate;
            gate.poll_open(self.number, context.waker())
        })
        .await;
    }

    /// Waits until the transaction may be sent. The caller must send it without waiting for anything else.
    pub async fn await_send(&self, transaction: &Transaction) -> SendMark {
        for compare in &transaction.compares {
            self.await_key(&compare.lock).await;
        }
        // This is also true for a read, which has no changes.
        if is_renewal(transaction) {
            self.leave(Stage::Unsent);
            self.leave(Stage::Changing);
        } else {
            self.order.state().stage(Stage::Changing).join(self.number);
            self.await_stage(Stage::Listing).await;
            self.await_other_keys(Stage::Unsent).await;
            self.leave(Stage::Unsent);
        }
        if transaction.changes.is_empty() {
            self.await_other_keys(Stage::Changing).await;
        }
        let mut state = self.order.state();
        for compare in &transaction.compares {
            // The transaction may have an effect even if it gets no reply.
            state.join_key(self.number, &compare.lock).last_report = None;
        }
        SendMark {
            sender: self.number,
            arrivals: state.arrivals,
        }
    }

    /// Keeps a reply for the later commands on the key, if there are any.
    pub fn share_report(&self, sent: SendMark, key: &LockName, report: impl FnOnce() -> KeyReport) {
        let mut state = self.order.state();
        let commands = state.join_key(self.number, key);
        if commands.gate.len() > 1 {
            commands.last_report = Some((sent, report()));
        }
    }

    /// A reply about this key that an earlier command has got, and that is current for this one. So a hundred tries for a held
    /// lock cost two round trips, not a hundred.
    ///
    /// The reply may precede earlier changes of other keys. That is harmless if it shows a holder. A client could act on an absent
    /// key, so it gets such a reply only when it no longer waits for other keys anyway.
    pub fn shared_report(&self, key: &LockName) -> Option<KeyReport> {
        let state = self.order.state();
        let commands = state.by_key.get(key)?;
        let (sent, report) = commands.last_report.as_ref()?;
        let is_current = sent.sender < self.number && self.number < sent.arrivals;
        let is_absent = matches!(report, KeyReport::State(view, _) if view.holder.is_none());
        let is_usable = commands.gate.is_open(self.number)
            && is_current
            && (!is_absent || self.remaining_wait().is_zero());
        is_usable.then(|| report.clone())
    }

    /// The key as an earlier command has last seen it, and when. It may have changed since.
    pub fn last_state(&self, key: &LockName) -> Option<(KeyView, Instant)> {
        match &self.order.state().by_key.get(key)?.last_report {
            Some((_, KeyReport::State(view, since))) => Some((view.clone(), *since)),
            _ => None,
        }
    }

    /// The moment from which the command's deadline counts: its arrival, so that the timeouts of a pipeline do not add up. While
    /// the cluster answers the earlier commands on its keys, the command only stands in line, and that time does not count. A
    /// listing stands in line behind all earlier commands.
    pub fn waits_since(&self) -> Instant {
        let state = self.order.state();
        let Some(keys) = state.keys.get(&self.number) else {
            return state.last_answered.unwrap_or_default().max(self.arrived);
        };
        let answers = keys
            .iter()
            .filter_map(|key| state.by_key.get(key)?.last_answered);
        answers.fold(self.arrived, Instant::max)
    }

    pub fn set_answered(&self, is_answered: bool) {
        self.is_answered.store(is_answered, Ordering::Relaxed);
    }

    /// Whether the connection has other unfinished commands.
    pub fn is_pipelined(&self) -> bool {
        self.order.state().stage(Stage::Unfinished).len() > 1
    }

    fn leave(&self, stage: Stage) {
        self.order.state().stage(stage).leave(self.number);
    }

    fn remaining_wait(&self) -> Duration {
        let waited = BootClock.now().since(self.arrived);
        self.order.other_keys_wait_max.saturating_sub(waited)
    }

    async fn await_other_keys(&self, stage: Stage) {
        let is_open = self.order.state().stage(stage).is_open(self.number);
        if !is_open && !self.remaining_wait().is_zero() {
            timeout(self.remaining_wait(), self.await_stage(stage))
                .await
                .ok();
        }
    }

    async fn await_stage(&self, stage: Stage) {
        poll_fn(|context| {
            let mut state = self.order.state();
            state.stage(stage).poll_open(self.number, context.waker())
        })
        .await;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = self.order.state();
        let answered_at = self.is_answered.get_mut().then(|| BootClock.now());
        if state.stage(Stage::Unfinished).is_open(self.number) {
            state.last_answered = answered_at.or(state.last_answered);
        }
        for key in state.keys.remove(&self.number).unwrap_or_default() {
            if let Some(commands) = state.by_key.get_mut(&key) {
                commands.gate.forget(self.number);
                if commands.gate.len() == 0 {
                    state.by_key.remove(&key);
                } else {
                    commands.last_answered = answered_at.or(commands.last_answered);
                }
            }
        }
        for stage in Stage::ALL {
            state.stage(stage).forget(self.number);
        }
    }
}

#[cfg(test)]
#[path = "ticket_tests.rs"]
mod tests;
