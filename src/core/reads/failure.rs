//! Why a read has no result. Sidecars get it as a code, and operators as a problem.

use crate::raft::group::ReadError;
use sidelock_table::fleet::placement::MovedSlot;

#[derive(Debug, thiserror::Error)]
pub enum ReadFailure {
    #[error("no access rule allows this read")]
    Forbidden,
    #[error(transparent)]
    Unconfirmed(ReadError),
    #[error("a replay shows the past: leave out consistency=linearizable")]
    Replayed,
    #[error("the lock has moved to another cluster")]
    Moved(MovedSlot),
    #[error("the sidecar with the delegation for this lock does not answer")]
    UnresolvedDelegation,
    #[error("this node is searching its locks for other readers; try again")]
    Busy,
}
