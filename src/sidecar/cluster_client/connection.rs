//! Step 4 of a claim's path: keeps one stream open to each cluster node.
//!
//! The next frame is built only when the last one has been written. So each frame has everything that has gathered in
//! between.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use parking_lot::MutexGuard;
use prost::Message;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::metadata::{AsciiMetadataValue, BinaryMetadataValue, MetadataMap};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Streaming};

use super::cluster_identity::ClusterIdentity;
use super::codec;
use super::configured_clusters::ConfiguredClusters;
use super::credential_updates;
use super::frame::{ConnectFailure, IncomingFrame, OutgoingFrame, StreamExpectation};
use super::links::{Link, Links, PING_TIMEOUT, Traffic};
use super::nodes::NodeDirectory;
use super::stream_error::{StreamError, describe_failure, find_credential_error};
use crate::ids::StreamRef;
use sidelock_config::releases::{self, Release};
use sidelock_config::token_file::TokenFile;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::backoff::{Backoff, full_jitter};
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_table::id::SessionKey;
use sidelock_tls::connector::Connector;
use sidelock_wire::convert::policy::PolicyChangeParts;
use sidelock_wire::v1::cluster_client::ClusterClient;
use sidelock_wire::{
    CLUSTER_ID_HEADER, FLEET_DIGEST_HEADER, FRAME_BYTES_MAX, NAME_PREFIX_HEADER,
    SESSION_KEY_HEADER, VERSION_HEADER, v1,
};

/// A node that takes longer to accept a stream counts as unreachable.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two HTTP/2 pings on an idle connection. They keep it open in proxies, some of which close it after 50 s, and
/// they find a dead node behind one. Links that the sidecar waits on are checked sooner: see [`super::links`].
const PING_INTERVAL: Duration = Duration::from_secs(45);
/// The longest pause between two attempts. The real pause is random, so that many sidecars do not reconnect at once.
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(20);
/// HTTP/2 window: large enough for many replies at once.
const WINDOW_BYTES: u32 = 8 << 20;
const LARGE_FRAME_BYTES: usize = 256 << 10;

/// Pause before a discovered node is called. It may be a configured one that is just being reached under another
/// address.
const DISCOVERED_NODE_DELAY: Duration = Duration::from_secs(1);

/// How long the first answer waits for those of the other configured nodes, unless it is enough by itself. That covers the three
/// round trips of a connection to another continent.
const CLUSTER_CHOICE_TIMEOUT: Duration = Duration::from_millis(500);

/// The interface of a stream to the sidecar that owns it.
pub trait StreamHost: Send + Sync + 'static {
    /// The time.
    fn now(&self) -> Instant;
    /// How to connect.
    fn connect_options(&self) -> &ConnectOptions;
    /// The nodes that are called.
    fn node_directory(&self) -> MutexGuard<'_, NodeDirectory>;
    /// The open connections.
    fn links(&self) -> &Links;
    /// Raft id and address of the leader that the nodes name.
    fn known_leader(&self) -> Option<(u64, Arc<str>)>;
    /// The key of the present session, or of the next one.
    fn session_key(&self) -> SessionKey;
    /// Whether silence on this stream matters.
    fn expectation_of(&self, stream: StreamRef) -> StreamExpectation;
    /// Connects to members of the cluster that are not called yet.
    fn connect_to_members(self: &Arc<Self>, members: &v1::Members);
    /// The cluster that the sidecar uses.
    fn cluster_identity(&self) -> &ClusterIdentity;
    /// Checks that a node belongs to the sidecar's cluster. If it belongs to a successor of it, the sidecar changes to that
    /// one.
    ///
    /// # Errors
    /// The node belongs to another cluster.
    fn check_cluster(&self, frame: &v1::CoreFrame) -> Result<(), StreamError>;
    /// The clusters that the configured nodes belong to.
    fn configured_clusters(&self) -> MutexGuard<'_, ConfiguredClusters>;
    /// Stops or resumes granting, by whether most configured nodes contradict the sidecar's cluster.
    fn review_cluster(&self);
    /// A name for a new stream to a node.
    fn new_stream(&self, node: usize) -> StreamRef;
    /// A stream is open.
    fn add_stream(&self, stream: StreamRef);
    /// A stream has ended.
    fn remove_stream(&self, stream: StreamRef);
    /// An attempt to keep a stream to a node has ended, with this failure if there was one.
    fn record_connect_failure(&self, node: usize, failure: Option<ConnectFailure>);
    /// A node has sent a frame.
    ///
    /// # Errors
    /// The frame has changes of policies that the sidecar does not have.
    fn receive_frame(&self, stream: StreamRef, frame: IncomingFrame) -> Result<(), StreamError>;
    /// The frame that a new stream starts with, before the node has sent anything.
    fn first_frame(&self, stream: StreamRef) -> Option<OutgoingFrame>;
    /// The next frame for this stream.
    fn take_frame(&self, stream: StreamRef) -> Option<OutgoingFrame>;
    /// Whether there is a frame for this stream. Cheaper than [`Self::take_frame`], and changes nothing.
    fn has_frame(&self, stream: StreamRef) -> bool;
    /// Wakes this task when there may be a frame for the node.
    fn register_waker(&self, node: usize, waker: &Waker);
}

