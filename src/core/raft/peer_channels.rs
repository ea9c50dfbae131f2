//! The connections to other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tonic::transport::{Channel, Endpoint, Error};

use crate::timings::{RaftTimings, STORE_TIMEOUT};
use sidelock_config::limits::PEER_ADDRESSES_MAX;
use sidelock_tls::connector::Connector;
use sidelock_tls::node_mark::NODE_WINDOW_BYTES;

/// One shared connection for each address.
#[derive(Debug, Clone)]
pub struct PeerChannels {
    connector: Connector,
    runtime: Handle,
    timings: RaftTimings,
    channels: Arc<Mutex<BTreeMap<String, Channel>>>,
}

impl PeerChannels {
    /// The connections run on `runtime`, whoever calls through them.
    pub fn new(connector: Connector, runtime: Handle, timings: RaftTimings) -> Self {
        Self {
            connector: connector.with_node_mark(),
            runtime,
            timings,
            channels: Arc::default(),
        }
    }

    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    pub fn timings(&self) -> RaftTimings {
        self.timings
    }

    /// The next call to `HOST:PORT` uses a new connection.
    pub fn reconnect(&self, address: &str) {
        let mut channels = self.channels.lock();
        channels.remove(address);
    }

    /// Returns the shared connection to `HOST:PORT`. It is established on first use, and again after it broke; both times
    /// the host name is resolved.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn channel(&self, address: &str) -> Result<Channel, Error> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let _runtime = self.runtime.enter();
        let channel = endpoint(address)?
            .http2_keep_alive_interval(self.timings.keep_alive_interval())
            .keep_alive_timeout(self.timings.keep_alive_interval())
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(self.connector.clone());
        if channels.len() >= PEER_ADDRESSES_MAX {
            channels.clear();
        }
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Returns a new connection for much data. On a thin link, heartbeats and HTTP/2 pings would wait behind that data until
    /// they time out. So this connection has neither, and the kernel watches its progress.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn bulk_channel(&self, address: &str) -> Result<Channel, Error> {
        let _runtime = self.runtime.enter();
        let limit = STORE_TIMEOUT + 2 * self.timings.keep_alive_interval();
        let connector = self.connector.clone().with_ack_timeout(limit);
        Ok(endpoint(address)?.connect_with_connector_lazy(connector))
    }
}

fn endpoint(address: &str) -> Result<Endpoint, Error> {
    Ok(Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(NODE_WINDOW_BYTES)
        .initial_connection_window_size(2 * NODE_WINDOW_BYTES))
}
