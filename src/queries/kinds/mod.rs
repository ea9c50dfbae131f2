//! The queries. Each has a file of its own, and a line in the list below.

pub mod contention;
pub mod deadlocks;
pub mod explanation;
pub mod held_locks;
pub mod history;
pub mod lock_order;
pub mod locks;
pub mod sessions;
pub mod token;
pub mod waits;

use crate::query_list::list_queries;

list_queries! {
    // Each type with its field in the messages `Query` and `QueryReply`.
    plain {
        locks::GetLock: GetLock => Lock,
        locks::ListLocks: ListLocks => Locks,
        history::GetHistory: GetHistory => History,
        history::ListHistory: ListHistory => History,
        token::VerifyToken: Verify => Verified,
    }
    // Each type with its field in the messages `DiagnosticQuery` and `DiagnosticResult`.
    diagnostic {
        contention::GetContention: Contention,
        deadlocks::ListDeadlocks: Deadlocks,
        deadlocks::ListDeadlockCycles: DeadlockCycles,
        explanation::ExplainLock: LockExplanation,
        held_locks::ListHeldLocks: HeldLocks,
        lock_order::GetLockOrder: LockOrder,
        sessions::ListSessions: Sessions,
        waits::GetWaits: Waits,
    }
}
