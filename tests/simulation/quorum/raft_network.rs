//! Passes Raft messages between nodes as bytes, which the simulation delays, duplicates or loses. They are the same
//! bytes that gRPC would send.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message;
use sidelock::core::leadership::runner::PollNetwork;
use sidelock::core::raft::failover_network::{FailoverNetwork, ProbeOutcome};
use sidelock::core::raft::group::CurrentGroup;
use sidelock::core::raft::network::{AppendReplies, ReplicaId};
use sidelock::core::raft::read_confirmation::HeartbeatNetwork;
use sidelock::core::raft::service::{self, RaftService, check_route};
use sidelock::core::raft::{commit_merger, messages};
use sidelock::core::raft_codec::vote_to_proto;
use sidelock::core::raft_types::{Member, TypeConfig, Vote};
use sidelock::core::storage::data_dir::Storage;
use sidelock::core::storage::snapshot_file::{Snapshot, SnapshotFile};
use sidelock::core::timings::STORE_TIMEOUT;
use sidelock::wire::v1;
use sidelock::wire::v1::raft_server::Raft;
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// A message of the stream of appends, which keeps their order.
    Append,
    Heartbeat,
    Vote,
    PreVote,
    Snapshot,
    Transfer,
    Probe,
    ConfirmLeaderDown,
    Health,
}

/// Calls fail after this time.
const KEEP_ALIVE: Duration = STORE_TIMEOUT;

/// Time for the reply to the heartbeat for a read. Longer than the leader's lease, as in the real network.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Appends that are sent without waiting for a reply.
const APPENDS_IN_FLIGHT_MAX: usize = 64;

/// The encoded reply, or the error status.
pub type Reply = Result<Vec<u8>, String>;

/// A call that was not delivered yet. `from` and `to` are Raft ids.
pub struct Call {
    pub from: u64,
    pub to: u64,
    pub method: Method,
    pub body: Vec<u8>,
    /// Takes the reply. If it is dropped, the caller sees a broken connection. If it is kept, the caller times out.
    pub caller: oneshot::Sender<Reply>,
}

/// Calls that the simulation has not taken yet.
#[derive(Clone, Default)]
pub struct Calls(Arc<Mutex<Vec<Call>>>);

impl Calls {
    fn add(&self, call: Call) {
        let mut calls = self.0.lock();
        calls.push(call);
    }

    pub fn take(&self) -> Vec<Call> {
        std::mem::take(&mut self.0.lock())
    }
}

#[derive(Clone)]
pub struct Network {
    pub replica_id: ReplicaId,
    pub calls: Calls,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, _node: &Member) -> Link {
        self.link(target)
    }
}

impl HeartbeatNetwork for Network {
    fn heartbeat(
        &self,
        id: u64,
        _member: &Member,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Option<AppendResult<TypeConfig>>> {
        let (link, option) = (self.link(id), RPCOption::new(REPLY_TIMEOUT));
        Box::pin(async move { link.append(Method::Heartbeat, &request, &option).await.ok() })
    }
}

impl Network {
    fn link(&self, to: u64) -> Link {
        Link {
            network: self.clone(),
            to,
        }
    }
}

impl FailoverNetwork for Network {
    async fn probe(&self, id: u64, _member: &Member) -> ProbeOutcome {
        match self.link(id).send(Method::Probe, &()).await {
            Ok(_reply) => ProbeOutcome::Answered,
            Err(_broken) => ProbeOutcome::Refused,
        }
    }

