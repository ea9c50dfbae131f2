//! Serves the admission webhook over HTTPS. Every review gets its response before the API server's timeout.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, middleware};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::kubernetes_client::ApiServer;
use super::tls_files::{ServerCertificate, WatchedCaBundle, WatchedServerConfig};
use crate::admission::AdmissionRequest;
use crate::decision::{Decision, decide};
use crate::kubernetes_version::KubernetesVersion;
use crate::settings::{CaSource, Settings};
use crate::{admission, istio_template};
use sidelock_config::limits;
use sidelock_http::metrics::metrics_response;
use sidelock_http::request::body::collect_body;
use sidelock_http::server::{Server, ServerLimits, ServerTls, method_not_allowed, render_problems};
use sidelock_platform::file_descriptors;
use sidelock_platform::memory_budget::MemoryBudget;
use sidelock_telemetry::metrics::metrics_push;
use sidelock_telemetry::metrics::registry::{OptionalGauge, Registry};
use sidelock_tls::chain;
use sidelock_views::problem::{Problem, ProblemCode};

/// From the headers of a review to the end of its body. The API server waits 5 s for the response, including the network.
const BODY_TIMEOUT: Duration = Duration::from_secs(4);
/// etcd stores no object of more than 1.5 MiB.
const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
/// An API server keeps 25 idle connections, and sends up to 200 reviews at a time.
const CONNECTIONS_MAX: usize = 512;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

const LIMITS: ServerLimits = ServerLimits {
    head_bytes_max: limits::HEAD_BYTES_MAX,
    // The API server needs milliseconds.
    head_timeout: Duration::from_secs(5),
    // Longer than the 90 s of the API server, so that it never sends a request on a connection that was just closed.
    idle_timeout: Duration::from_secs(120),
    stall_timeout: None,
    check_interval: Duration::from_secs(1),
    keepalive: false,
    shutdown_grace: Duration::from_secs(4),
    is_renewal: |_| false,
    fits_reserve: |_, uri| matches!(uri.path(), "/livez" | "/readyz"),
    connections_exhausted,
};

#[derive(Debug)]
pub struct Config {
    pub settings: Settings,
    pub tls_config: WatchedServerConfig,
    /// Replaces `settings.ca_source`, also when the file changes.
    pub ca_bundle: Option<WatchedCaBundle>,
    /// Supplies `settings.kubernetes_version`.
    pub api_server: Option<ApiServer>,
}

/// The two steps of a shutdown.
#[derive(Debug, Clone, Default)]
pub struct ShutdownTokens {
    /// The webhook reports that it is not ready, so that Kubernetes sends new connections elsewhere. It still responds.
    pub draining: CancellationToken,
    /// The webhook accepts no more connections. Active requests finish.
    pub closing: CancellationToken,
}

struct AppState {
    settings: Settings,
    ca_bundle: Option<WatchedCaBundle>,
    kubernetes_version: watch::Receiver<Option<KubernetesVersion>>,
    draining: CancellationToken,
    certificate: WatchedServerConfig,
    certificate_gauge: OptionalGauge,
    metrics: Registry,
}

/// Serves until `shutdown.closing` is cancelled and the active requests have finished.
pub async fn serve(config: Config, listeners: Vec<TcpListener>, shutdown: ShutdownTokens) {
    let kubernetes_version = watch::Sender::new(config.settings.kubernetes_version);
    let mut metrics = Registry::default();
    metrics.register_process();
    let state = Arc::new(AppState {
        settings: config.settings,
        ca_bundle: config.ca_bundle,
        kubernetes_version: kubernetes_version.subscribe(),
        draining: shutdown.draining,
        certificate: config.tls_config,
        certificate_gauge: metrics.optional_gauge("sidelock_certificate_valid_seconds"),
        metrics,
    });
    let router = router(Arc::clone(&state));
    let server = https_server(router, Arc::clone(&state), shutdown.closing);
    let watch_ca_bundle = async {
        if let Some(ca_bundle) = &state.ca_bundle {
            ca_bundle.watch().await;
        }
    };
    let discover_version = async {
        if let Some(api_server) = &config.api_server {
            api_server.discover_version(&kubernetes_version).await;
        }
    };
    let push_metrics = {
        let state = Arc::clone(&state);
        metrics_push::run(
            "injector",
            Arc::new(move || state.current_metrics().encode_protobuf()),
        )
    };
    let background_tasks = async {
        tokio::join!(
            state
                .certificate
                .watch_checked(ServerCertificate::check_replacement),
            watch_ca_bundle,
            discover_version,
            push_metrics,
        )
    };
    tokio::select! {
        () = server.serve(listeners) => {}
        _ = background_tasks => {}
    }
}

