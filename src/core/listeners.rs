//! The listeners of a node: gRPC for sidecars and other nodes, HTTP for operators, probes and scrapers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

use super::admin::authorization::PUBLIC_PATHS;
use super::admin::problem::connections_exhausted;
use super::auth::access::AccessControl;
use super::membership::local_node::LocalNode;
use super::membership::service::membership_server;
use super::node_config::{Config, StartError};
use super::raft::group::CurrentGroup;
use super::raft::service::raft_server;
use super::runtimes::Runtimes;
use super::storage::data_dir::Storage;
use super::tunnels::service::{TunnelContext, tunnel_server};
use crate::replica::age_exchange::timers_server;
use crate::replica::replicated_table::CurrentTable;
use crate::streams::service::session_server;
use crate::streams::stream_permits::StreamPermits;
use sidelock_http::server::{Server, ServerLimits, ServerTls};
use sidelock_platform::connection_limit::ConnectionLimit;
use sidelock_platform::delay_gauge::DelayGauge;
use sidelock_platform::file_descriptors;
use sidelock_platform::listener;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_platform::memory_limit;
use sidelock_telemetry::metrics::core_metrics::{CoreMetrics, CountedEvent};
use sidelock_tls::connection::Connection;
use sidelock_tls::connector::Connector;
use sidelock_tls::dispatcher::{ConnectionDispatcher, Destination};
use sidelock_tls::listener::{ClientAuth, HANDSHAKE_TIMEOUT, ListenerTls};

/// The idle connection of another node is probed after this time.
const NODE_PING_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a sidecar. Its locks do not wait for that: they end with its session.
const SIDECAR_PING_INTERVAL: Duration = Duration::from_secs(90);
/// A connection is closed if a probe gets no answer within this time.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Unacknowledged bytes on one stream, after which its sender waits.
const WINDOW_BYTES: u32 = 4 << 20;
/// Concurrent calls on one connection. A sidecar needs one, another node a few.
const STREAMS_MAX: u32 = 1_024;
/// Bytes of the header of a gRPC call.
const HEADER_BYTES_MAX: u32 = 16 << 10;
/// Connections of sidecars and nodes that fit any memory limit. Each sidecar has one to each node.
const GRPC_CONNECTIONS_BASE: usize = 32_768;
/// An idle connection with TLS. Most of that is the fixed buffers of HTTP/2 and TLS.
const CONNECTION_BYTES: u64 = 44 << 10;
/// Connections of operators, probes and scrapers.
const HTTP_CONNECTIONS_MAX: usize = 1_024;

pub(super) const HTTP_LIMITS: ServerLimits = ServerLimits {
    // hyper's default. Proxies in front of the web page can add large cookies.
    head_bytes_max: 408 << 10,
    head_timeout: Duration::from_secs(10),
    idle_timeout: Duration::from_secs(10),
    // A backup can go to a slow pipe.
    stall_timeout: None,
    check_interval: Duration::from_secs(1),
    keepalive: false,
    shutdown_grace: Duration::from_secs(2),
    is_renewal: |_| false,
    fits_reserve: |_, uri| PUBLIC_PATHS.contains(&uri.path()),
    connections_exhausted,
};

/// The state behind the gRPC services.
pub(super) struct GrpcServices {
    pub(super) group: CurrentGroup,
    pub(super) table: CurrentTable,
    pub(super) storage: Storage,
    pub(super) local_node: LocalNode,
    pub(super) metrics: Arc<CoreMetrics>,
    /// Shares its addresses with the connections between nodes, but has no mark of a node.
    pub(super) connector: Connector,
    /// Concurrent streams and tunnels of sidecars.
    pub(super) sessions_max: usize,
}

type IncomingConnections = BoxStream<'static, io::Result<Connection>>;

pub(super) struct GrpcListener {
    socket: TcpListener,
    slots: ConnectionLimit,
    dispatcher: ConnectionDispatcher,
    for_raft: IncomingConnections,
    for_edge: IncomingConnections,
}

pub(super) struct HttpListener {
    socket: TcpListener,
    tls: Option<ServerTls>,
    sockets_max: usize,
}

/// The open listeners with their addresses.
pub(super) struct NodeListeners {
    pub(super) grpc: GrpcListener,
    pub(super) http: HttpListener,
    pub(super) grpc_address: SocketAddr,
    pub(super) http_address: SocketAddr,
}