    async fn confirm_leader_down(
        &self,
        id: u64,
        _member: &Member,
        leader: v1::Vote,
    ) -> Option<v1::LeaderDownReply> {
        let link = self.link(id);
        let (route, leader) = (Some(link.route()), Some(leader));
        let request = v1::LeaderDownRequest { route, leader };
        let reply = link.send(Method::ConfirmLeaderDown, &request);
        Message::decode(&*reply.await.ok()?.ok()?).ok()
    }
}

impl PollNetwork for Network {
    fn socket_addresses(&self) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    async fn poll(&self, id: u64, _member: &Member) -> Option<v1::HealthReply> {
        let link = self.link(id);
        let route = Some(link.route());
        let request = v1::HealthRequest {
            route,
            caller_address: String::new(),
        };
        let reply = link.send(Method::Health, &request);
        Message::decode(&*reply.await.ok()?.ok()?).ok()
    }
}

/// The link from one node to another.
pub struct Link {
    network: Network,
    to: u64,
}

impl Link {
    fn route(&self) -> v1::Route {
        self.network.replica_id.route_to(self.to)
    }

    fn send(&self, method: Method, request: &impl Message) -> oneshot::Receiver<Reply> {
        let (caller, reply) = oneshot::channel();
        self.network.calls.add(Call {
            from: self.network.replica_id.raft_id,
            to: self.to,
            method,
            body: request.encode_to_vec(),
            caller,
        });
        reply
    }

    async fn call<R: Message + Default>(
        &self,
        method: Method,
        request: &impl Message,
        option: &RPCOption,
    ) -> Result<R, RPCError<TypeConfig>> {
        let reply = self.send(method, request);
        let reply = tokio::time::timeout(option.hard_ttl().min(KEEP_ALIVE), reply).await;
        let bytes = match reply {
            Err(_elapsed) => return Err(failed("no reply in time")),
            Ok(Err(_broken)) => return Err(failed("the connection broke")),
            Ok(Ok(Err(status))) => return Err(failed(&status)),
            Ok(Ok(Ok(bytes))) => bytes,
        };
        R::decode(&*bytes).map_err(|error| failed(&error.to_string()))
    }

    async fn append(
        &self,
        method: Method,
        rpc: &AppendEntriesRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::append_to_proto(self.route(), rpc);
        let reply: v1::AppendReply = self.call(method, &request, option).await?;
        messages::heartbeat_reply_from_proto(&reply, rpc.prev_log_id).map_err(malformed)
    }

    /// The replies come in the order of the requests, and end with the first failure.
    fn pipeline_appends<'s>(
        &'s self,
        input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> AppendReplies<'s> {
        let calls = commit_merger::merge_commits(input).map(move |rpc| async move {
            let option = RPCOption::new(STORE_TIMEOUT);
            self.append(Method::Append, &rpc, &option).await
        });
        let replies = calls.buffered(APPENDS_IN_FLIGHT_MAX);
        let until_failure = replies.scan(true, |goes_on, reply| {
            let is_wanted = std::mem::replace(goes_on, matches!(reply, Ok(Ok(_))));
            ready(is_wanted.then_some(reply))
        });
        Box::pin(until_failure)
    }

    async fn request_vote(
        &self,
        method: Method,
        rpc: &VoteRequest<TypeConfig>,
        option: &RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::vote_request_to_proto(self.route(), rpc);
        let reply: v1::VoteReply = self.call(method, &request, option).await?;
        messages::vote_reply_from_proto(&reply).map_err(malformed)
    }
}

fn failed(reason: &str) -> RPCError<TypeConfig> {
    NetworkError::from_string(reason).into()
}

fn malformed(error: messages::MalformedMessage) -> RPCError<TypeConfig> {
    failed(&error.to_string())
}

