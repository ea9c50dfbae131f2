//! A node that replies to another query than the sidecar has sent.

use futures::stream::{self, BoxStream, StreamExt};
use sidelock::config::releases;
use sidelock::queries::locks::GetLock;
use sidelock::sidecar::runtime::driver::{Config, Driver};
use sidelock::sidecar::service::{Consistency, TypedRead, Unavailable};
use sidelock::table::id::LockName;
use sidelock::wire::v1::cluster_server::{Cluster, ClusterServer};
use sidelock::wire::v1::query_reply::Reply;
use sidelock::wire::{VERSION_HEADER, v1};
use sidelock_testkit::cluster::test_cluster::clock;
use sidelock_testkit::cluster::wait::until;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Response, Status, Streaming};

/// A leader that replies to every read as if it verified a token.
struct Confused;

#[tonic::async_trait]
impl Cluster for Confused {
    type SessionStream = BoxStream<'static, Result<v1::CoreFrame, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SidecarFrame>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let leads = v1::CoreFrame {
            leader: Some(v1::Leader {
                id: 1,
                term: 1,
                serving: true,
                ..v1::Leader::default()
            }),
            ..frame()
        };
        let answers = request.into_inner().map(|heard| Ok(answer(heard?)));
        let frames = stream::once(async { Ok(leads) }).chain(answers);
        let mut response = Response::new(frames.boxed());
        let version = AsciiMetadataValue::from_static(releases::CURRENT);
        response.metadata_mut().insert(VERSION_HEADER, version);
        Ok(response)
    }
}

fn frame() -> v1::CoreFrame {
    v1::CoreFrame {
        cluster_id: "confused".into(),
        from: 1,
        ..v1::CoreFrame::default()
    }
}

fn answer(heard: v1::SidecarFrame) -> v1::CoreFrame {
    let attached = heard.open.map(|open| v1::Attached {
        session: 1,
        generation: open.generation,
        ttl_ms: open.ttl_ms,
        ..v1::Attached::default()
    });
    let renewed = heard.renewals.into_iter().map(|renewal| v1::RenewalReply {
        session: renewal.session,
        number: renewal.number,
        outcome: Some(v1::renewal_reply::Outcome::RenewedTtlMs(10_000)),
    });
    let read = heard.queries.into_iter().map(|query| v1::QueryReply {
        id: query.id,
        linearizable: true,
        age_ms: 0,
        reply: Some(Reply::Verified(v1::Verified::default())),
    });
    v1::CoreFrame {
        attached,
        renewals: renewed.collect(),
        queries: read.collect(),
        ..frame()
    }
}

#[tokio::test]
async fn a_reply_to_another_query_is_reported_as_unusable() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let server = tonic::transport::Server::builder()
        .add_service(ClusterServer::new(Confused))
        .serve_with_incoming(TcpListenerStream::new(listener));
    let server = tokio::spawn(server);
    let driver = Driver::start(Config::new(vec![address], "asks".into()), clock());
    let lock = LockName::parse("a").expect("a name");
    let read = until("a connection", async || {
        let read = driver.read(GetLock::now(lock.clone()), Consistency::Linearizable);
        Some(read.await).filter(|read| !matches!(read, Err(Unavailable::Outage { .. })))
    })
    .await;
    assert!(
        matches!(read, Err(Unavailable::UnusableReply { .. })),
        "{read:?}"
    );
    server.abort();
}