impl NodeListeners {
    pub(super) async fn open(
        config: &Config,
        limits: ListenerLimits,
        runtimes: &Runtimes,
        edge_delay: &DelayGauge,
    ) -> Result<Self, StartError> {
        // A socket belongs to the runtime that opens it.
        let bound = runtimes.accept.spawn(bind(config.grpc_listen)).await;
        let (grpc, grpc_address) = bound.expect("binding a port does not panic")?;
        let (http, http_address) = bind(config.http_listen).await?;
        let listen_error = |address| move |source| StartError::Listen { address, source };
        let access = &config.access_control;
        Ok(Self {
            grpc: limits
                .grpc_listener(grpc, access, runtimes, edge_delay)
                .map_err(listen_error(config.grpc_listen))?,
            http: limits
                .http_listener(http, access)
                .map_err(listen_error(config.http_listen))?,
            grpc_address,
            http_address,
        })
    }
}

/// Returns the listener, and its address with the real port.
async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let listener = listener::bind(address).await;
    let bound = listener.and_then(|listener| {
        let address = listener.local_addr()?;
        Ok((listener, address))
    });
    bound.map_err(|source| StartError::Listen { address, source })
}

/// How many connections each listener accepts at a time.
#[derive(Debug, Clone, Copy)]
pub(super) struct ListenerLimits {
    grpc: usize,
    http: usize,
}

impl ListenerLimits {
    /// Divides the file descriptors that the storage does not need. A single node, as in `sidelock dev`, shares its process
    /// with a sidecar.
    pub(super) fn new(single_node: bool) -> Self {
        let all = file_descriptors::client_sockets_max(file_descriptors::RESERVED_FOR_STORAGE);
        let all = if single_node { all / 4 } else { all };
        Self::within(all, memory_limit::of_this_process())
    }

    /// Sidecars get three quarters of the connections, so they leave a quarter of the memory to the table's quota.
    fn within(sockets: usize, memory_bytes: Option<u64>) -> Self {
        let http = HTTP_CONNECTIONS_MAX.min(sockets / 4);
        let fitting = memory_bytes.and_then(|it| usize::try_from(it / CONNECTION_BYTES).ok());
        let fitting = fitting.map_or(usize::MAX, |it| it.max(GRPC_CONNECTIONS_BASE));
        Self {
            grpc: fitting.min(sockets - http),
            http,
        }
    }

    /// One team gets three quarters of the gRPC connections, and all teams six sevenths. The rest is for other nodes, because
    /// a quorum needs them.
    pub(super) fn sessions_max(self) -> usize {
        self.grpc / 4 * 3
    }

    fn grpc_listener(
        self,
        listener: TcpListener,
        access: &AccessControl,
        runtimes: &Runtimes,
        edge_delay: &DelayGauge,
    ) -> io::Result<GrpcListener> {
        let tls = listener_tls(access, access.client_auth(), "h2");
        let (raft, for_raft) = Destination::new(runtimes.raft.clone());
        let (edge, for_edge) = Destination::new(runtimes.edge.clone());
        Ok(GrpcListener {
            socket: listener,
            slots: ConnectionLimit::new(self.grpc, 0),
            dispatcher: ConnectionDispatcher::new(tls, raft, edge, edge_delay.clone())?,
            // Only these connections end with the other node's process. One without the mark may come from a proxy.
            for_raft: for_raft.map_ok(Connection::with_close_guard).boxed(),
            for_edge: for_edge.boxed(),
        })
    }

    /// Clients need no certificate here, because probes and scrapers have none.
    fn http_listener(
        self,
        listener: TcpListener,
        access: &AccessControl,
    ) -> io::Result<HttpListener> {
        let tls = listener_tls(access, ClientAuth::Optional, "http/1.1");
        let config = tls.map(ListenerTls::into_config_source).transpose()?;
        Ok(HttpListener {
            socket: listener,
            tls: config.map(|config| ServerTls {
                config,
                handshake_timeout: HANDSHAKE_TIMEOUT,
            }),
            sockets_max: self.http,
        })
    }
}

fn listener_tls(
    access: &AccessControl,
    client_auth: ClientAuth,
    protocol: &'static str,
) -> Option<ListenerTls> {
    Some(ListenerTls {
        credentials: access.credentials.clone()?,
        client_auth,
        protocol,
    })
}

