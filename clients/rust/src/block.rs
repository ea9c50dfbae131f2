//! Blocks of code under a lock. Nested blocks share an owner, so that the cluster finds their deadlocks.

use std::future::{ready, Future};
use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;

use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::hold::Hold;
use crate::race::race;
use crate::session::random_id;
use crate::task::TaskId;
use crate::warning::warn;
use crate::{Client, Lock, LockError, Request};

tokio::task_local! {
    /// The innermost block. A spawned task does not inherit it.
    static BLOCK: Arc<Block>;
}

struct Block {
    outer: Option<Arc<Block>>,
    /// The tasks of a `LocalSet` that the work runs see `BLOCK`, too, but are not part of the block.
    task: TaskId,
    lock: Arc<Lock>,
    /// Set if the block is re-entrant.
    locks: Option<Vec<String>>,
    stated_owner: Option<Value>,
    /// One nested block at a time has the owner. Futures that run beside that block do not wait for it.
    owner: Arc<Mutex<String>>,
}

impl Block {
    fn current() -> Option<Arc<Self>> {
        BLOCK.try_with(Arc::clone).ok().filter(|block| block.task == TaskId::current())
    }

    fn holds(&self, hold: &Hold) -> bool {
        std::ptr::eq(&*self.lock.hold, hold) || self.outer.as_ref().is_some_and(|outer| outer.holds(hold))
    }

    fn lend_owner(&self) -> Option<OwnedMutexGuard<String>> {
        self.owner.clone().try_lock_owned().ok()
    }

    fn reenter(&self, client: &Client, locks: &[String], owner: Option<&Value>) -> Option<Arc<Lock>> {
        let is_same_owner = self.stated_owner.as_ref().zip(owner).is_none_or(|(outer, inner)| outer == inner);
        match is_same_owner
            && self.locks.as_deref() == Some(locks)
            && client.sidecar().is_ok_and(|it| self.lock.is_from(&it))
        {
            true => Some(self.lock.clone()),
            false => self.outer.as_ref()?.reenter(client, locks, owner),
        }
    }
}

/// Signals the tasks and threads of a block that is dropped, as by a timeout. They go on, unlike its future.
struct StopOnDrop<'a>(Option<&'a Hold>);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.inspect(|hold| hold.stop("released"));
    }
}

/// Whether the caller is the work of a block with this claim.
pub(crate) fn is_inside(hold: &Hold) -> bool {
    Block::current().is_some_and(|block| block.holds(hold))
}

pub(crate) async fn run<F: Future>(
    client: &Client,
    request: Request,
    call_site: &Location<'_>,
    work: impl FnOnce(Arc<Lock>) -> F,
) -> Result<F::Output, LockError> {
    if request.is_reentrant && request.is_durable() {
        return Err(LockError::new("invalid-request", "a durable lock cannot be re-entrant", false));
    }
    let outer = Block::current();
    let locks = request.is_reentrant.then(|| request.locks());
    let stated_owner = request.body.get("owner").cloned();
    if let Some(lock) = outer.as_ref().and_then(|outer| outer.reenter(client, locks.as_ref()?, stated_owner.as_ref())) {
        return while_held(&lock, work).await;
    }
    let mut loan = outer.as_ref().and_then(|outer| outer.lend_owner());
    // If this block fails or is dropped, its claim can outlive it. Later blocks then get the new owner.
    let owner = loan.as_deref_mut().map_or_else(random_id, |owner| std::mem::replace(owner, random_id()));
    let is_durable = request.is_durable();
    let mut give_back = || loan.iter_mut().for_each(|loan| owner.clone_into(loan));
    // The prefix states that no outer block can end while this one waits.
    let lock = client.acquire(request.field("implicit_owner", format!("stack.{owner}")), call_site).await;
    let lock = Arc::new(lock.inspect_err(|error| {
        if error.is_contention() || error.code == "deadlock" {
            give_back();
        }
    })?);
    let block = Arc::new(Block {
        outer,
        task: TaskId::current(),
        lock: lock.clone(),
        locks,
        stated_owner,
        owner: Arc::new(Mutex::new(owner.clone())),
    });
    let mut unfinished = StopOnDrop((!is_durable).then_some(&lock.hold));
    let output = BLOCK.scope(block.clone(), while_held(&lock, work)).await;
    unfinished.0 = None;
    // The future of a re-entrant block has begun in this one, and was moved out of it.
    if lock.hold.has_blocks() && !lock.hold.stop_blocks("released").await {
        // Nobody has asked for a release, so the inner block keeps the lock until it drops it.
        return lock.hold.loss().map_or(output, Err);
    }
    // Besides this function and `block`, a task or thread that the work has left behind has the lock.
    if !is_durable && Arc::strong_count(&lock) > 2 {
        lock.hold.stop("released");
    }
    let has_ended_as_planned = match is_durable && !lock.hold.is_stopped() {
        true => lock.hold.loss().map_or(Ok(true), Err)?,
        false => release_after_work(&lock).await?,
    };
    if has_ended_as_planned && block.lend_owner().is_some_and(|last| *last == owner) {
        give_back();
    }
    output
}

/// Returns whether the release has succeeded; if not, the background repeats it. An error would make the app repeat its work,
/// so the only one is a loss that may have come before the work's end.
async fn release_after_work(lock: &Lock) -> Result<bool, LockError> {
    let was_lost = lock.hold.leave().is_some();
    match lock.free().await {
        Ok(()) => Ok(true),
        Err(loss) if was_lost || loss.is_early_loss() => Err(loss),
        Err(error) => {
            let text = "the work has ended in time, but the release failed; the lock ends with its lease at the latest";
            warn(format_args!("{text} {:?} ({error})", lock.tokens().keys()));
            lock.free_in_background(); // the app may keep a clone of the lock, which delays its drop
            Ok(false)
        }
    }
}

async fn while_held<F: Future>(lock: &Arc<Lock>, work: impl FnOnce(Arc<Lock>) -> F) -> Result<F::Output, LockError> {
    let _running = lock.hold.enter()?;
    let mut work = pin!(work(lock.clone()));
    let signal = match race(async { Err(lock.hold.lost().await) }, async { Ok(work.as_mut().await) }).await {
        Err(signal) if lock.hold.loss().is_none() => signal,
        result => return result,
    };
    // The lock is still held, so work that waits for the signal may return its result.
    race(async { Ok(work.await) }, ready(Err(signal))).await
}
