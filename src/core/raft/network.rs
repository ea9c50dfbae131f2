//! Sends Raft messages: one connection to each node, and one long stream of appends on it.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::commit_merger;
use super::failover_network::{FailoverNetwork, ProbeOutcome};
use super::messages::{self, MalformedMessage};
use super::peer_addresses::PeerAddresses;
use super::peer_channels::PeerChannels;
use super::read_confirmation::HeartbeatNetwork;
use crate::raft_codec::vote_to_proto;
use crate::raft_types::{Member, TypeConfig, Vote, node_id_of};
use crate::storage::snapshot_file::{Snapshot, SnapshotFile};
use crate::timings::{STORE_TIMEOUT, transmission_time_max};
use sidelock_config::releases::{self, Release};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::id::Revision;
use sidelock_wire::v1;
use sidelock_wire::v1::membership_client::MembershipClient;
use sidelock_wire::v1::raft_client::RaftClient;
use sidelock_wire::v1::timers_client::TimersClient;

/// Bytes of a message between nodes. The log reader returns far less.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// A stream whose first append has this many bytes serves a node that catches up, and gets a connection of its own.
const BULK_BYTES_MIN: usize = 32 << 10;
/// All attempts to send a leadership transfer fit into the default election timeout, after which the leader gives it up.
const TRANSFER_ATTEMPTS_MAX: u32 = 20;
const TRANSFER_RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Bytes of one chunk of a snapshot.
const CHUNK_BYTES: usize = 256 << 10;
/// After this time, the next poll asks for the member's release again.
const RELEASE_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// This node in its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaId {
    pub cluster_id: Arc<str>,
    pub raft_id: u64,
}

impl ReplicaId {
    /// Sender and receiver of a message to another node.
    pub fn route_to(&self, to: u64) -> v1::Route {
        v1::Route {
            cluster_id: self.cluster_id.to_string(),
            reads_migrated: true,
            from: self.raft_id,
            to,
        }
    }
}

/// Creates a link to each of the other nodes.
#[derive(Debug, Clone)]
pub struct Network {
    replica_id: ReplicaId,
    channels: PeerChannels,
    peer_addresses: PeerAddresses,
    /// Raft ids of the members whose release was checked since the last failed call, which may have been a restart.
    checked_members: Arc<Mutex<BTreeSet<u64>>>,
}

impl Network {
    pub fn new(
        replica_id: ReplicaId,
        channels: PeerChannels,
        peer_addresses: PeerAddresses,
    ) -> Self {
        Self {
            replica_id,
            channels,
            peer_addresses,
            checked_members: Arc::default(),
        }
    }

    /// Asks the leader for its [read index](super::group::RaftGroup::read_index).
    ///
    /// # Errors
    /// If the node does not answer, or does not lead.
    pub async fn read_index(&self, leader: u64, node: &Member) -> Result<u64, Status> {
        let link = self.link(leader, node);
        let client = link.client();
        let mut client = client.map_err(|error| Status::unavailable(error.to_string()))?;
        let route = Some(link.route);
        let reply = client.read_index(v1::ReadIndexRequest { route }).await?;
        Ok(reply.into_inner().index)
    }

