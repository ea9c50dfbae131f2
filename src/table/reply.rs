//! The replies to commands.

use std::sync::Arc;

use crate::claim::ClaimSummary;
use crate::durable::key_view::KeysReply;
use crate::durable::pending_consent::PendingConsent;
pub use crate::durable::pending_consent::VoteReply;
use crate::durable::view::DurableView;
pub use crate::fleet::command::{FleetError, FleetReply};
use crate::id::{ClaimRef, Generation, RenewalNumber, Revision, Seq, SessionId, Token, TokenBlock};
pub use crate::refusal::Refusal;

/// The reply to the proposer of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Reply to [`crate::command::Command::OpenSession`].
    SessionOpened {
        session: SessionId,
        generation: Generation,
        /// The TTL in force. A repeated open does not change it.
        ttl_ms: u32,
    },
    /// Reply to [`crate::command::Command::OpenSession`]: a later process has taken over the session.
    SessionTakenOver,
    /// Reply to [`crate::command::Command::OpenSession`]: the session belongs to another identity.
    PrincipalMismatch,
    /// Reply to [`crate::command::Command::Renew`], with one element for each renewal, in order.
    Renewed(Vec<RenewalReply>),
    /// Reply to [`crate::command::Command::Expire`]: whether the session has ended.
    Expired(bool),
    /// Reply to [`crate::command::Command::Operate`].
    Operated(SequencedReply),
    /// Reply to [`crate::command::Command::EndLockDelay`]: whether the delay was still in force.
    LockDelayEnded(bool),
    /// Reply to [`crate::command::Command::Break`].
    Broken(BreakReply),
    /// Reply to [`crate::command::Command::Take`] and [`crate::command::Command::ReleaseDurable`].
    Durable(Box<DurableReply>),
    /// Reply to [`crate::command::Command::RenewLeases`], with one element for each renewal, in order. `None` if the
    /// claim cannot be renewed: it waits, is revoked or has ended.
    LeasesRenewed(Vec<Option<RenewedLease>>),
    /// Reply to [`crate::command::Command::SetPolicy`].
    PolicySet(Result<(), PolicyError>),
    /// Reply to [`crate::command::Command::Fleet`].
    Fleet(Result<FleetReply, FleetError>),
    /// Reply to commands that cannot fail.
    Done,
}

/// Why a policy was not set.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    #[error("`after` forms a cycle: locks under {0:?} would come after themselves")]
    Cycle(Arc<str>),
    #[error("there are {0} policies already, and no more may exist")]
    TooMany(usize),
    #[error("all policies together may have at most {0} bytes of text")]
    TooLarge(usize),
    #[error("at most {0} policies may exist")]
    SetTooLong(usize),
    #[error(
        "until `sidelock cluster finalize` ends the upgrade, the old and the new policies together must be within the limits: finalize it, or change fewer policies at once"
    )]
    NoRoomForBoth,
}

/// The reply to a request about a durable claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DurableReply {
    /// The claim as it is now. It may wait, hold or have ended.
    Found(DurableView),
    /// The claim after this renewal; see [`crate::state::lock_table::Table::renewal_reply`].
    Renewed(DurableView),
    /// The claim was refused at once, and the id can be used again.
    Refused(Refusal),
    /// Another session, or another request of this one, uses the id.
    Conflict,
    /// No claim has this id, as far as the table remembers.
    Unknown,
    /// The session does not exist, has ended, or is used by another generation. Nothing was done.
    UnknownSession,
    /// Reply to [`crate::command::Command::Vote`].
    Voted(VoteReply),
    /// The claims that an identity may decide.
    Consents(Vec<PendingConsent>),
    /// Reply to [`crate::command::Command::Transact`].
    Keys(KeysReply),
}

/// A renewal that was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenewedLease {
    /// The number that the table gave it.
    pub number: RenewalNumber,
    /// How long the claim holds from the time when the renewal was sent, in milliseconds.
    pub ttl_ms: u32,
    pub revision: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RenewalReply {
    /// The session is valid for `ttl_ms` from the time when the sidecar sent this renewal.
    Renewed { number: RenewalNumber, ttl_ms: u32 },
    /// The same, and the session needs no further renewal until the sidecar uses it again.
    Resting { number: RenewalNumber, ttl_ms: u32 },
    /// The session does not exist or has ended. Its claims are lost.
    UnknownSession,
    /// Another generation uses the session, or a later renewal was applied before.
    Superseded,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SequencedReply {
    /// The operation was applied now, or it was applied earlier and this is the kept reply.
    Applied(OperationReply),
    /// The operation was applied earlier. Its reply was acknowledged and dropped.
    Forgotten,
    /// An earlier operation is missing. Nothing was done.
    Gap {
        /// The only seq that can be applied next.
        expected: Seq,
    },
    /// The session does not exist or has ended.
    UnknownSession,
    /// Another generation uses the session.
    Superseded,
}

/// The reply to an operation that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationReply {
    Granted(Grant),
    /// The claim waits in the queue of each of its locks.
    Queued {
        revision: Revision,
        /// How many claims are ahead in the longest of the queues.
        ahead: u32,
        /// One of the claims that it waits for.
        blocked_by: Option<ClaimSummary>,
    },
    /// The claim was refused. Only history may mention it.
    Refused(Refusal),
    /// Reply to [`crate::command::Operation::Release`], and to [`crate::command::Operation::Withdraw`], which leaves a holder
    /// as it is.
    Ended {
        revision: Revision,
        previous_state: PreviousState,
    },
    /// Reply to [`crate::command::Operation::SetValue`]. False if the claim does not hold its locks.
    ValueSet(bool),
    /// Reply to [`crate::command::Operation::CloseSession`].
    SessionClosed,
    /// Reply to [`crate::command::Operation::Delegate`]: the claim holds, and the sidecar may grant the lock.
    Delegated(DelegationGrant),
    /// Reply to [`crate::command::Operation::ReturnDelegation`].
    Returned {
        revision: Revision,
        /// Whether the delegation still existed. If not, its claims are lost too.
        is_retained: bool,
    },
    /// Reply to [`crate::command::Operation::RefillTokens`]. `None` if the delegation has ended or no tokens are left.
    Refilled(Option<TokenBlock>),
    /// Reply to the other operations, and to a release that has [kept a turn](crate::command::Release::keeps_turn).
    Acknowledged,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelegationGrant {
    /// The grant of the first claim, with its own token.
    pub grant: Grant,
    /// Tokens for local claims.
    pub block: TokenBlock,
    /// If the delegation is a turn, the further waiters that it may serve, in order.
    pub turn: Vec<Seq>,
}

/// The state of a claim before its release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PreviousState {
    Held,
    Waiting,
    /// The claim had ended before.
    Gone,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    pub claim: ClaimRef,
    pub revision: Revision,
    /// One token for each lock, in the order of the request.
    pub tokens: Vec<Token>,
}

/// The result of [`crate::command::BreakLock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BreakReply {
    NotHeld,
    /// The lock is free. The old holders may still work on the resource.
    Freed,
    /// The sidecars of the holders have a request to release the lock.
    Requested,
    /// The lock has very many holders, and the command has processed a part of them. The proposer repeats the command
    /// and does not report this reply.
    Partial,
}
