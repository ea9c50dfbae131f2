//! Starts a core node: opens its disk, listens, and spawns its tasks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::admin::context::AdminContext;
use super::admin::metrics::MetricsCollector;
use super::admin::router;
use super::auth::stored_keys;
use super::backup::first_state::FirstState;
use super::backup::restore::RestoreSource;
use super::lifecycle::{self, NodeLifecycle};
use super::listeners::{self, GrpcServices, ListenerLimits, NodeListeners};
use super::membership::change::MembershipError;
use super::membership::key_exchange;
use super::membership::local_node::LocalNode;
use super::membership::peer_client::PeerClient;
pub use super::node_config::{Config, StartError};
use super::node_config::{check_peers, check_plaintext, local_node_config};
use super::raft::group::RaftGroup;
use super::raft::peer_channels::PeerChannels;
use super::runtimes::{self, NodeThreads};
use super::settings::known::KnownSettings;
use super::settings::setting::OwnSettings;
use super::storage::data_dir::Storage;
use super::timings::STORE_TIMEOUT;
use sidelock_config::limits;
use sidelock_platform::clock::SharedClock;
use sidelock_platform::delay_gauge::DelayGauge;
use sidelock_telemetry::logging::audit;
use sidelock_telemetry::metrics::core_metrics::CoreMetrics;
use sidelock_telemetry::metrics::metrics_push;
use sidelock_tls::connector::Connector;

/// Time for each task to end when the node stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for another node to take over when a leader stops.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the clocks are compared.
const CLOCK_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

/// A running node. [`CoreNode::shutdown`] stops it in order; dropping it aborts its tasks and ends its threads.
pub struct CoreNode {
    grpc_address: SocketAddr,
    http_address: SocketAddr,
    local_node: LocalNode,
    stop_reason: watch::Receiver<Option<Arc<str>>>,
    disk_failure: watch::Receiver<Option<Arc<str>>>,
    shutdown_token: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
    _threads: NodeThreads,
}