/// How to connect to nodes.
#[derive(Debug, Clone)]
pub struct ConnectOptions {
    /// With or without TLS.
    pub connector: Connector,
    /// For the list of tunnels at a node.
    pub sidecar_name: Arc<str>,
    pub name_prefix: Arc<str>,
    /// File with a token for the cluster. Tokens are replaced, so it is read again for each stream, and while one is open.
    pub token_file: Option<TokenFile>,
}

/// Keeps a stream to a node open for as long as the node is needed.
pub async fn maintain_stream<H: StreamHost>(host: Arc<H>, node: usize, address: String) {
    let mut backoff = Backoff::new(RECONNECT_PAUSE_MIN, RECONNECT_PAUSE_MAX);
    let mut was_logged = false;
    let mut logged_error = None;
    let mut was_rollback_logged = false;
    let mut was_release_logged = false;
    let mut was_cluster_logged = false;
    let mut last_raft_id = None;
    while is_still_needed(&*host, node) {
        let mut raft_id = None;
        let started_at = host.now();
        let ended = run_direct_stream(&host, node, &address, &mut raft_id).await;
        let has_answered = raft_id.is_some();
        last_raft_id = raft_id.or(last_raft_id);
        was_cluster_logged &= !has_answered;
        if !ended.as_ref().is_err_and(StreamError::is_about_clusters) {
            host.configured_clusters().record_failure(node);
            host.links().notify_change();
        }
        // A node that ends each stream right after its first frame counts as unreachable.
        let has_worked = has_answered && host.now().since(started_at) > RECONNECT_PAUSE_MAX;
        let credential_error = match &ended {
            Err(error) => {
                find_credential_error(
                    &host.connect_options().connector,
                    &address,
                    error,
                    has_answered,
                )
                .await
            }
            Ok(()) => None,
        };
        let failure = ended.as_ref().err().map(|error| ConnectFailure {
            address: address.as_str().into(),
            raft_id: last_raft_id,
            why: credential_error
                .clone()
                .unwrap_or_else(|| describe_failure(&address, error, has_answered).into()),
            cause: error.cause(credential_error.is_some()),
        });
        host.record_connect_failure(node, failure);
        match ended {
            Ok(()) => tracing::debug!(address, "a cluster node has closed its stream"),
            Err(error) if error.status_code() == Some(Code::DataLoss) && !was_rollback_logged => {
                was_rollback_logged = true;
                tracing::error!(address, %error, "cluster refuses this sidecar, which has seen changes that it lacks");
            }
            Err(error @ StreamError::NodeTooOld) if !was_release_logged => {
                (was_release_logged, was_logged) = (true, true);
                tracing::error!(address, %error, "cluster node is too old");
            }
            Err(error)
                if error.is_about_clusters() && !was_cluster_logged && is_foreign(&*host, node) =>
            {
                (was_cluster_logged, was_logged) = (true, true);
                tracing::warn!(address, %error, "node of another cluster");
            }
            // Logged once for each outage and each reason.
            Err(error) if has_worked || !was_logged || credential_error != logged_error => {
                was_logged = true;
                logged_error.clone_from(&credential_error);
                let error = match credential_error {
                    Some(error) => error.to_string(),
                    None => describe_failure(&address, &error, has_answered),
                };
                tracing::info!(address, error, "cannot connect to a cluster node");
            }
            Err(error) => tracing::debug!(address, %error, "cannot connect to a cluster node"),
        }
        let mut spread = Duration::ZERO;
        if has_worked {
            backoff.reset();
        } else {
            backoff.advance();
            let is_other = |(id, at): (u64, Arc<str>)| Some(id) != last_raft_id && *at != *address;
            if host.known_leader().is_some_and(is_other) {
                spread = host.links().ping_delay().reconnect_spread();
            }
        }
        let jittered = full_jitter(backoff.pause().max(spread), rand::random_range);
        host.links().pause_before_connect(jittered).await;
    }
}

