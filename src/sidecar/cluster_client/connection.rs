//! Step 4 of a claim's path: keeps one stream open to each cluster node.
//!
//! The next frame is built only when the last one has been written. So each frame has everything that has gathered in
//! between.

use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::stream::{self, Stream, StreamExt};
use rand::Rng;
use tokio::time::timeout;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Endpoint;
use tonic::{Code, Request};

use super::codec;
use super::frame::{ConnectFailure, IncomingFrame, OutgoingFrame};
use super::nodes::NodeDirectory;
use crate::ids::StreamRef;
use sidelock_config::text_file;
use sidelock_platform::clock::Instant;
use sidelock_tls::connector::{ALERT_TEXT, CONNECT_TIMEOUT, Connector};
use sidelock_wire::v1::cluster_client::ClusterClient;
use sidelock_wire::{FRAME_BYTES_MAX, v1};

/// A node that takes longer to accept a stream counts as unreachable.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Time between two HTTP/2 pings on an idle connection. Each sidecar pings each node, and this is most of what idle
/// sidecars cost: 20,000 pings a second for 10,000 sidecars.
pub const PING_INTERVAL: Duration = Duration::from_millis(1_500);
/// A connection ends if the node does not answer a ping within this time. With a second, all sidecars would leave a
/// saturated node and load it further with their handshakes. With more, a session of 10 s would not outlast a dead connection.
const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest pause between two attempts. The real pause is random, so that many sidecars do not reconnect at once.
const RECONNECT_PAUSE_MAX: Duration = Duration::from_secs(1);
const RECONNECT_PAUSE_MIN: Duration = Duration::from_millis(20);
/// HTTP/2 window: large enough for many replies at once.
const WINDOW_BYTES: u32 = 8 << 20;

/// Pause before a discovered node is called. It may be a configured one that is just being reached under another
/// address.
const DISCOVERED_NODE_DELAY: Duration = Duration::from_secs(1);

/// The interface of a stream to the sidecar that owns it.
pub trait StreamHost: Send + Sync + 'static {
    /// The time.
    fn now(&self) -> Instant;
    /// How to connect.
    fn connect_options(&self) -> &ConnectOptions;
    /// The nodes that are called.
    fn node_directory(&self) -> MutexGuard<'_, NodeDirectory>;
    /// Connects to members of the cluster that are not called yet.
    fn connect_to_members(self: &Arc<Self>, members: &v1::Members);
    /// The cluster's id; empty until a node has sent it.
    fn cluster_id(&self) -> Arc<str>;
    /// Checks that a node belongs to the sidecar's cluster. If it belongs to a successor of it, the sidecar changes to that
    /// one.
    ///
    /// # Errors
    /// The node belongs to another cluster.
    fn check_cluster(&self, frame: &v1::CoreFrame) -> Result<(), StreamError>;
    /// A name for a new stream to a node.
    fn new_stream(&self, node: usize) -> StreamRef;
    /// A stream is open.
    fn add_stream(&self, stream: StreamRef);
    /// A stream has ended.
    fn remove_stream(&self, stream: StreamRef);
    /// An attempt to keep a stream to a node has ended, with this failure if there was one.
    fn record_connect_failure(&self, node: usize, failure: Option<ConnectFailure>);
    /// A node has sent a frame.
    fn receive_frame(&self, stream: StreamRef, frame: IncomingFrame);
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
    /// File with a token for the cluster. It is read again for each stream, because tokens are replaced.
    pub token_file: Option<PathBuf>,
}