impl GrpcListener {
    /// Spawns the tasks that serve gRPC until `shutdown` is cancelled.
    pub(super) fn serve(
        self,
        runtimes: &Runtimes,
        shutdown: &CancellationToken,
        services: GrpcServices,
        access: AccessControl,
    ) -> Vec<JoinHandle<()>> {
        let metrics = Arc::clone(&services.metrics);
        let count = move |_: &_| metrics.count_event(CountedEvent::RaftConnection);
        let for_raft = self.for_raft.inspect(count).boxed();
        let routes = node_routes(&services, &access);
        let raft = serve_grpc(for_raft, routes, NODE_PING_INTERVAL, shutdown.clone());
        let edge = serve_grpc(
            self.for_edge,
            all_routes(services, access, shutdown.clone()),
            SIDECAR_PING_INTERVAL,
            shutdown.clone(),
        );
        let accept = self
            .dispatcher
            .run(self.socket, self.slots, shutdown.clone());
        vec![
            runtimes.accept.spawn(accept),
            runtimes.edge.spawn(edge),
            runtimes.raft.spawn(raft),
        ]
    }
}

/// The services for other nodes. Raft's thread serves no others.
fn node_routes(services: &GrpcServices, access: &AccessControl) -> Routes {
    let former_members = services.local_node.former_members().clone();
    let raft = raft_server(
        services.group.clone(),
        services.storage.clone(),
        former_members,
    );
    let membership = membership_server(services.local_node.clone());
    let timers = timers_server(services.group.clone(), services.table.clone());
    Routes::new(InterceptedService::new(raft, access.nodes_only()))
        .add_service(InterceptedService::new(timers, access.nodes_only()))
        .add_service(InterceptedService::new(membership, access.nodes_only()))
}

/// The edge serves nodes too: those of earlier releases, and those behind a proxy, arrive without the mark of a node.
fn all_routes(
    services: GrpcServices,
    access: AccessControl,
    shutdown: CancellationToken,
) -> Routes {
    let routes = node_routes(&services, &access);
    let region = &services.local_node.config().region;
    let settings = services.local_node.settings().clone();
    let session_permits = StreamPermits::new(services.sessions_max);
    let known_addresses = services.connector.known_addresses();
    let tunnels = tunnel_server(TunnelContext {
        group: services.group,
        peer_addresses: services.local_node.peer_addresses().clone(),
        access_control: access.clone(),
        connector: services.connector,
        registry: services.local_node.tunnels().clone(),
        session_permits: Arc::clone(&session_permits),
        shutdown,
        timings: services.local_node.config().timings,
    });
    let sessions = session_server(
        services.table,
        region,
        access,
        settings,
        session_permits,
        known_addresses,
        services.local_node.former_clusters().clone(),
    );
    routes.add_service(sessions).add_service(tunnels)
}

async fn serve_grpc(
    incoming: IncomingConnections,
    routes: Routes,
    ping_interval: Duration,
    shutdown: CancellationToken,
) {
    let served = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(ping_interval))
        .http2_keepalive_timeout(Some(PING_TIMEOUT))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_concurrent_streams(Some(STREAMS_MAX))
        .http2_max_header_list_size(Some(HEADER_BYTES_MAX))
        .add_routes(routes)
        .serve_with_incoming_shutdown(incoming, shutdown.cancelled_owned())
        .await;
    if let Err(error) = served {
        tracing::error!(%error, "gRPC server failed");
    }
}

/// Serves HTTP until `shutdown` is cancelled. Open requests then have a moment to finish.
pub(super) async fn serve_http(
    listener: HttpListener,
    shutdown: CancellationToken,
    router: Router,
) {
    let server = Server {
        router,
        limits: &HTTP_LIMITS,
        sockets_max: listener.sockets_max,
        memory: MemoryBudget::default(),
        tls: listener.tls,
        closing: shutdown,
    };
    server.serve(vec![listener.socket]).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_sidecars_follows_the_memory_limit_and_the_open_files() {
        let sidecars = |sockets, gibibytes: Option<u64>| {
            ListenerLimits::within(sockets, gibibytes.map(|it| it << 30)).sessions_max()
        };
        assert_eq!(sidecars(1 << 20, Some(1)), 24_576);
        assert_eq!(sidecars(1 << 20, Some(2)), 35_745);
        assert_eq!(sidecars(1 << 20, Some(3)), 53_619);
        assert_eq!(sidecars(65_536, None), 48_384);
    }
}
