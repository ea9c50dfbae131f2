//! Connections notice a dead peer, and a broken one is logged.

use std::fs;
use std::sync::LazyLock;
use std::time::Duration;

use log::{Level, LevelFilter, Log, Metadata, Record};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::relay::{Relay, Route};
use crate::server::Server;
use crate::waiters::in_child;

static WARNINGS: LazyLock<watch::Sender<Vec<String>>> = LazyLock::new(watch::Sender::default);

struct Logger;

impl Log for Logger {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        assert_eq!((record.level(), record.target()), (Level::Warn, "sidelock_client"));
        WARNINGS.send_modify(|warnings| warnings.push(record.args().to_string()));
    }

    fn flush(&self) {}
}

/// For each established connection to the port: whether the kernel will probe it within 10 seconds.
fn probes(port: u16) -> Vec<bool> {
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let rows = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let connections = rows.filter(|row| row[2].ends_with(&format!(":{port:04X}")) && row[3] == "01");
    let is_soon = |centiseconds: &str| u64::from_str_radix(centiseconds, 16).unwrap() <= 1_000;
    connections.map(|row| row[5].strip_prefix("02:").is_some_and(is_soon)).collect()
}

#[tokio::test]
async fn every_connection_has_keep_alive() {
    let server = Server::start();
    let relay = Relay::to(&server);
    let election = relay.client().election("e");
    let (_lead, mut observer) = (election.campaign("me").await.unwrap(), election.observe());
    observer.next().await.unwrap();
    // The stream, renewals, claims and the observer. The table shows another timer while a request is unacknowledged.
    let all_are_probed = async {
        while probes(relay.port) != [true; 4] {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), all_are_probed).await.unwrap_or_else(|_| panic!("{:?}", probes(relay.port)));
}

/// In a child, because the logger and the rate limit belong to the process.
#[tokio::test]
async fn a_broken_stream_and_a_broken_observer_are_logged_once_each() {
    let test = "dead_connections::a_broken_stream_and_a_broken_observer_are_logged_once_each";
    let Some(url) = in_child(test).await else { return };
    log::set_logger(&Logger).unwrap();
    log::set_max_level(LevelFilter::Warn);
    let relay = Relay::start(move |_| Route::To(url.clone()));
    let election = relay.client().election("e");
    let (lead, mut observer) = (election.campaign("me").await.unwrap(), election.observe());
    observer.next().await.unwrap();
    tokio::spawn(async move { while observer.next().await.is_ok() {} });
    for streams in [4, 6] {
        relay.cut_streams();
        relay.has_seen(streams, "text/event-stream").await;
    }
    let warnings = WARNINGS.subscribe().wait_for(|warnings| warnings.len() >= 2).await.unwrap().clone();
    assert!(warnings.len() == 2 && warnings.iter().all(|it| it.contains(&relay.port.to_string())), "{warnings:?}");
    lead.check().unwrap();
}
