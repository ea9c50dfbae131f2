//! The state that all handlers share.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::client_streams::ClientStreams;
use sidelock_config::api_token::ApiToken;
use sidelock_config::limits;
use sidelock_config::watched_file::WatchedFile;
use sidelock_http::locks::LockFeeds;
use sidelock_sidecar::service::Sidecar;

/// Settings of the API.
#[derive(Debug, Clone, Default)]
pub struct Config {
    /// Whether clients may break locks.
    pub operator_routes: bool,
    /// Allowed values of the header `Host`, in addition to localhost, 127.0.0.1 and [::1].
    pub allowed_hosts: Vec<String>,
    /// The token that clients must send; `None` if they need none.
    pub token: Option<Arc<WatchedFile<ApiToken>>>,
}

/// The shared state of the handlers.
pub(super) struct AppState {
    pub(super) sidecar: Arc<dyn Sidecar>,
    pub(super) config: Config,
    /// One permit for each open stream of `/ui/live`.
    pub(super) page_permits: Arc<Semaphore>,
    pub(super) clients: ClientStreams,
    pub(super) lock_feeds: LockFeeds,
}

impl AppState {
    pub(super) fn new(sidecar: Arc<dyn Sidecar>, config: Config) -> Self {
        Self {
            sidecar,
            config,
            clients: ClientStreams::default(),
            lock_feeds: LockFeeds::default(),
            page_permits: Arc::new(Semaphore::new(limits::LIVE_PAGES_MAX)),
        }
    }
}