impl RaftNetworkV2<TypeConfig> for Link {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.append(Method::Heartbeat, &rpc, &option).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendReplies<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(ready(Ok(self.pipeline_appends(input))))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(Method::Vote, &rpc, &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(Method::PreVote, &rpc, &option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut data =
            vec![0; usize::try_from(snapshot.snapshot.size()).expect("a small snapshot")];
        let read = snapshot.snapshot.read_at(0, &mut data);
        read.map_err(|error| NetworkError::new(&error))?;
        let request = v1::SnapshotChunk {
            route: Some(self.route()),
            vote: Some(vote_to_proto(&vote)),
            meta: messages::snapshot_meta_to_bytes(&snapshot.meta),
            bytes: data.len() as u64,
            data: data.into(),
        };
        let sent = self.call::<v1::SnapshotReply>(Method::Snapshot, &request, &option);
        let reply = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            reply = sent => match reply {
                Ok(reply) => reply,
                Err(error) => return Err(NetworkError::from_string(error).into()),
            },
        };
        let vote = messages::required_vote(reply.vote.as_ref());
        let vote = vote.map_err(NetworkError::from_string)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::transfer_to_proto(self.route(), &req);
        let reply: v1::TransferReply = self.call(Method::Transfer, &request, &option).await?;
        messages::transfer_reply_from_proto(&reply, &req).map_err(malformed)
    }
}

/// Handles calls with the real service and storage.
pub struct Receiver {
    pub service: RaftService,
    pub group: CurrentGroup,
    pub storage: Storage,
}

impl Receiver {
    pub async fn handle(&self, method: Method, body: &[u8]) -> Reply {
        let reply = self.dispatch(method, body).await;
        reply.map_err(|status| status.to_string())
    }

    async fn dispatch(&self, method: Method, body: &[u8]) -> Result<Vec<u8>, Status> {
        let service = &self.service;
        Ok(match method {
            Method::Append => self.append(decoded(body)?.into_inner()).await?,
            Method::Heartbeat => encoded(service.heartbeat(decoded(body)?).await?),
            Method::Health => encoded(service.health(decoded(body)?).await?),
            Method::Vote => encoded(service.vote(decoded(body)?).await?),
            Method::PreVote => encoded(service.pre_vote(decoded(body)?).await?),
            Method::Transfer => encoded(service.transfer_leader(decoded(body)?).await?),
            Method::Probe => Vec::new(),
            Method::ConfirmLeaderDown => {
                encoded(service.confirm_leader_down(decoded(body)?).await?)
            }
            Method::Snapshot => self.install_snapshot(decoded(body)?.into_inner()).await?,
        })
    }

    /// The service expects a stream of appends. Unlike a heartbeat, each is answered only when the log is durable.
    async fn append(&self, request: v1::AppendRequest) -> Result<Vec<u8>, Status> {
        let group = check_route(&self.group, request.route.as_ref())?;
        let rpc = messages::append_from_proto(&request);
        let rpc = rpc.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let result = service::append(&group, rpc).await?;
        Ok(messages::stream_reply_to_proto(&result).encode_to_vec())
    }

    /// The service expects a stream of chunks. Here the whole snapshot is one chunk.
    async fn install_snapshot(&self, chunk: v1::SnapshotChunk) -> Result<Vec<u8>, Status> {
        let group = check_route(&self.group, chunk.route.as_ref())?;
        let internal = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
        let vote =
            messages::required_vote(chunk.vote.as_ref()).map_err(|error| internal(&error))?;
        let meta =
            messages::snapshot_meta_from_bytes(&chunk.meta).map_err(|error| internal(&error))?;
        let incoming = self.storage.receive_snapshot();
        let mut incoming = incoming.map_err(|error| internal(&error))?;
        incoming
            .write(&chunk.data)
            .map_err(|error| internal(&error))?;
        let snapshot = incoming.finish().map_err(|error| internal(&error))?;
        let snapshot = Snapshot { meta, snapshot };
        let installed = group.raft().install_full_snapshot(vote, snapshot).await;
        let installed = installed.map_err(|error| internal(&error))?;
        let reply = v1::SnapshotReply {
            vote: Some(vote_to_proto(&installed.vote)),
        };
        Ok(reply.encode_to_vec())
    }
}

fn decoded<M: Message + Default>(body: &[u8]) -> Result<Request<M>, Status> {
    let decoded = M::decode(body).map(Request::new);
    decoded.map_err(|error| Status::invalid_argument(error.to_string()))
}

fn encoded(reply: Response<impl Message>) -> Vec<u8> {
    reply.into_inner().encode_to_vec()
}
