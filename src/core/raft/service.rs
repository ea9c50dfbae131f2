//! Receives Raft messages from other nodes. Messages for another cluster or another node are refused.

use std::sync::Arc;

use futures::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, AppendResult, VoteRequest};
use parking_lot::Mutex;
use tokio::task::unconstrained;
use tonic::{Request, Response, Status, Streaming};

use super::commit_merger::CommitPacer;
use super::former_members::FormerMembers;
use super::group::{CurrentGroup, RaftGroup};
use super::history::ROLLBACK_ADVICE;
use super::messages::{self, MalformedMessage};
use super::network::MESSAGE_BYTES_MAX;
use crate::raft_codec::vote_to_proto;
use crate::raft_types::TypeConfig;
use crate::storage::data_dir::Storage;
use crate::storage::snapshot_file::{IncomingSnapshot, Snapshot, SnapshotFile};
use crate::timings::timer_now;
use sidelock_tls::connection::ConnectionInfo;
use sidelock_wire::v1;
use sidelock_wire::v1::raft_server::{Raft, RaftServer};

/// Appends of one stream that wait for their fsync: what a busy leader sends in 2 s. Each takes under 1 KiB here, because the log
/// store has its entries.
const UNSYNCED_APPENDS_MAX: usize = 16_384;

type AppendOutcome = Result<AppendResult<TypeConfig>, Status>;

/// Returns the group of this node if the message is meant for it.
///
/// # Errors
/// If the message is for another cluster or node, or if this node belongs to no cluster yet.
pub fn check_route(current: &CurrentGroup, route: Option<&v1::Route>) -> Result<RaftGroup, Status> {
    let route = route.ok_or_else(|| Status::invalid_argument("the message has no route"))?;
    let group = current.borrow().clone();
    let group = group.ok_or_else(|| Status::unavailable("this node belongs to no cluster yet"))?;
    if route.cluster_id != group.cluster_id() {
        return Err(Status::failed_precondition(
            "the message is for another cluster",
        ));
    }
    if route.to != group.raft_id() {
        return Err(Status::failed_precondition(
            "the message is for another node",
        ));
    }
    // Entries from a leader of the first release would be applied by other rules here than there.
    if group.is_migrated() && !route.reads_migrated {
        return Err(Status::failed_precondition(
            "this node has migrated its data directory: upgrade all other nodes",
        ));
    }
    if route.from == 0 || route.from == group.raft_id() {
        return Err(Status::failed_precondition(
            "the message has an impossible sender",
        ));
    }
    Ok(group)
}

pub struct RaftService {
    group: CurrentGroup,
    storage: Storage,
    former_members: FormerMembers,
}

impl RaftService {
    pub fn new(group: CurrentGroup, storage: Storage, former_members: FormerMembers) -> Self {
        Self {
            group,
            storage,
            former_members,
        }
    }
}

