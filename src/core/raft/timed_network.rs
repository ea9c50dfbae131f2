//! Gives openraft's calls their timeouts, see [`crate::raft_runtime`]. Wraps the real network or a simulated one.

use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream};
use futures::{StreamExt, TryFutureExt, TryStreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use tokio::time::timeout;

use super::ballot::Ballot;
use super::broken_calls::BrokenCalls;
use crate::raft_runtime::STORE_TIMEOUT;
use crate::raft_types::{Member, TypeConfig, Vote};
use crate::storage::snapshot_file::{Snapshot, SnapshotFile};
use sidelock_mutants::{self as mutants, Mutant};

type CallResult<T> = Result<T, RPCError<TypeConfig>>;

pub(super) struct TimedNetwork<N> {
    pub inner: N,
    pub ballot: Ballot,
    pub broken_calls: BrokenCalls,
    /// Time for a call that needs no fsync. The next heartbeat waits for the last one, so this must be within the lease.
    pub call_timeout: Duration,
}

pub(super) struct TimedLink<L> {
    inner: L,
    target: u64,
    ballot: Ballot,
    broken_calls: BrokenCalls,
    call_timeout: Duration,
    sends_heartbeats: bool,
}

impl<N> TimedNetwork<N> {
    fn link<L>(&self, inner: L, target: u64, sends_heartbeats: bool) -> TimedLink<L> {
        TimedLink {
            inner,
            target,
            ballot: self.ballot.clone(),
            broken_calls: self.broken_calls.clone(),
            call_timeout: self.call_timeout,
            sends_heartbeats,
        }
    }
}

impl<N> RaftNetworkFactory<TypeConfig> for TimedNetwork<N>
where
    N: RaftNetworkFactory<TypeConfig>,
    N::Network: RaftNetworkV2<TypeConfig, SnapshotData = SnapshotFile>,
{
    type Network = TimedLink<N::Network>;

    async fn new_client(&mut self, target: u64, node: &Member) -> Self::Network {
        let inner = self.inner.new_client(target, node).await;
        self.link(inner, target, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Member) -> Self::Network {
        let inner = self.inner.new_heartbeat_client(target, node).await;
        self.link(inner, target, true)
    }
}

impl<L> RaftNetworkV2<TypeConfig> for TimedLink<L>
where
    L: RaftNetworkV2<TypeConfig, SnapshotData = SnapshotFile>,
{
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> CallResult<AppendEntriesResponse<TypeConfig>> {
        let call = self.inner.append_entries(rpc, store_option());
        let call = call.inspect_err(|_| self.broken_calls.record(self.target));
        within(self.call_timeout, call).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, CallResult<BoxStream<'s, CallResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // Heartbeats are single calls, because a stream for each would cost three times as much.
        if self.sends_heartbeats {
            return openraft::network::stream_append_sequential(self, input, option);
        }
        let (broken_calls, target) = (&self.broken_calls, self.target);
        let record = move |_: &RPCError<TypeConfig>| broken_calls.record(target);
        let opened = self.inner.stream_append(input, option).inspect_err(record);
        Box::pin(opened.map_ok(move |replies| replies.inspect_err(record).boxed()))
    }

    /// Repeats the request until the voter answers. Each repetition also restarts the voter's election timer, which has
    /// expired during a long fsync.
    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> CallResult<VoteResponse<TypeConfig>> {
        let request = self.ballot.open_request(rpc.vote);
        let response = loop {
            let call = self.inner.vote(rpc.clone(), store_option());
            match timeout(self.call_timeout, call).await {
                Ok(response) => break response?,
                Err(_elapsed) if self.ballot.is_current(rpc.vote) => {}
                Err(_elapsed) => return Err(failure("the election is over")),
            }
        };
        if !response.vote_granted {
            request.record_refusal();
            return Ok(response);
        }
        if mutants::is_active(Mutant::OwnVoteUnsynced) {
            return Ok(response);
        }
        // The candidate's own fsync has run beside the request. Before its end, the candidate must not win.
        let synced = self.ballot.vote_sync().wait_until_durable().await;
        synced.map_err(|error| NetworkError::new(&error))?;
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> CallResult<VoteResponse<TypeConfig>> {
        if self.ballot.is_open() {
            return Err(failure("the last election is not decided yet"));
        }
        within(self.call_timeout, self.inner.pre_vote(rpc, store_option())).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        self.inner
            .full_snapshot(vote, snapshot, cancel, option)
            .await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> CallResult<TransferLeaderResponse<TypeConfig>> {
        self.inner.transfer_leader(request, store_option()).await
    }
}

fn store_option() -> RPCOption {
    RPCOption::new(STORE_TIMEOUT)
}

async fn within<T>(limit: Duration, call: impl Future<Output = CallResult<T>>) -> CallResult<T> {
    let result = timeout(limit, call).await;
    result.unwrap_or_else(|_elapsed| Err(failure("the node did not reply in time")))
}

fn failure(reason: &str) -> RPCError<TypeConfig> {
    NetworkError::from_string(reason).into()
}