    /// Asks a member how long ago it applied the revisions after this one.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn revision_ages(
        &self,
        id: u64,
        address: &str,
        after: Revision,
    ) -> Result<v1::RevisionAgesReply, Status> {
        let link = self.link_at(id, address);
        let channel = link.channel();
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let (route, after) = (Some(link.route), after.0);
        let request = v1::RevisionAgesRequest { route, after };
        let reply = TimersClient::new(channel)
            .get_revision_ages(request)
            .await?;
        Ok(reply.into_inner())
    }

    /// Returns `None` if the call fails, or if the member has no report yet.
    pub async fn health(
        &self,
        id: u64,
        member: &Member,
        own_address: &str,
    ) -> Option<v1::HealthReply> {
        let link = self.link(id, member);
        let mut client = link.client().ok()?;
        let request = v1::HealthRequest {
            route: Some(link.route),
            caller_address: own_address.to_owned(),
        };
        let reply = client.health(request).await;
        // The oldest releases lack the method.
        if reply
            .as_ref()
            .is_err_and(|it| it.code() != Code::Unimplemented)
        {
            self.checked_members.lock().remove(&id);
        } else if self.checked_members.lock().insert(id) {
            // In the background, because the time of this call measures the link.
            tokio::spawn(self.clone().check_release(id, member.clone()));
        }
        Some(reply.ok()?.into_inner()).filter(|reply| reply.state.is_some())
    }

    /// Logs a member that is too old. Raft still works with it, so that holders keep their locks while an operator rolls this
    /// node back.
    async fn check_release(self, id: u64, member: Member) {
        let identify = async {
            let mut client = MembershipClient::new(self.link(id, &member).channel().ok()?);
            client.identify(v1::IdentifyRequest {}).await.ok()
        };
        let Ok(Some(reply)) = timeout(RELEASE_CHECK_TIMEOUT, identify).await else {
            self.checked_members.lock().remove(&id);
            return;
        };
        if !Release::parse(&reply.get_ref().version).is_some_and(Release::is_supported) {
            let error = releases::too_old(&format!("node {}", member.node_id));
            tracing::error!(error, "cluster node is too old");
        }
    }

    fn link(&self, to: u64, node: &Member) -> PeerLink {
        self.link_at(to, &node.grpc_address)
    }

    fn link_at(&self, to: u64, address: &str) -> PeerLink {
        PeerLink {
            route: self.replica_id.route_to(to),
            channels: self.channels.clone(),
            peer_addresses: self.peer_addresses.clone(),
            initial_address: address.to_owned(),
            is_unreachable: false,
        }
    }
}

impl FailoverNetwork for Network {
    async fn probe(&self, id: u64, member: &Member) -> ProbeOutcome {
        let Ok(channel) = self.link(id, member).channel() else {
            return ProbeOutcome::Failed;
        };
        let mut client = MembershipClient::new(channel);
        match client.identify(v1::IdentifyRequest {}).await {
            Ok(_) => ProbeOutcome::Answered,
            Err(status) if is_connection_refused(&status) => ProbeOutcome::Refused,
            Err(_) => ProbeOutcome::Failed,
        }
    }

    async fn confirm_leader_down(
        &self,
        id: u64,
        member: &Member,
        leader: v1::Vote,
    ) -> Option<v1::LeaderDownReply> {
        let link = self.link(id, member);
        let mut client = link.client().ok()?;
        let (route, leader) = (Some(link.route), Some(leader));
        let reply = client.confirm_leader_down(v1::LeaderDownRequest { route, leader });
        Some(reply.await.ok()?.into_inner())
    }
}

impl HeartbeatNetwork for Network {
    fn heartbeat(
        &self,
        id: u64,
        member: &Member,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Option<AppendResult<TypeConfig>>> {
        let link = self.link(id, member);
        Box::pin(async move {
            let mut client = link.client().ok()?;
            let call = client.heartbeat(messages::append_to_proto(link.route, &request));
            let reply = timeout(STORE_TIMEOUT, call).await.ok()?.ok()?;
            messages::heartbeat_reply_from_proto(reply.get_ref(), request.prev_log_id).ok()
        })
    }
}

fn is_connection_refused(status: &Status) -> bool {
    let causes = std::iter::successors(status.source(), |&cause| cause.source());
    let mut io_errors = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    io_errors.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerLink;

    async fn new_client(&mut self, target: u64, node: &Member) -> PeerLink {
        self.link(target, node)
    }
}

/// The link to one node that one task of openraft uses.
#[derive(Debug)]
pub struct PeerLink {
    route: v1::Route,
    channels: PeerChannels,
    peer_addresses: PeerAddresses,
    /// The node's address when this link was created. An address in `peer_addresses` takes precedence.
    initial_address: String,
    /// Whether the last heartbeat failed.
    is_unreachable: bool,
}

impl PeerLink {
    fn channel(&self) -> Result<Channel, Unreachable<TypeConfig>> {
        self.open(PeerChannels::channel)
    }

    fn client(&self) -> Result<RaftClient<Channel>, Unreachable<TypeConfig>> {
        self.channel().map(raft_client)
    }

    fn bulk_client(&self) -> Result<RaftClient<Channel>, Unreachable<TypeConfig>> {
        if mutants::is_active(Mutant::BulkSharesConnection) {
            return self.client();
        }
        self.open(PeerChannels::bulk_channel).map(raft_client)
    }