fn https_server(router: Router, state: Arc<AppState>, closing: CancellationToken) -> Server {
    let sockets = file_descriptors::client_sockets_max(file_descriptors::RESERVED_WITHOUT_STORAGE);
    Server {
        router,
        limits: &LIMITS,
        sockets_max: CONNECTIONS_MAX.min(sockets),
        memory: MemoryBudget::default(),
        tls: Some(ServerTls {
            config: Box::new(move || Arc::clone(&state.certificate.current().config)),
            handshake_timeout: HANDSHAKE_TIMEOUT,
        }),
        closing,
    }
}

fn router(state: Arc<AppState>) -> Router {
    Router::new()
        .route("/inject", post(inject))
        .route(
            "/livez",
            get(async || axum::Json(json!({"status": "live"}))),
        )
        .route("/istio-values", get(istio_values))
        .route("/readyz", get(readyz))
        .route("/metrics", get(get_metrics))
        .fallback(async || Problem::new(ProblemCode::NotFound, "this path does not exist"))
        .method_not_allowed_fallback(method_not_allowed)
        .layer(middleware::from_fn(render_problems))
        .with_state(state)
}

/// The injector is not ready before it knows the version of Kubernetes, because it would skip all pods.
async fn readyz(State(state): State<Arc<AppState>>) -> Result<Response, Problem> {
    if state.draining.is_cancelled() {
        let detail = "the injector is stopping";
        return Err(Problem::new(ProblemCode::NotReady, detail));
    }
    state.check_version_known()?;
    Ok(axum::Json(json!({"status": "ready"})).into_response())
}

async fn istio_values(State(state): State<Arc<AppState>>) -> Response {
    let values = istio_template::helm_values(&state.current_settings());
    ([(header::CONTENT_TYPE, "application/yaml")], values).into_response()
}

async fn get_metrics(State(state): State<Arc<AppState>>, headers: HeaderMap) -> Response {
    metrics_response(&headers, state.current_metrics().encode_text())
}

async fn inject(State(state): State<Arc<AppState>>, request: Request) -> Result<Response, Problem> {
    let body = collect_body(request.into_body(), BODY_BYTES_MAX, BODY_TIMEOUT).await?;
    let request =
        AdmissionRequest::parse(&body).map_err(|error| Problem::invalid(error.to_string()))?;
    // With an error, the webhook's failure policy applies. A response would admit the pod without its sidecar.
    state.check_version_known()?;
    let decision = decide(&request, &state.current_settings());
    log_decision(&request, &decision);
    let review = admission::encode_response(&request.uid, &decision.patch, &decision.warnings);
    Ok(([(header::CONTENT_TYPE, "application/json")], review).into_response())
}

impl AppState {
    fn check_version_known(&self) -> Result<(), Problem> {
        let detail = "the version of Kubernetes is not known yet";
        let version = self.kubernetes_version.borrow().map(drop);
        version.ok_or_else(|| Problem::new(ProblemCode::NotReady, detail))
    }

    fn current_metrics(&self) -> &Registry {
        let certificate = self.certificate.current();
        let seconds_left = chain::seconds_until(certificate.expires_at);
        self.certificate_gauge.set(Some(seconds_left));
        &self.metrics
    }

    fn current_settings(&self) -> Settings {
        let mut settings = self.settings.clone();
        settings.kubernetes_version = *self.kubernetes_version.borrow();
        if let Some(ca_bundle) = &self.ca_bundle {
            settings.ca_source = Some(CaSource::Inline(ca_bundle.current().to_string()));
        }
        settings
    }
}

fn log_decision(request: &AdmissionRequest, decision: &Decision) {
    let metadata = &request.object["metadata"];
    let name = metadata["name"].as_str();
    info!(
        uid = request.uid.as_str(),
        namespace = request.namespace.as_deref().unwrap_or_default(),
        pod = name.or(metadata["generateName"].as_str()).unwrap_or_default(),
        outcome = ?decision.outcome,
        warnings = ?decision.warnings,
        "pod reviewed"
    );
}

/// Only the reserved connections are left, which are for probes.
fn connections_exhausted() -> Problem {
    let detail =
        "all connections of this injector are in use: only /livez and /readyz are available";
    Problem::new(ProblemCode::NotReady, detail)
}