impl CoreNode {
    /// Opens the data directory and listens. On return, the node answers operators; it serves sidecars when it belongs to a
    /// cluster with a leader. Raft gets threads of its own, with the priority of the calling thread.
    ///
    /// # Errors
    /// See [`StartError`].
    // Boxed: the body of an `async fn` would be compiled with each caller, and without optimisation.
    #[inline(never)]
    pub fn start(
        config: Config,
        clock: SharedClock,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open(config, clock))
    }

    async fn open(config: Config, clock: SharedClock) -> Result<Self, StartError> {
        check_plaintext(&config)?;
        check_peers(&config)?;
        let threads = NodeThreads::start().map_err(StartError::Thread)?;
        let runtimes = threads.runtimes();
        let edge_delay = DelayGauge::new(clock.clone());
        let storage = open_storage(&config, &runtimes.apply).await?;
        let metrics = Arc::new(CoreMetrics::default());
        storage.set_metrics(Arc::clone(&metrics));
        audit::start_export(&metrics);
        let limits = ListenerLimits::new(config.single_node);
        let listeners = NodeListeners::open(&config, limits, &runtimes, &edge_delay).await?;
        let (grpc_address, http_address) = (listeners.grpc_address, listeners.http_address);
        let first_state = open_backup(&config, &storage).await?;
        let addresses = (grpc_address, http_address);
        let node_config = local_node_config(&config, &storage, addresses, first_state)?;

        let access_control = config.access_control.clone();
        if let Some(keys) = access_control.issuer_keys() {
            stored_keys::restore(keys, storage.dir()).await;
        }
        let connector = Connector::new(access_control.credentials.clone())
            .with_connect_timeout(config.timings.call_timeout());
        let peer_channels =
            PeerChannels::new(connector.clone(), runtimes.raft.clone(), config.timings);
        let (group_sender, group) = watch::channel(None);
        let (table_sender, table) = watch::channel(None);
        let (reason_sender, stop_reason) = watch::channel(None);
        let shutdown_token = CancellationToken::new();
        let own_settings = OwnSettings {
            access_control: access_control.clone(),
            history_records: config.history.records,
            history_age: config.history.age,
            table_quota: config.table_quota,
            fleet_name: config.fleet_name.clone(),
        };
        let settings = KnownSettings::load(own_settings, storage.clone())?;
        let local_node = LocalNode::new(
            node_config,
            storage.clone(),
            settings.clone(),
            group.clone(),
            PeerClient::new(peer_channels.clone()),
            clock.clone(),
        );
        let admin = AdminContext {
            table: table.clone(),
            access_control: access_control.clone(),
            local_node: local_node.clone(),
            fleet_name: config.fleet_name.clone(),
            allow_remote_admin: config.allow_remote_admin,
            metrics_collector: MetricsCollector::new(
                &metrics,
                &storage,
                &table,
                settings,
                access_control.clone(),
                local_node.tunnels().clone(),
            ),
            shutdown_token: shutdown_token.clone(),
            page_permits: Arc::new(Semaphore::new(limits::LIVE_PAGES_MAX)),
            rule_changes: Arc::default(),
            backup_permit: Arc::new(Semaphore::new(1)),
        };
        let services = GrpcServices {
            group,
            table,
            storage: storage.clone(),
            local_node: local_node.clone(),
            metrics: Arc::clone(&metrics),
            connector,
            sessions_max: limits.sessions_max(),
        };
        let disk_failure = storage.watch_failure();
        let lifecycle = NodeLifecycle {
            config,
            clock,
            storage,
            local_node: local_node.clone(),
            group: group_sender,
            table: table_sender,
            peer_channels,
            metrics,
            runtimes,
            edge_delay,
        };
        let tasks = spawn_tasks(listeners, admin, services, lifecycle, reason_sender);
        tracing::info!(grpc = %grpc_address, http = %http_address, "core node listening");
        Ok(Self {
            grpc_address,
            http_address,
            local_node,
            stop_reason,
            disk_failure,
            shutdown_token,
            tasks,
            _threads: threads,
        })
    }

    pub fn grpc_addr(&self) -> SocketAddr {
        self.grpc_address
    }

    /// The address for operators.
    pub fn http_addr(&self) -> SocketAddr {
        self.http_address
    }

    /// `None` while this node belongs to no cluster.
    pub fn group(&self) -> Option<RaftGroup> {
        self.local_node.group()
    }

    /// Whether a write or an fsync has failed. The node has then stopped, or is about to.
    pub fn has_failed_disk(&self) -> bool {
        self.disk_failure.borrow().is_some()
    }

    /// Resolves with the reason if the node stops by itself, for example because its disk fails. The node then answers only
    /// operators, probes and scrapers, until it is dropped.
    pub async fn stopped(&self) -> Arc<str> {
        let mut stop_reason = self.stop_reason.clone();
        let reason = match stop_reason.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone(),
            Err(_closed) => None,
        };
        reason.unwrap_or_else(|| "the node's task ended".into())
    }

    /// Hands over the leadership if this node leads, finishes its calls, and stops. Takes a few seconds at most.
    pub async fn shutdown(mut self) {
        if let Some(membership) = self.local_node.membership() {
            match timeout(TRANSFER_TIMEOUT, membership.transfer_leadership(None)).await {
                Err(_elapsed) => tracing::info!("stopping before another node leads"),
                Ok(Ok(())) => tracing::info!("leadership transferred"),
                Ok(Err(MembershipError::NotLeader(_))) => {}
                Ok(Err(error)) => tracing::info!(%error, "stopping without a leadership transfer"),
            }
        }
        self.shutdown_token.cancel();
        // Raft may be waiting for a hung disk.
        if let Some(group) = self.local_node.group()
            && timeout(STORE_TIMEOUT, group.stop()).await.is_err()
        {
            tracing::warn!("Raft group did not stop in time");
        }
        for mut task in std::mem::take(&mut self.tasks) {
            if timeout(DRAIN_TIMEOUT, &mut task).await.is_err() {
                task.abort();
            }
        }
    }
}