    fn open(
        &self,
        open: fn(&PeerChannels, &str) -> Result<Channel, tonic::transport::Error>,
    ) -> Result<Channel, Unreachable<TypeConfig>> {
        let moved = self.peer_addresses.get(self.route.to);
        let address = moved.as_deref().unwrap_or(&self.initial_address);
        open(&self.channels, address)
            .map_err(|error| Unreachable::from_string(format_args!("address {address:?}: {error}")))
    }

    /// Logs only when the node stops answering and when it answers again, because there are ten heartbeats a second.
    fn log_reachability<T>(&mut self, reply: &Result<T, Status>) {
        let node = node_id_of(self.route.to);
        match reply {
            Err(status) if !self.is_unreachable => {
                tracing::warn!(node, error = status.message(), "node does not answer");
            }
            Ok(_) if self.is_unreachable => tracing::info!(node, "node answers again"),
            Ok(_) | Err(_) => {}
        }
        self.is_unreachable = reply.is_err();
    }
}

fn raft_client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

impl RaftNetworkV2<TypeConfig> for PeerLink {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::append_to_proto(self.route.clone(), &rpc);
        let reply = self.client()?.heartbeat(request).await;
        self.log_reachability(&reply);
        let reply = reply.map_err(rpc_error)?;
        messages::heartbeat_reply_from_proto(reply.get_ref(), rpc.prev_log_id)
            .map_err(malformed_reply)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendReplies<'s>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(pipeline_appends(self, input))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::vote_request_to_proto(self.route.clone(), &rpc);
        let reply = self.client()?.vote(request).await.map_err(rpc_error)?;
        messages::vote_reply_from_proto(reply.get_ref()).map_err(malformed_reply)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::vote_request_to_proto(self.route.clone(), &rpc);
        let reply = self.client()?.pre_vote(request).await.map_err(rpc_error)?;
        messages::vote_reply_from_proto(reply.get_ref()).map_err(malformed_reply)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.bulk_client()?;
        let limit = option.hard_ttl() + transmission_time_max(snapshot.snapshot.size());
        let chunks = snapshot_chunks(self.route.clone(), &vote, snapshot);
        let sent = timeout(limit, client.install_snapshot(chunks));
        let reply = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = sent => match sent {
                Err(_elapsed) => return Err(timeout_error("the node did not install the snapshot in time").into()),
                Ok(reply) => reply.map_err(rpc_error)?,
            },
        };
        let vote =
            messages::required_vote(reply.get_ref().vote.as_ref()).map_err(malformed_reply)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = messages::transfer_to_proto(self.route.clone(), &req);
        // A voter that misses this message refuses the successor, and the connections of a leader that hands over may be
        // breaking. A repetition has no effect once the voter has a later vote.
        let mut attempts = 1;
        let reply = loop {
            match self.client()?.transfer_leader(request.clone()).await {
                Err(_) if attempts < TRANSFER_ATTEMPTS_MAX => attempts += 1,
                reply => break reply.map_err(rpc_error)?,
            }
            tokio::time::sleep(TRANSFER_RETRY_PAUSE).await;
        };
        messages::transfer_reply_from_proto(reply.get_ref(), &req).map_err(malformed_reply)
    }
}

/// The replies to a stream of appends.
pub type AppendReplies<'s> = BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>;