/// Keeps a stream to a node open for as long as the node is needed.
pub async fn maintain_stream<H: StreamHost>(host: Arc<H>, node: usize, address: String) {
    let mut pause = RECONNECT_PAUSE_MIN;
    let mut was_logged = false;
    let mut logged_error = None;
    while host.node_directory().retain_if_needed(node) {
        let mut has_answered = false;
        let started_at = host.now();
        let ended = run_stream(&host, node, &address, &mut has_answered).await;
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
            raft_id: None,
            why: credential_error
                .clone()
                .unwrap_or_else(|| error_with_causes(error).into()),
            is_about_credentials: credential_error.is_some(),
        });
        host.record_connect_failure(node, failure);
        match ended {
            Ok(()) => tracing::debug!(address, "a cluster node has closed its stream"),
            // Logged once for each outage and each reason.
            Err(error) if has_worked || !was_logged || credential_error != logged_error => {
                was_logged = true;
                logged_error.clone_from(&credential_error);
                let error = match credential_error {
                    Some(error) => error.to_string(),
                    None => error_with_causes(&error),
                };
                tracing::info!(address, error, "cannot connect to a cluster node");
            }
            Err(error) => tracing::debug!(address, %error, "cannot connect to a cluster node"),
        }
        pause = if has_worked {
            RECONNECT_PAUSE_MIN
        } else {
            (pause * 2).min(RECONNECT_PAUSE_MAX)
        };
        let jittered = pause.mul_f64(rand::rng().random_range(0.0..1.0));
        tokio::time::sleep(jittered).await;
    }
}

/// As [`maintain_stream`], for a node that was not configured.
pub async fn maintain_discovered_stream<H: StreamHost>(host: Arc<H>, node: usize, address: String) {
    tokio::time::sleep(DISCOVERED_NODE_DELAY).await;
    if host.node_directory().retain_if_needed(node) {
        tracing::info!(
            address,
            "connecting to a cluster node that was not configured"
        );
        maintain_stream(host, node, address).await;
    }
}

/// Opens a stream and handles its frames until it ends. Sets `has_answered` when the node has sent a frame.
async fn run_stream<H: StreamHost>(
    host: &Arc<H>,
    node: usize,
    address: &str,
    has_answered: &mut bool,
) -> Result<(), StreamError> {
    let options = host.connect_options();
    let channel = Endpoint::from_shared(format!("http://{address}"))?
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .connect_with_connector(options.connector.clone())
        .await?;
    let mut client = ClusterClient::new(channel).max_decoding_message_size(FRAME_BYTES_MAX);
    let stream = host.new_stream(node);
    let peer_raft_id = Arc::new(AtomicU64::new(0));
    let outgoing = FrameSender {
        host: Arc::clone(host),
        stream,
        peer_raft_id: Arc::clone(&peer_raft_id),
    };
    let mut request = Request::new(outgoing.into_frames());
    if let Some(path) = &options.token_file {
        let token = read_bearer_token(path).await?;
        request.metadata_mut().insert("authorization", token);
    }
    let accepted = timeout(ACCEPT_TIMEOUT, client.session(request)).await;
    let mut incoming = accepted
        .map_err(|_| StreamError::AcceptTimeout)??
        .into_inner();
    let mut open = None;
    let mut snapshot_parts = codec::SessionSnapshotParts::default();
    while let Some(mut frame) = incoming.message().await? {
        host.check_cluster(&frame)?;
        open.get_or_insert_with(|| OpenStream::new(host.as_ref(), stream));
        if peer_raft_id.swap(frame.from, Ordering::Relaxed) != frame.from {
            host.node_directory().set_connected(node, frame.from);
        }
        if let Some(members) = &frame.members {
            host.connect_to_members(members);
        }
        if let Some(credentials) = options.connector.credentials()
            && !frame.trust_bundle.is_empty()
        {
            credentials.learn_authorities(&frame.trust_bundle)?;
        }
        frame.attached = frame
            .attached
            .and_then(|part| snapshot_parts.add_part(part));
        host.receive_frame(stream, codec::decode(frame)?);
        *has_answered = true;
    }
    Ok(())
}

/// An error with its causes. For example, only a cause reports that a certificate is not trusted.
fn error_with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let more = inner.to_string();
        if !text.ends_with(&more) {
            text = format!("{text}: {more}");
        }
        cause = inner.source();
    }
    text
}

