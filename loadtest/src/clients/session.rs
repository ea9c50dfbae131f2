//! A simulated sidecar: the product's lock manager and connections without the local API, so that thousands fit into one process.
//! It sends what a real sidecar sends.

use std::sync::Arc;
use std::time::Duration;

use sidelock::config::limits::SESSION_TTL_DEFAULT;
use sidelock::platform::clock::{BootClock, Clock, Instant};
use sidelock::sidecar::runtime::driver::{Config, Driver};
use sidelock::sidecar::service::{ClaimRequest, ClusterScope, TraceContext};
use sidelock::table::claim::{LockRequest, Mode};
use sidelock::table::id::{ClaimId, LockName};
use sidelock::telemetry::metrics::sidecar_metrics::SidecarMetrics;
use sidelock::tls::credentials::Credentials;

/// Longer than any run, so that the app never renews.
pub const HOLD: Duration = Duration::from_hours(1);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Waits until it is the turn of one of `count` sidecars to claim. A claim starts the renewals, and those of real pods are not in step.
pub async fn await_turn(began: Instant, place: usize, count: usize) {
    let [place, count] = [place, count].map(|it| u32::try_from(it).unwrap_or(u32::MAX));
    let offset = SESSION_TTL_DEFAULT / 3 * place / count;
    tokio::time::sleep((began + offset).since(BootClock.now())).await;
}

pub struct SimulatedSidecar {
    driver: Arc<Driver>,
    name: String,
    first_session: u64,
}

impl SimulatedSidecar {
    /// Returns when the sidecar has its session. All sidecars of a process share `metrics`.
    pub async fn start(
        cores: &[String],
        name: String,
        tls: Option<Credentials>,
        metrics: Arc<SidecarMetrics>,
    ) -> Self {
        let config = Config {
            tls,
            metrics,
            ..Config::new(cores.to_vec(), name.clone())
        };
        let driver = Driver::start(config, Arc::new(BootClock));
        loop {
            if let Some(first_session) = session_of(&driver) {
                return Self {
                    driver,
                    name,
                    first_session,
                };
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Takes a lock of its own, and keeps it.
    pub async fn hold(&self) -> anyhow::Result<()> {
        let (id, name) = (ClaimId::parse(&self.name)?, LockName::parse(&self.name)?);
        let mode = Mode::Exclusive;
        let request = ClaimRequest {
            locks: vec![LockRequest { name, mode }],
            ttl: HOLD,
            ..ClaimRequest::default()
        };
        let claim = || {
            let trace = TraceContext::default();
            self.driver.claim(id.clone(), request.clone(), trace)
        };
        while claim().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    pub fn has_lost_session(&self) -> bool {
        session_of(&self.driver) != Some(self.first_session)
    }
}

fn session_of(driver: &Driver) -> Option<u64> {
    driver.mode_view().sessions.first()?.session_id
}
