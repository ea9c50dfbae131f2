//! A member of a release that nodes no longer work with.

use sidelock::config::releases::too_old;
use sidelock::wire::v1;
use sidelock::wire::v1::membership_server::{Membership, MembershipServer};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use tonic::{Request, Response, Status};

type Reply<T> = Result<Response<T>, Status>;

/// Only states its version.
struct OldMember;

#[tonic::async_trait]
impl Membership for OldMember {
    async fn identify(&self, _: Request<v1::IdentifyRequest>) -> Reply<v1::IdentifyReply> {
        Ok(Response::new(v1::IdentifyReply {
            version: "0.4.0".into(),
            ..Default::default()
        }))
    }

    async fn announce(&self, _: Request<v1::AnnounceRequest>) -> Reply<v1::AnnounceReply> {
        Err(Status::unimplemented(""))
    }

    async fn form(&self, _: Request<v1::FormRequest>) -> Reply<v1::FormReply> {
        Err(Status::unimplemented(""))
    }

    async fn admit(&self, _: Request<v1::AdmitRequest>) -> Reply<v1::AdmitReply> {
        Err(Status::unimplemented(""))
    }

    async fn check_in(&self, _: Request<v1::CheckInRequest>) -> Reply<v1::CheckInReply> {
        Err(Status::unimplemented(""))
    }

    async fn get_issuer_keys(
        &self,
        _: Request<v1::IssuerKeysRequest>,
    ) -> Reply<v1::IssuerKeysReply> {
        Err(Status::unimplemented(""))
    }
}

#[tokio::test]
async fn a_node_logs_a_member_that_is_too_old() {
    let mut cluster = TestCluster::of(3).start_ready().await;
    cluster.kill(3);
    // As in an upgrade, the new process meets the old member.
    cluster.kill(2);
    cluster.start(2, &[]);
    let leader = cluster.leader_other_than(3).await;
    assert_eq!(cluster.count_log_lines(leader, "is too old"), 0);
    let server = tonic::transport::Server::builder()
        .add_service(MembershipServer::new(OldMember))
        .serve(cluster.grpc(3).parse().expect("an address"));
    let server = tokio::spawn(server);
    let message = too_old("node 3");
    let logged = async || (cluster.count_log_lines(2, &message) > 0).then_some(());
    cluster.until(&message, logged).await;
    server.abort();
}
