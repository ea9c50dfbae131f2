//! A load balancer that only connects and leaves does not fill the log.

use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_that_has_sent_something_is_logged_above_debug() {
    let cluster = TestCluster::of(1).tls(Certificates::default());
    let cluster = cluster.env(&[("SIDELOCK_LOG", "off,sidelock_tls=debug")]);
    let cluster = cluster.start_ready().await;
    for address in [cluster.grpc(1), cluster.http(1)] {
        // 22 starts a record of a TLS handshake.
        for (bytes, level) in [(&[][..], "DEBUG"), (&[22][..], "INFO")] {
            let earlier = cluster.read_log(1).lines().count();
            let mut socket = TcpStream::connect(&address).await.unwrap();
            let peer = format!("\"{}\"", socket.local_addr().unwrap());
            socket.write_all(bytes).await.unwrap();
            drop(socket);
            let line = until("a line about the client", async || {
                let log = cluster.read_log(1);
                let mut lines = log.lines().skip(earlier);
                lines.find(|it| it.contains(&peer)).map(str::to_owned)
            });
            let line = line.await;
            assert!(line.contains(level), "{address}: {line}");
        }
    }
}