/// The gRPC service for a tonic server.
pub fn raft_server(
    group: CurrentGroup,
    storage: Storage,
    former_members: FormerMembers,
) -> RaftServer<RaftService> {
    RaftServer::new(RaftService::new(group, storage, former_members))
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStream = BoxStream<'static, Result<v1::AppendReply, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        // The call is accepted at once: an idle leader opens its stream long before it has something to append.
        let replies = append_replies(self.group.clone(), request.into_inner());
        let replies = stream::once(replies).try_flatten();
        Ok(Response::new(replies.boxed()))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendReply>, Status> {
        let group = check_route(&self.group, request.get_ref().route.as_ref())?;
        count_connection_as_stream(&group, &request);
        let rpc = messages::append_from_proto(request.get_ref()).map_err(malformed_status)?;
        // openraft replies without waiting for the entries that are not durable yet.
        let result = append(&group, rpc).await?;
        // A leader must not count on this node.
        self.storage.check_not_hung().map_err(disk_status)?;
        Ok(Response::new(messages::heartbeat_reply_to_proto(&result)))
    }

    async fn vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        let request = request.into_inner();
        let group = check_route(&self.group, request.route.as_ref())?;
        let rpc = vote_request(&group, &request)?;
        let response = group.raft().vote(rpc).await.map_err(raft_status)?;
        Ok(Response::new(messages::vote_reply_to_proto(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<v1::VoteRequest>,
    ) -> Result<Response<v1::VoteReply>, Status> {
        let request = request.into_inner();
        let group = check_route(&self.group, request.route.as_ref())?;
        let rpc = vote_request(&group, &request)?;
        let mut response = group.raft().pre_vote(rpc).await.map_err(raft_status)?;
        response.vote_granted &= !group.ballot().is_open();
        Ok(Response::new(messages::vote_reply_to_proto(&response)))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<v1::SnapshotChunk>>,
    ) -> Result<Response<v1::SnapshotReply>, Status> {
        let mut chunks = request.into_inner();
        let head = chunks.message().await?;
        let head = head.ok_or_else(|| Status::invalid_argument("the snapshot stream is empty"))?;
        let group = check_route(&self.group, head.route.as_ref())?;
        let vote = messages::required_vote(head.vote.as_ref()).map_err(malformed_status)?;
        let meta = messages::snapshot_meta_from_bytes(&head.meta).map_err(malformed_status)?;
        if let Some(last) = meta.last_log_id {
            group.compare_commit(vote.leader_id.voted_for, last);
        }
        check_not_diverged(&group)?;
        self.storage.check_not_hung().map_err(disk_status)?;
        let storage = self.storage.clone();
        let incoming = run_blocking(move || storage.receive_snapshot()).await?;
        let snapshot = write_chunks(incoming, head.bytes, chunks).await?;
        // The last clone removes the file if Raft refuses the snapshot.
        let _last_clone = DropOffRuntime(Some(snapshot.clone()));
        let snapshot = Snapshot { meta, snapshot };
        let response = group.raft().install_full_snapshot(vote, snapshot).await;
        let response = response.map_err(|fatal| stopped_status(&fatal))?;
        Ok(Response::new(v1::SnapshotReply {
            vote: Some(vote_to_proto(&response.vote)),
        }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferRequest>,
    ) -> Result<Response<v1::TransferReply>, Status> {
        let request = request.into_inner();
        let group = check_route(&self.group, request.route.as_ref())?;
        let rpc = messages::transfer_from_proto(&request).map_err(malformed_status)?;
        let response = group.raft().handle_transfer_leader(rpc).await;
        let response = response.map_err(|fatal| stopped_status(&fatal))?;
        Ok(Response::new(messages::transfer_reply_to_proto(&response)))
    }

    async fn read_index(
        &self,
        request: Request<v1::ReadIndexRequest>,
    ) -> Result<Response<v1::ReadIndexReply>, Status> {
        let group = check_route(&self.group, request.get_ref().route.as_ref())?;
        let confirmed = group.read_index().await;
        let index = confirmed.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(Response::new(v1::ReadIndexReply { index }))
    }

    async fn confirm_leader_down(
        &self,
        request: Request<v1::LeaderDownRequest>,
    ) -> Result<Response<v1::LeaderDownReply>, Status> {
        let request = request.into_inner();
        let group = check_route(&self.group, request.route.as_ref())?;
        let leader = messages::required_vote(request.leader.as_ref()).map_err(malformed_status)?;
        let suspicion = group.leader_evidence().suspicion_of(&leader);
        Ok(Response::new(messages::leader_down_reply(suspicion)))
    }

    async fn health(
        &self,
        request: Request<v1::HealthRequest>,
    ) -> Result<Response<v1::HealthReply>, Status> {
        if self.group.borrow().is_none() {
            self.former_members.record(request.get_ref());
        }
        let group = check_route(&self.group, request.get_ref().route.as_ref())?;
        Ok(Response::new(group.health_reply()))
    }
}

/// Passes entries or a heartbeat to the group. Simulations call this for each message of a stream.
///
/// # Errors
/// If the group has stopped, or has committed other entries than the cluster.
pub async fn append(group: &RaftGroup, rpc: AppendEntriesRequest<TypeConfig>) -> AppendOutcome {
    group.compare_append(&rpc);
    check_not_diverged(group)?;
    group.raft().append_entries(rpc).await.map_err(raft_status)
}

/// The table of this node may be the only one with the lost changes, so nothing may overwrite it.
fn check_not_diverged(group: &RaftGroup) -> Result<(), Status> {
    match group.has_diverged() {
        true => Err(Status::unavailable(ROLLBACK_ADVICE)),
        false => Ok(()),
    }
}

fn vote_request(
    group: &RaftGroup,
    request: &v1::VoteRequest,
) -> Result<VoteRequest<TypeConfig>, Status> {
    let own_vote = group.raft().server_metrics().borrow_watched().vote;
    messages::vote_request_from_proto(request, own_vote).map_err(malformed_status)
}

/// A follower that has restarted or caught up gets no stream of appends until the next entry. In an idle cluster, only the
/// connection of the heartbeats shows it that the leader's process has ended.
fn count_connection_as_stream(group: &RaftGroup, heartbeat: &Request<v1::AppendRequest>) {
    if let Some(connection) = heartbeat.extensions().get::<ConnectionInfo>()
        && let Some(guard) = &connection.close_guard
        && let Some(route) = &heartbeat.get_ref().route
    {
        guard.get_or_init(|| Box::new(group.leader_evidence().open_stream(route.from)));
    }
}

/// Passes a stream of appends to the group, and returns the stream of its replies.
async fn append_replies(
    current: CurrentGroup,
    mut incoming: Streaming<v1::AppendRequest>,
) -> Result<BoxStream<'static, Result<v1::AppendReply, Status>>, Status> {
    let Some(first) = incoming.message().await? else {
        return Ok(stream::empty().boxed());
    };
    let group = check_route(&current, first.route.as_ref())?;
    let sender = first.route.as_ref().map_or(0, |route| route.from);
    let open_stream = group.leader_evidence().open_stream(sender);
    // The first wrong message ends the input. Its error ends the output, after the replies to all messages before it.
    let first_error = Arc::new(Mutex::new(None));
    let error_sink = Arc::clone(&first_error);
    let input = stream::once(std::future::ready(Ok(first)))
        .chain(incoming)
        .scan((), move |(), message| {
            let checked = message.and_then(|message| {
                check_route(&current, message.route.as_ref())?;
                messages::append_from_proto(&message).map_err(malformed_status)
            });
            let accepted = checked.map_err(|status| {
                *error_sink.lock() = Some(status);
            });
            std::future::ready(accepted.ok())
        });
    let replies = until_refusal(pipeline_appends(group, input));
    let replies = replies.map(|reply| Ok(messages::stream_reply_to_proto(&reply?)));
    let end = stream::once(async move {
        drop(open_stream);
        let mut error = first_error.lock();
        error.take()
    });
    let end = end.filter_map(|status| std::future::ready(status.map(Err)));
    Ok(replies.chain(end).boxed())
}

/// Hands appends to openraft in their order, without waiting for the fsync of each. openraft's own stream takes only 64 for each
/// fsync. A follower with a slow disk would fall further and further behind, and be of no use when the leader fails.
fn pipeline_appends(
    group: RaftGroup,
    input: impl Stream<Item = AppendEntriesRequest<TypeConfig>>,
) -> impl Stream<Item = AppendOutcome> {
    let mut commits = CommitPacer::default();
    let appends = input.map(move |mut rpc| {
        commits.pace(timer_now(), &mut rpc);
        let group = group.clone();
        // Tokio's budget could make one append yield, and a later one pass it.
        unconstrained(async move { append(&group, rpc).await })
    });
    appends.buffered(UNSYNCED_APPENDS_MAX)
}

/// Ends after the first reply that is no success, also if no further append arrives.
fn until_refusal(
    replies: impl Stream<Item = AppendOutcome> + Send + 'static,
) -> impl Stream<Item = AppendOutcome> {
    stream::unfold(Some(replies.boxed()), |replies| async {
        let mut replies = replies?;
        let reply = replies.next().await?;
        let is_success = matches!(reply, Ok(Ok(_)));
        Some((reply, is_success.then_some(replies)))
    })
}

/// Writes chunks to the disk until the announced number of bytes has arrived.
async fn write_chunks(
    incoming: IncomingSnapshot,
    bytes: u64,
    mut chunks: Streaming<v1::SnapshotChunk>,
) -> Result<SnapshotFile, Status> {
    let mut incoming = DropOffRuntime(Some(incoming));
    let mut received = 0;
    while let Some(chunk) = chunks.message().await? {
        received += chunk.data.len() as u64;
        if received > bytes {
            return Err(Status::invalid_argument(
                "the snapshot has more bytes than announced",
            ));
        }
        incoming = run_blocking(move || {
            let file = incoming.0.as_mut().expect("taken only at the end");
            file.write(&chunk.data)?;
            Ok(incoming)
        })
        .await?;
    }
    if received < bytes {
        return Err(Status::invalid_argument(
            "the snapshot has fewer bytes than announced",
        ));
    }
    let file = incoming.0.take().expect("taken only here");
    run_blocking(move || file.finish()).await
}

/// Drops a temporary file on a thread that may block, also when the call is cancelled.
struct DropOffRuntime<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> Drop for DropOffRuntime<T> {
    fn drop(&mut self) {
        if let (Some(file), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done.map_err(disk_status),
        Err(_panicked) => Err(Status::internal("writing the snapshot panicked")),
    }
}

fn malformed_status(error: MalformedMessage) -> Status {
    Status::invalid_argument(error.to_string())
}

fn disk_status(error: std::io::Error) -> Status {
    Status::unavailable(format!("disk: {error}"))
}

fn stopped_status(fatal: &openraft::errors::Fatal<TypeConfig>) -> Status {
    Status::unavailable(fatal.to_string())
}

fn raft_status(error: RaftError<TypeConfig>) -> Status {
    Status::unavailable(error.to_string())
}