fn is_foreign<H: StreamHost>(host: &H, node: usize) -> bool {
    let own = host.cluster_identity().family();
    host.configured_clusters().is_foreign(node, &own)
}

/// The failure of a node that is not needed must not explain a later outage.
fn is_still_needed<H: StreamHost>(host: &H, node: usize) -> bool {
    let is_needed = host.node_directory().retain_if_needed(node);
    if !is_needed {
        host.record_connect_failure(node, None);
    }
    is_needed
}

/// As [`maintain_stream`], for a node that was not configured.
pub async fn maintain_discovered_stream<H: StreamHost>(host: Arc<H>, node: usize, address: String) {
    host.links()
        .pause_before_connect(DISCOVERED_NODE_DELAY)
        .await;
    if host.node_directory().retain_if_needed(node) {
        tracing::info!(
            address,
            "connecting to a cluster node that was not configured"
        );
        maintain_stream(host, node, address).await;
    }
}

/// The settings of a connection to `HOST:PORT`.
pub(super) fn endpoint(address: &str) -> Result<Endpoint, StreamError> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES))
}

async fn run_direct_stream<H: StreamHost>(
    host: &Arc<H>,
    node: usize,
    address: &str,
    raft_id: &mut Option<u64>,
) -> Result<(), StreamError> {
    let connector = &host.connect_options().connector;
    let endpoint = endpoint(address)?;
    let channel = endpoint.connect_with_connector(connector.clone()).await?;
    let ended = run_stream(host, node, channel, address, None, raft_id).await;
    if raft_id.is_none() {
        // Whatever listens there may not be the node.
        connector.avoid_last_address(address);
    }
    ended
}

