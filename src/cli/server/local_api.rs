//! Serves the API of a sidecar to apps; optionally also Redis clients, and probes and metrics on a second address.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;

use crate::api;
use crate::config::api_token::ApiToken;
use crate::config::watched_file::WatchedFile;
use crate::redis;
use crate::sidecar::service::Sidecar;
use crate::telemetry::metrics::metrics_push;

/// The listeners and settings of a sidecar's HTTP server.
pub struct LocalApiServer {
    pub tcp: Vec<(SocketAddr, TcpListener)>,
    pub unix_socket: Option<UnixListener>,
    /// Only for probes and metrics.
    pub admin: Vec<(SocketAddr, TcpListener)>,
    /// For Redis clients.
    pub redis: Vec<(SocketAddr, TcpListener)>,
    /// Most sockets that all listeners together may have open.
    pub sockets_max: usize,
    /// Whether apps may break locks.
    pub operator_routes: bool,
    /// Accepted values of the `Host` header, in addition to the local ones.
    pub allowed_hosts: Vec<String>,
    /// Apps must send this token, if there is one.
    pub api_token: Option<Arc<WatchedFile<ApiToken>>>,
}

impl LocalApiServer {
    /// Serves until `closing` is cancelled. Requests under way then have [`crate::config::limits::SHUTDOWN_GRACE`] to finish.
    pub async fn serve(self, sidecar: Arc<dyn Sidecar>, closing: CancellationToken) {
        let mut allowed_hosts = self.allowed_hosts;
        // Apps that call an address other than loopback send it as their `Host`.
        let addresses = self.tcp.iter().map(|(address, _)| address);
        let exposed = addresses.filter(|address| !address.ip().is_loopback());
        allowed_hosts.extend(exposed.map(ToString::to_string));
        let config = api::Config {
            operator_routes: self.operator_routes,
            allowed_hosts,
            token: self.api_token.clone(),
        };
        let memory = sidecar.memory_budget().clone();
        let redis_sidecar = sidecar.clone();
        let metrics_source = sidecar.clone();
        let push_metrics = metrics_push::run(
            "sidecar",
            Arc::new(move || api::collect_metrics(&*metrics_source).encode_protobuf()),
        );
        let (router, probes) = api::router_and_probes(sidecar, config);
        let tcp = self.tcp.into_iter().map(|(_, listener)| listener.into());
        let listeners = tcp.chain(self.unix_socket.map(Into::into)).collect();
        let admin = self.admin.into_iter().map(|(_, listener)| listener.into());
        let admin: Vec<api::Listener> = admin.collect();
        let admin_sockets = match admin.is_empty() {
            true => 0,
            false => self.sockets_max / 8,
        };
        let api_sockets = self.sockets_max - admin_sockets;
        let redis_sockets = match self.redis.is_empty() {
            true => 0,
            false => api_sockets / 2,
        };
        let redis = self.redis.into_iter().map(|(_, listener)| listener);
        let serve_redis = redis::server::serve(
            redis.collect(),
            redis_sockets,
            redis_sidecar,
            self.api_token.clone(),
            closing.clone(),
        );
        let serve_api = api::serve(
            listeners,
            api_sockets - redis_sockets,
            memory.clone(),
            router,
            closing.clone().cancelled_owned(),
        );
        let serve_admin = async {
            if !admin.is_empty() {
                api::serve(
                    admin,
                    admin_sockets,
                    memory.clone(),
                    probes,
                    closing.cancelled_owned(),
                )
                .await;
            }
        };
        let watch_token = async {
            if let Some(token) = &self.api_token {
                token.watch().await;
            }
        };
        let background = async {
            tokio::join!(push_metrics, watch_token);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            _ = async { tokio::join!(serve_api, serve_admin, serve_redis) } => {}
            () = background => {}
        }
    }
}
