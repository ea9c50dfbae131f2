//! The keeper's thread and the connections end when nothing needs them, and not before.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sidelock_client::{Client, Request};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

use crate::server::Server;

const HOUR: Duration = Duration::from_secs(3_600);
const BELOW_IDLE_TIME: Duration = Duration::from_secs(9);

/// Counts connections. The stream closes only with the keeper's thread, which cannot be told from those of other tests.
struct Relay(Arc<()>);

impl Relay {
    async fn to(server: &Server) -> (Self, Client) {
        let (listener, counter) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(()));
        let client = Client::new().url(format!("http://{}", listener.local_addr().unwrap()));
        let (sidecar, counted) = (server.url.replace("http://", ""), Arc::downgrade(&counter));
        tokio::spawn(async move {
            while let Ok((mut app, _)) = listener.accept().await {
                let (mut sidecar, counted) = (TcpStream::connect(&sidecar).await.unwrap(), counted.upgrade());
                tokio::spawn(async move {
                    let ((mut from_app, mut to_app), (mut answers, mut requests)) = (app.split(), sidecar.split());
                    tokio::select! {
                        _ = tokio::io::copy(&mut from_app, &mut requests) => drop(counted),
                        _ = tokio::io::copy(&mut answers, &mut to_app) => drop(counted),
                    }
                });
            }
        });
        (Self(counter), client)
    }

    fn connections(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    async fn until_unused(&self, patience: Duration) {
        let began = Instant::now();
        while self.connections() > 0 {
            assert!(began.elapsed() < patience, "{} connections are left", self.connections());
            sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test]
async fn all_ends_when_idle_although_an_election_has_led() {
    let server = Server::start();
    let (relay, client) = Relay::to(&server).await;
    let election = client.election("a");
    election.campaign("me").await.unwrap().release().await.unwrap();
    assert!(relay.connections() > 0);
    relay.until_unused(Duration::from_secs(60)).await;
    election.campaign("me").await.unwrap().check().unwrap();
}

#[tokio::test]
async fn close_ends_all_and_leaves_the_client_usable() {
    let server = Server::start();
    let (relay, client) = Relay::to(&server).await;
    for _ in 0..3 {
        client.with_lock("a", |_| async { assert!(relay.connections() > 0) }).await.unwrap();
        client.close();
        relay.until_unused(BELOW_IDLE_TIME).await;
    }
}

#[tokio::test]
async fn close_ends_no_lock_however_it_races_with_one() {
    let server = Server::start();
    let client = &server.client();
    for round in 0..100 {
        client.close();
        std::thread::sleep(Duration::from_micros(round * 5));
        let block = client.with_lock(Request::new("a").ttl(HOUR), |lock| async move {
            client.close();
            client.verify("a", lock.token()).await.unwrap()
        });
        assert!(block.await.unwrap());
    }
}
