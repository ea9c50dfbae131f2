//! The calls to other nodes with which followers check their leader. Simulations replace them.

use crate::raft_types::Member;
use sidelock_wire::v1;

/// The result of calling a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeOutcome {
    Answered,
    /// No process listens at its address.
    Refused,
    /// Any other failure, such as a reset connection or the error of a proxy.
    Failed,
}

pub trait FailoverNetwork {
    fn probe(&self, id: u64, member: &Member) -> impl Future<Output = ProbeOutcome> + Send;

    /// Returns `None` if the call fails.
    fn confirm_leader_down(
        &self,
        id: u64,
        member: &Member,
        leader: v1::Vote,
    ) -> impl Future<Output = Option<v1::LeaderDownReply>> + Send;
}