/// Opens a stream and handles its frames until it ends. Sets `raft_id` when the node has sent a frame. `carrier` is the
/// address of the node that carries the channel, if it is a tunnel.
pub(super) async fn run_stream<H: StreamHost>(
    host: &Arc<H>,
    node: usize,
    channel: Channel,
    address: &str,
    carrier: Option<Arc<str>>,
    raft_id: &mut Option<u64>,
) -> Result<(), StreamError> {
    let stream = host.new_stream(node);
    let (peer_raft_id, traffic) = (Arc::<AtomicU64>::default(), Arc::<Traffic>::default());
    let outgoing = FrameSender {
        host: Arc::clone(host),
        stream,
        peer_raft_id: Arc::clone(&peer_raft_id),
        traffic: Arc::clone(&traffic),
    };
    // The connection stays open for as long as the request's frames do not end.
    let ended = CancellationToken::new();
    let _end_on_drop = ended.clone().drop_guard();
    let options = host.connect_options();
    let updates =
        credential_updates::frames(options.connector.credentials(), options.token_file.as_ref());
    let frames = stream::select(outgoing.into_frames(), updates);
    let mut request =
        authorized_request(&**host, frames.take_until(ended.cancelled_owned())).await?;
    if let Some(id) = expected_cluster(&**host, address) {
        request.metadata_mut().insert(CLUSTER_ID_HEADER, id);
    }
    let mut client = ClusterClient::new(channel.clone()).max_decoding_message_size(FRAME_BYTES_MAX);
    let accepted = timeout(ACCEPT_TIMEOUT, client.session(request)).await;
    let accepted = accepted.map_err(|_| StreamError::AcceptTimeout)??;
    check_release(accepted.metadata())?;
    let mut incoming = accepted.into_inner();
    let Some(first) = incoming.message().await? else {
        return Ok(());
    };
    check_remembered(&**host, node, &first)?;
    await_cluster_choice(&**host, node, &first).await?;
    let checked = host.check_cluster(&first);
    host.review_cluster();
    checked?;
    let is_misdirected = check_node(&**host, address, &first)?;
    *raft_id = Some(first.from);
    peer_raft_id.store(first.from, Ordering::Relaxed);
    let link = Arc::new(Link::new(
        channel,
        first.from,
        address.into(),
        carrier,
        traffic,
    ));
    let _open = OpenStream::new(&**host, stream, &link);
    let links = host.links();
    let has_twin = || (links.direct_to(link.raft_id).len() > 1).then_some(());
    let supervise = async {
        tokio::select! {
            () = links.detect_stalls(&link, || host.expectation_of(stream)) => Err(StreamError::AcceptTimeout),
            () = links.wait_for(has_twin), if is_misdirected => Err(StreamError::OtherNode),
        }
    };
    tokio::select! {
        biased;
        ended = receive_frames(host, stream, first, incoming, &link.traffic) => ended,
        ended = supervise => ended,
    }
}

/// The id that keeps an empty node at `address` from forming a cluster. `None` if the sidecar's cluster works without that
/// address, which may then be meant for the next cluster of a fleet.
fn expected_cluster<H: StreamHost>(host: &H, address: &str) -> Option<AsciiMetadataValue> {
    let members = host.node_directory().members();
    let is_expected =
        members.iter().any(|(_, at)| **at == *address) || host.known_leader().is_none();
    let id = host.cluster_identity().id_if_in_use()?;
    is_expected.then_some(AsciiMetadataValue::try_from(&*id).ok()?)
}

/// Nodes before 0.5.0 state no version.
fn check_release(headers: &MetadataMap) -> Result<(), StreamError> {
    let version = headers.get(VERSION_HEADER).and_then(|it| it.to_str().ok());
    match version.and_then(Release::parse) {
        Some(release) if release.is_supported() => Ok(()),
        Some(_) | None => Err(StreamError::NodeTooOld),
    }
}

/// Only a configured node may choose the cluster of a sidecar that has none yet.
fn check_remembered<H: StreamHost>(
    host: &H,
    node: usize,
    first: &v1::CoreFrame,
) -> Result<(), StreamError> {
    let has_cluster = !host.cluster_identity().id().is_empty();
    match host.node_directory().remembered_cluster_of(node) {
        Some(ours) if !has_cluster && ours != first.cluster_id => Err(StreamError::OtherCluster {
            ours: ours.into(),
            theirs: first.cluster_id.clone(),
        }),
        Some(_) | None => Ok(()),
    }
}

/// Returns once the sidecar has a cluster, or may take that of this node.
async fn await_cluster_choice<H: StreamHost>(
    host: &H,
    node: usize,
    first: &v1::CoreFrame,
) -> Result<(), StreamError> {
    let is_configured = host.configured_clusters().record_answer(node, first);
    let is_decided = |is_overdue| {
        let has_cluster = !host.cluster_identity().id().is_empty();
        has_cluster || host.configured_clusters().elects(first, is_overdue)
    };
    if !is_configured || !host.cluster_identity().id().is_empty() {
        return Ok(());
    }
    host.configured_clusters().forget_failures();
    if !is_decided(false) {
        host.links().connect_now();
        let decided = host.links().wait_for(|| is_decided(false).then_some(()));
        timeout(CLUSTER_CHOICE_TIMEOUT, decided).await.ok();
    }
    match is_decided(true) {
        true => Ok(()),
        false => Err(StreamError::NodesDisagree(
            host.configured_clusters().describe(),
        )),
    }
}

