//! Whether a member answers this node promptly. All sidecars ask for a tunnel at once when the leader hangs or is
//! overloaded. One probe then answers them all, and the leader gets no further connections.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tonic::transport::Endpoint;

use sidelock_config::limits::PEER_ADDRESSES_MAX;
use sidelock_tls::connector::Connector;
use sidelock_wire::v1;
use sidelock_wire::v1::tunnel_client::TunnelClient;

use crate::timings::timer_now;

/// How long the result of a probe counts.
const RESULT_TTL: Duration = Duration::from_millis(300);

/// When the last probe ended, and why it failed.
type LastProbe = tokio::sync::Mutex<Option<(Instant, Result<(), String>)>>;

pub(super) struct Reachability {
    connector: Connector,
    probes: Mutex<BTreeMap<String, Arc<LastProbe>>>,
}

impl Reachability {
    pub fn new(connector: Connector) -> Self {
        let probes = Mutex::default();
        Self { connector, probes }
    }

    /// `ping_timeout` is shorter than the time after which a sidecar gives up the direct way, so that a slow leader fails both.
    ///
    /// # Errors
    /// Why the member at this address does not count as reachable.
    pub async fn check(&self, address: &str, ping_timeout: Duration) -> Result<(), String> {
        let last = {
            let mut probes = self.probes.lock();
            if probes.len() >= PEER_ADDRESSES_MAX {
                probes.clear();
            }
            Arc::clone(probes.entry(address.to_owned()).or_default())
        };
        let mut last = last.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(at, _)| at.elapsed() < RESULT_TTL) {
            return result.clone();
        }
        let result = self.probe(address, ping_timeout).await;
        *last = Some((timer_now(), result.clone()));
        result
    }

    /// Uses a new connection, as a tunnel does. An old one can outlive a new firewall rule.
    async fn probe(&self, address: &str, ping_timeout: Duration) -> Result<(), String> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| error.to_string())?;
        let channel = endpoint.connect_with_connector_lazy(self.connector.clone());
        let mut client = TunnelClient::new(channel);
        let connect_timeout = self.connector.connect_timeout() + ping_timeout;
        // The first ping includes the handshake.
        for limit in [connect_timeout, ping_timeout] {
            match timeout(limit, client.ping(v1::PingRequest {})).await {
                Ok(Err(status)) => return Err(status.message().to_owned()),
                Ok(Ok(_)) => {}
                Err(_elapsed) => return Err("no answer in time".to_owned()),
            }
        }
        Ok(())
    }
}