impl Drop for CoreNode {
    fn drop(&mut self) {
        self.shutdown_token.cancel();
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// The storage's threads inherit the priority of `runtime`.
async fn open_storage(config: &Config, runtime: &Handle) -> Result<Storage, StartError> {
    let (dir, sizes) = (config.data_dir.clone(), config.engine_sizes);
    let opened = runtime
        .spawn_blocking(move || Storage::open_with_sizes(&dir, sizes))
        .await;
    Ok(opened.expect("opening the storage does not panic")?)
}

/// Checks the backup from which a new cluster is to start.
async fn open_backup(config: &Config, storage: &Storage) -> Result<FirstState, StartError> {
    let Some(options) = config.restore.clone() else {
        // Also with a disk that belongs to a cluster: its formation may have been interrupted, and continues only with this floor.
        return Ok(FirstState::without_backup(config.token_floor));
    };
    if storage.identity().cluster_id.is_some() {
        tracing::warn!(
            "the data directory belongs to a cluster already, so no backup is restored: to restore one, start all nodes with empty data directories"
        );
        return Ok(FirstState::Empty);
    }
    if config.awaits_restore {
        return Ok(FirstState::awaited(options));
    }
    let opened = tokio::task::spawn_blocking(move || RestoreSource::open(options)).await;
    let source = opened.expect("reading a backup does not panic")?;
    Ok(FirstState::Backup(source))
}

fn spawn_tasks(
    listeners: NodeListeners,
    admin: AdminContext,
    services: GrpcServices,
    lifecycle: NodeLifecycle,
    stop_reason: watch::Sender<Option<Arc<str>>>,
) -> Vec<JoinHandle<()>> {
    let access_control = admin.access_control.clone();
    let shutdown = admin.shutdown_token.clone();
    // gRPC also ends when the node stops by itself. Operators are still answered then.
    let serving = shutdown.child_token();
    let metrics = report_metrics(admin.metrics_collector.clone(), shutdown.clone());
    let issuer_keys = share_issuer_keys(admin.local_node.clone());
    let runtimes = &lifecycle.runtimes;
    let probe = runtimes::probe_edge(runtimes.edge.clone(), lifecycle.edge_delay.clone());
    let probe = serving.clone().run_until_cancelled_owned(probe);
    let mut tasks = listeners
        .grpc
        .serve(runtimes, &serving, services, access_control.clone());
    tasks.push(runtimes.accept.spawn(async { probe.await.unwrap_or(()) }));
    let lifecycle = lifecycle::run(lifecycle, shutdown.clone(), serving, stop_reason);
    let http = listeners::serve_http(listeners.http, shutdown.clone(), router::router(admin));
    let files = async move {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = access_control.watch_files() => {}
            () = issuer_keys => {}
        }
    };
    tasks.extend([
        tokio::spawn(http),
        tokio::spawn(files),
        tokio::spawn(metrics),
        tokio::spawn(lifecycle),
    ]);
    tasks
}

/// Stores the keys of the token issuer, and gets newer ones from other nodes. Never ends.
async fn share_issuer_keys(node: LocalNode) {
    if let Some(keys) = node.settings().issuer_keys() {
        let storing = stored_keys::keep_current(keys, node.storage().dir().to_owned());
        tokio::join!(storing, key_exchange::run(&node, keys));
    }
    std::future::pending().await
}

/// Samples the clocks and the disk, and pushes the metrics if a collector is configured.
async fn report_metrics(collector: MetricsCollector, shutdown: CancellationToken) {
    collector.sample_disk().await;
    let source = collector.clone();
    let push = metrics_push::run("core", Arc::new(move || source.collect().encode_protobuf()));
    let sample = async {
        loop {
            collector.sample_clocks();
            tokio::time::sleep(CLOCK_SAMPLE_INTERVAL).await;
            collector.sample_disk().await;
        }
    };
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = async { tokio::join!(push, sample); } => {}
    }
}