/// Checks that the name of a member has not led to another one. True if it has, but the stream is the only way to that node.
fn check_node<H: StreamHost>(
    host: &H,
    address: &str,
    first: &v1::CoreFrame,
) -> Result<bool, StreamError> {
    let members = || first.members.iter().flat_map(|members| &members.nodes);
    let is_misdirected = members().any(|it| it.address == address)
        && members().any(|it| it.id == first.from && it.address != address);
    if !is_misdirected {
        return Ok(false);
    }
    let connector = &host.connect_options().connector;
    learn_addresses(connector, first);
    match connector.avoid_last_address(address) || !host.links().direct_to(first.from).is_empty() {
        true => Err(StreamError::OtherNode),
        false => Ok(true),
    }
}

async fn receive_frames<H: StreamHost>(
    host: &Arc<H>,
    stream: StreamRef,
    mut frame: v1::CoreFrame,
    mut incoming: Streaming<v1::CoreFrame>,
    traffic: &Traffic,
) -> Result<(), StreamError> {
    let connector = &host.connect_options().connector;
    let mut snapshot_parts = codec::SessionSnapshotParts::default();
    let mut policy_parts = PolicyChangeParts::default();
    loop {
        // The first frame of a stream always names the leader.
        let is_busy = frame.overloaded || frame.leader.is_some() && traffic.received_count() > 0;
        host.links()
            .ping_delay()
            .record_frame(BootClock.now(), frame.sidecar_count, is_busy);
        traffic.record_received();
        learn_addresses(connector, &frame);
        if let Some(members) = &frame.members {
            host.connect_to_members(members);
        }
        if let Some(credentials) = connector.credentials()
            && !frame.trust_bundle.is_empty()
        {
            credentials.learn_authorities(&frame.trust_bundle)?;
        }
        frame.attached = frame
            .attached
            .and_then(|part| snapshot_parts.add_part(part));
        frame.policy_changes = frame
            .policy_changes
            .and_then(|part| policy_parts.add_part(part));
        let named_leader = frame.leader.as_ref().map(|leader| leader.id);
        let is_large = frame.encoded_len() > LARGE_FRAME_BYTES;
        let fleet_digest = frame.fleet_digest;
        host.receive_frame(stream, codec::decode(frame)?)?;
        if fleet_digest != 0 {
            host.cluster_identity().set_fleet_digest(fleet_digest);
        }
        if is_large {
            // Its requests write their responses, and so free it, before the next frame is decoded.
            tokio::task::yield_now().await;
        }
        if let Some(leader) = named_leader {
            // The connection to a new leader may have died while it was a follower.
            host.links()
                .direct_to(leader)
                .iter()
                .for_each(|link| link.suspect());
            host.links().notify_change();
        }
        let Some(next) = incoming.message().await? else {
            return Ok(());
        };
        host.check_cluster(&next)?;
        frame = next;
    }
}

fn learn_addresses(connector: &Connector, frame: &v1::CoreFrame) {
    if mutants::is_active(Mutant::LearnedAddressIgnored) {
        return;
    }
    for (address, socket_address) in &frame.socket_addresses {
        if let Ok(socket_address) = socket_address.parse() {
            connector.learn_address(address, socket_address);
        }
    }
}

/// A request with the sidecar's version and name prefix, and its token if it has one. With TLS, it also names the session: a node lets a
/// sidecar continue that one even without a rule, or with an expired token.
pub(super) async fn authorized_request<T>(
    host: &impl StreamHost,
    body: T,
) -> Result<Request<T>, StreamError> {
    let (options, mut request) = (host.connect_options(), Request::new(body));
    let version = AsciiMetadataValue::from_static(releases::CURRENT);
    request.metadata_mut().insert(VERSION_HEADER, version);
    let prefix = BinaryMetadataValue::from_bytes(options.name_prefix.as_bytes());
    request
        .metadata_mut()
        .insert_bin(NAME_PREFIX_HEADER, prefix);
    if let Some(digest) = host.cluster_identity().fleet_digest() {
        let digest = hexadecimal_header(digest);
        request.metadata_mut().insert(FLEET_DIGEST_HEADER, digest);
    }
    if options.connector.credentials().is_some() {
        let mut key = hexadecimal_header(host.session_key().0);
        key.set_sensitive(true);
        request.metadata_mut().insert(SESSION_KEY_HEADER, key);
    }
    if let Some(file) = &options.token_file {
        let token = read_bearer_token(file).await?;
        request.metadata_mut().insert("authorization", token);
    }
    Ok(request)
}

