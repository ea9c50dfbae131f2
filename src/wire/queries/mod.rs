//! The reads of the lock table. Each is one type that implements [`Query`], in a file of its own, with a line in the list
//! below. Sidecars, fleets, nodes and replays handle all of them as [`AnyQuery`].

mod any_query;
mod name_prefix;
mod page;
mod query;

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

pub use any_query::{AnyOutput, AnyQuery, ErasedQuery, ListedQuery};
pub use name_prefix::{NamePrefix, SHARED_PREFIXES_MAX};
pub use page::Page;
pub use query::{Access, Query, QuerySource, Scope};

any_query::list_queries! {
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
