//! Calls etcd's gRPC lock (v3lockpb), with one lease for each worker or for each acquire. Each worker has its own
//! connection.

use std::path::Path;

use async_trait::async_trait;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use super::client::{AcquireRequest, Client, Failure, HeldLock, LEASE};
use crate::peers::certificates::Subject;
use etcdserverpb::LeaseGrantRequest;
use etcdserverpb::lease_client::LeaseClient;
use v3lockpb::lock_client::LockClient;
use v3lockpb::{LockRequest, UnlockRequest};

#[allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

#[allow(
    clippy::all,
    clippy::allow_attributes_without_reason,
    reason = "generated code"
)]
mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

pub struct EtcdGrpc {
    client: LockClient<Channel>,
    /// With 0 the server grants a lease for each acquire.
    lease: i64,
}

impl EtcdGrpc {
    pub async fn connect(url: &str, keeps_lease: bool) -> anyhow::Result<Self> {
        let channel = endpoint(url)?.tcp_nodelay(true).connect().await?;
        let mut lease = 0;
        if keeps_lease {
            let ask = LeaseGrantRequest {
                ttl: i64::try_from(LEASE.as_secs())?,
                id: 0,
            };
            let granted = LeaseClient::new(channel.clone()).lease_grant(ask).await?;
            lease = granted.into_inner().id;
        }
        Ok(Self {
            client: LockClient::new(channel),
            lease,
        })
    }
}

/// `https://HOST:PORT#FOLDER` means mutual TLS with the certificates in that folder.
fn endpoint(url: &str) -> anyhow::Result<Endpoint> {
    let Some((url, folder)) = url.split_once('#') else {
        return Ok(Endpoint::from_shared(url.to_owned())?);
    };
    let [chain, key, authority] = Subject::Client.files(Path::new(folder)).map(std::fs::read);
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(authority?))
        .identity(Identity::from_pem(chain?, key?));
    Ok(Endpoint::from_shared(url.to_owned())?.tls_config(tls)?)
}

#[async_trait]
impl Client for EtcdGrpc {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let ask = LockRequest {
            name: request.lock.as_bytes().to_vec(),
            lease: self.lease,
        };
        let call = self.client.lock(ask);
        let response = match request.limit {
            Some(limit) => tokio::time::timeout(limit.after, call).await,
            None => Ok(call.await),
        };
        let Ok(response) = response else {
            // The server deletes the key of a cancelled wait, but not if it has just granted the lock.
            let key = format!("{}/{:x}", request.lock, self.lease);
            self.release(&HeldLock(key)).await?;
            return Err(Failure::timeout());
        };
        Ok(HeldLock(String::from_utf8(response?.into_inner().key)?))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        let key = held.0.clone().into_bytes();
        self.client.unlock(UnlockRequest { key }).await?;
        Ok(())
    }
}