fn hexadecimal_header(number: impl std::fmt::LowerHex) -> AsciiMetadataValue {
    AsciiMetadataValue::try_from(format!("{number:x}")).expect("digits are valid in a header")
}

/// The value of the `authorization` header. It must not appear in logs.
async fn read_bearer_token(file: &TokenFile) -> Result<AsciiMetadataValue, StreamError> {
    let unreadable = |why: &dyn std::fmt::Display| StreamError::TokenFile {
        path: file.path().to_owned(),
        why: why.to_string(),
    };
    let token = file.read().await;
    let token = token.map_err(|error| unreadable(&error))?;
    let value = AsciiMetadataValue::try_from(format!("Bearer {token}"));
    let mut value = value.map_err(|_| unreadable(&"the file does not contain a valid token"))?;
    value.set_sensitive(true);
    Ok(value)
}

/// An open stream. Dropping it notifies the sidecar, whatever the reason for the end.
struct OpenStream<'a, H: StreamHost> {
    host: &'a H,
    stream: StreamRef,
}

impl<'a, H: StreamHost> OpenStream<'a, H> {
    fn new(host: &'a H, stream: StreamRef, link: &Arc<Link>) -> Self {
        tracing::debug!(node = stream.node, "stream to a cluster node is open");
        host.add_stream(stream);
        host.node_directory()
            .set_connected(stream.node, link.raft_id);
        host.links().insert(stream.node, Arc::clone(link));
        Self { host, stream }
    }
}

impl<H: StreamHost> Drop for OpenStream<'_, H> {
    fn drop(&mut self) {
        tracing::debug!(
            node = self.stream.node,
            "stream to a cluster node has ended"
        );
        self.host
            .node_directory()
            .set_disconnected(self.stream.node);
        self.host.remove_stream(self.stream);
        self.host.links().remove(self.stream.node);
    }
}

/// Builds the next frame when the transport has written the last one.
struct FrameSender<H> {
    host: Arc<H>,
    stream: StreamRef,
    /// Raft id of the node, once it has sent it.
    peer_raft_id: Arc<AtomicU64>,
    traffic: Arc<Traffic>,
}

impl<H: StreamHost> FrameSender<H> {
    /// An endless stream of frames.
    fn into_frames(self) -> impl Stream<Item = v1::SidecarFrame> + Send + 'static {
        let first = self.host.first_frame(self.stream);
        let first = first.map(|frame| self.encode(&frame));
        let others = stream::unfold(self, |outgoing| async {
            let frame = outgoing.next_frame().await;
            Some((frame, outgoing))
        });
        stream::iter(first).chain(others)
    }

    async fn next_frame(&self) -> v1::SidecarFrame {
        loop {
            poll_fn(|context| self.poll_has_frame(context)).await;
            // Requests that other connections have already read go into the same frame. That costs no time and saves
            // frames.
            tokio::task::yield_now().await;
            if let Some(frame) = self.host.take_frame(self.stream) {
                self.traffic.record_sent();
                return self.encode(&frame);
            }
        }
    }

    fn encode(&self, frame: &OutgoingFrame) -> v1::SidecarFrame {
        let frame = codec::encode(frame, self.peer_raft_id.load(Ordering::Relaxed));
        self.host.cluster_identity().address(frame)
    }

    fn poll_has_frame(&self, context: &mut Context<'_>) -> Poll<()> {
        // Register first. Otherwise a change between the check and the registration would wake nobody.
        self.host.register_waker(self.stream.node, context.waker());
        if self.host.has_frame(self.stream) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }
}