/// Sends appends without waiting for the reply to each. The replies come in the same order.
async fn pipeline_appends<'s, S>(
    link: &'s mut PeerLink,
    input: S,
) -> Result<AppendReplies<'s>, RPCError<TypeConfig>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    let route = link.route.clone();
    let requests = commit_merger::merge_commits(input);
    let mut requests = requests.map(move |it| messages::append_to_proto(route.clone(), &it));
    // openraft waits for its backoff before it creates a request. Without waiting for the first request here, a node that
    // refuses connections would be called again and again without a pause.
    let Some(first) = requests.next().await else {
        return Ok(stream::empty().boxed());
    };
    let mut client = match first.encoded_len() >= BULK_BYTES_MIN {
        true => link.bulk_client()?,
        false => link.client()?,
    };
    #[expect(
        clippy::disallowed_methods,
        reason = "the receiver limits the unanswered requests"
    )]
    let (sizes, unanswered) = mpsc::unbounded_channel();
    let requests = stream::once(std::future::ready(first)).chain(requests);
    let requests = requests.inspect(move |it| _ = sizes.send(it.encoded_len() as u64));
    let replies = match timeout(STORE_TIMEOUT, client.append(requests)).await {
        Err(_elapsed) => return Err(timeout_error("the node did not accept the stream").into()),
        Ok(replies) => replies.map_err(rpc_error)?.into_inner(),
    };
    let state = ReplyStream {
        replies,
        unanswered,
    };
    Ok(Box::pin(stream::unfold(Some(state), |state| async {
        let mut state = state?;
        let item = state.next_reply().await?;
        // An error ends the stream; openraft opens another one after its backoff.
        let more = matches!(&item, Ok(Ok(_)));
        Some((item, more.then_some(state)))
    })))
}

/// The replies on one stream of appends.
struct ReplyStream {
    replies: Streaming<v1::AppendReply>,
    /// The bytes of each request that has no reply yet. Ends with the requests.
    unanswered: mpsc::UnboundedReceiver<u64>,
}

impl ReplyStream {
    /// Returns the next reply, or `None` at the end of the stream. Times out only if a reply is due.
    async fn next_reply(
        &mut self,
    ) -> Option<Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> {
        let reply = tokio::select! {
            biased;
            bytes = self.unanswered.recv() => {
                let limit = STORE_TIMEOUT + transmission_time_max(bytes.unwrap_or(0));
                match timeout(limit, self.replies.next()).await {
                    Ok(reply) => reply,
                    Err(_elapsed) => return Some(Err(timeout_error("the node did not reply in time").into())),
                }
            }
            // The stream breaks while it is idle, or the request has been sent since the line above looked.
            reply = self.replies.next() => {
                self.unanswered.try_recv().ok();
                reply
            }
        };
        Some(match reply? {
            Ok(reply) => messages::stream_reply_from_proto(&reply).map_err(malformed_reply),
            Err(status) => Err(rpc_error(status)),
        })
    }
}

/// The chunks of a snapshot; the first one announces its size. If the file cannot be read, the chunks end early, and the
/// receiver installs nothing because bytes are missing.
fn snapshot_chunks(
    route: v1::Route,
    vote: &Vote,
    snapshot: Snapshot,
) -> impl Stream<Item = v1::SnapshotChunk> + Send + 'static {
    let file = snapshot.snapshot;
    let head = v1::SnapshotChunk {
        route: Some(route),
        vote: Some(vote_to_proto(vote)),
        meta: messages::snapshot_meta_to_bytes(&snapshot.meta),
        bytes: file.size(),
        data: bytes::Bytes::new(),
    };
    let data = stream::unfold((file, 0_u64), |(file, offset)| async move {
        let (file, read) = tokio::task::spawn_blocking(move || {
            let mut buffer = vec![0; CHUNK_BYTES];
            let read = file.read_at(offset, &mut buffer).map(|read| {
                buffer.truncate(read);
                buffer
            });
            (file, read)
        })
        .await
        .ok()?;
        match read {
            Ok(data) if data.is_empty() => None,
            Ok(data) => {
                let next = offset + data.len() as u64;
                let chunk = v1::SnapshotChunk {
                    data: data.into(),
                    ..v1::SnapshotChunk::default()
                };
                Some((chunk, (file, next)))
            }
            Err(error) => {
                tracing::error!(%error, path = %file.path().display(), "snapshot not readable");
                None
            }
        }
    });
    stream::once(std::future::ready(head)).chain(data)
}

/// openraft waits longer before it calls an unreachable node again than after any other failure.
fn rpc_error(status: Status) -> RPCError<TypeConfig> {
    if status.code() == Code::Unavailable {
        Unreachable::new(&status).into()
    } else {
        NetworkError::new(&status).into()
    }
}

fn timeout_error(message: &str) -> NetworkError<TypeConfig> {
    NetworkError::from_string(message)
}

fn malformed_reply(error: MalformedMessage) -> RPCError<TypeConfig> {
    NetworkError::new(&error).into()
}
