//! A node of a release that sidecars no longer work with.

use futures::stream::{self, BoxStream, StreamExt};
use sidelock::config::releases;
use sidelock::queries::sessions::ListSessions;
use sidelock::sidecar::outage::Outage;
use sidelock::sidecar::runtime::driver::{Config, Driver};
use sidelock::sidecar::service::{Consistency, TypedRead, Unavailable};
use sidelock::wire::v1::cluster_server::{Cluster, ClusterServer};
use sidelock::wire::{VERSION_HEADER, v1};
use sidelock_testkit::cluster::test_cluster::clock;
use sidelock_testkit::cluster::wait::until;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status, Streaming};

/// Accepts streams. Releases before 0.5.0 state no version.
struct OldNode {
    version: Option<&'static str>,
}

#[tonic::async_trait]
impl Cluster for OldNode {
    type SessionStream = BoxStream<'static, Result<v1::CoreFrame, Status>>;

    async fn session(
        &self,
        _: Request<Streaming<v1::SidecarFrame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut response = Response::new(stream::pending().boxed());
        if let Some(version) = self.version {
            let version = version.parse().expect("a valid header");
            response.metadata_mut().insert(VERSION_HEADER, version);
        }
        Ok(response)
    }
}

#[tokio::test]
async fn a_sidecar_reports_that_its_node_is_too_old() {
    for version in [None, Some("0.4.9")] {
        assert_too_old(OldNode { version }).await;
    }
}

async fn assert_too_old(node: OldNode) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let expected = format!("{address}: {}", releases::too_old("the node"));
    let server = tonic::transport::Server::builder()
        .add_service(ClusterServer::new(node))
        .serve_with_incoming(TcpListenerStream::new(listener));
    let server = tokio::spawn(server);
    let driver = Driver::start(Config::new(vec![address], "new".into()), clock());
    until(&expected, async || {
        match driver.read(ListSessions, Consistency::Linearizable).await {
            Err(Unavailable::Outage {
                cause: Outage::CoreUnreachable { failure },
                ..
            }) => failure.filter(|it| **it == *expected),
            _ => None,
        }
    })
    .await;
    server.abort();
}