/// The value of the `authorization` header. It must not appear in logs.
async fn read_bearer_token(path: &Path) -> Result<AsciiMetadataValue, StreamError> {
    let unreadable = |why: &dyn std::fmt::Display| StreamError::TokenFile {
        path: path.to_owned(),
        why: why.to_string(),
    };
    let token = text_file::read_token(path).await;
    let token = token.map_err(|error| unreadable(&error))?;
    let value = AsciiMetadataValue::try_from(format!("Bearer {token}"));
    let mut value = value.map_err(|_| unreadable(&"the file does not contain a valid token"))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Why a stream has ended, or could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// There is no connection.
    #[error("transport: {0}")]
    Transport(#[from] tonic::transport::Error),
    /// The node has ended the stream.
    #[error("the node has ended the stream: {0}")]
    Status(#[from] tonic::Status),
    /// The node did not accept the stream in time.
    #[error("the node does not answer")]
    AcceptTimeout,
    /// The node belongs neither to the cluster of this sidecar nor to a successor of it.
    #[error(
        "the node belongs to cluster {theirs:?}, but this sidecar uses cluster {ours:?}: check --core, and after a restore, the clock and --token-floor of the nodes"
    )]
    OtherCluster {
        /// The cluster of this sidecar.
        ours: Arc<str>,
        /// The cluster of this node.
        theirs: String,
    },
    /// The token cannot be read.
    #[error("{}: {why}", path.display())]
    TokenFile {
        /// The file.
        path: PathBuf,
        /// The problem.
        why: String,
    },
    /// The node has sent an invalid list of certificate authorities.
    #[error(transparent)]
    TrustBundle(#[from] sidelock_tls::TlsError),
    /// The node has sent a malformed frame.
    #[error(transparent)]
    Malformed(#[from] sidelock_wire::convert::ConvertError),
}

/// If credentials are the reason why there is no stream: who has refused whose, and what to do.
async fn find_credential_error(
    connector: &Connector,
    address: &str,
    error: &StreamError,
    has_answered: bool,
) -> Option<Arc<str>> {
    let mut why = error_with_causes(error);
    if let StreamError::TokenFile { .. } = error {
        return Some(
            format!("the token for the cluster cannot be read ({why}): check --token-file").into(),
        );
    }
    let mut is_refused = false;
    if let StreamError::Status(status) = error {
        is_refused = matches!(
            status.code(),
            Code::Unauthenticated | Code::PermissionDenied
        );
        if is_refused {
            why = status.message().to_owned();
        } else if !has_answered
            && let Ok(Some(alert)) =
                timeout(CONNECT_TIMEOUT, connector.fetch_tls_alert(address)).await
        {
            why = alert;
        }
    }
    let what = if is_refused || why.contains(ALERT_TEXT) {
        "the cluster refuses this sidecar's certificate or token"
    } else if why.contains("invalid peer certificate") {
        "this sidecar does not trust the cluster's certificate"
    } else if why.contains("received corrupt message") {
        "this sidecar uses TLS, but the cluster does not"
    } else {
        return None;
    };
    Some(
        format!("{what} ({why}): check --tls-cert, --tls-key and --tls-ca, or --token-file").into(),
    )
}

/// An open stream. Dropping it notifies the sidecar, whatever the reason for the end.
struct OpenStream<'a, H: StreamHost> {
    host: &'a H,
    stream: StreamRef,
}

impl<'a, H: StreamHost> OpenStream<'a, H> {
    fn new(host: &'a H, stream: StreamRef) -> Self {
        tracing::debug!(node = stream.node, "stream to a cluster node is open");
        host.add_stream(stream);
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
    }
}

/// Builds the next frame when the transport has written the last one.
struct FrameSender<H> {
    host: Arc<H>,
    stream: StreamRef,
    /// Raft id of the node, once it has sent it.
    peer_raft_id: Arc<AtomicU64>,
}

impl<H: StreamHost> FrameSender<H> {
    /// An endless stream of frames.
    fn into_frames(self) -> impl Stream<Item = v1::SidecarFrame> + Send + 'static {
        let first = self.host.first_frame(self.stream);
        let first = first.map(|frame| codec::encode(&frame, &self.host.cluster_id(), 0));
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
                let to = self.peer_raft_id.load(Ordering::Relaxed);
                return codec::encode(&frame, &self.host.cluster_id(), to);
            }
        }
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
