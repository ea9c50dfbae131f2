//! Wall clocks that jump by years, on all hosts at once and in both directions, must not change any lease. `wall_clock.c`
//! moves them.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::preload::Preload;

const LEASE: Duration = Duration::from_secs(3);
/// The mean length of a year, in seconds.
const YEAR: i64 = 31_556_952;

/// Sets the difference between the real time and the wall clock of the processes that have the library.
fn shift(clock: &Preload, years: i64) {
    // In place, because the processes keep the file open and may read it at any moment.
    let mut options = File::options();
    let file = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(&clock.control);
    let written = file
        .expect("it is ours")
        .write_all_at(&(years * YEAR).to_ne_bytes(), 0);
    written.expect("it is ours");
}

/// The year of the Redis command `TIME`.
async fn year_of_sidecar(redis: &str) -> i64 {
    let mut connection = TcpStream::connect(redis).await.expect("it listens");
    connection
        .write_all(b"*1\r\n$4\r\nTIME\r\n")
        .await
        .expect("sent");
    let mut lines = BufReader::new(connection).lines();
    loop {
        let line = lines.next_line().await.expect("a reply").expect("a line");
        if let Ok(seconds) = line.parse::<i64>() {
            return 1970 + seconds / YEAR;
        }
    }
}

/// The year that the leader has given to the newest history record of a lock.
async fn year_of_leader(pod: &Pod, lock: &str) -> i64 {
    let history = pod.get(&format!("/v1/locks/{lock}/history")).await.body;
    let time = history["items"][0]["time"].as_str();
    let year = time.and_then(|time| time.get(..4)?.parse().ok());
    year.unwrap_or_else(|| panic!("no time in {history}"))
}

/// Takes a short lease at the sidecar and one at the cluster, and returns when both have ended. `jump` runs in between.
async fn outlive_leases(pod: &Pod, name: &str, jump: impl Fn()) {
    let ids = [false, true].map(|durable| (durable, format!("{name}-{durable}")));
    let before = BootClock.now();
    for (durable, id) in &ids {
        let body = json!({ "lock": id, "durable": durable, "ttl_ms": LEASE.as_millis() as u64 });
        let short = pod.put(id, body).await;
        assert_eq!(short.status, 201, "{short:?}");
    }
    jump();
    let ends = ids.iter().map(async |(_, id)| {
        let path = format!("/v1/claims/{id}/events");
        let ended: Value = pod.events(&path).await.until("expired").await;
        let lasted = BootClock.now().since(before);
        assert_eq!(ended["reason"], "ttl-expired", "{ended}");
        let allowed = LEASE..LEASE + Duration::from_secs(10);
        assert!(
            allowed.contains(&lasted),
            "{id}: a lease of {LEASE:?} lasted {lasted:?}"
        );
    });
    futures::future::join_all(ends).await;
}

#[tokio::test]
#[ignore = "slow: waits for leases to end"]
async fn jumping_wall_clocks_change_no_lease() {
    let clock = Preload::compile(sidelock_testkit::faults::host::WALL_CLOCK);
    shift(&clock, 0);
    let launcher = clock.launcher();
    let cluster = TestCluster::of(3).started_by(&launcher).spawn();
    let leader = cluster.leader().await;
    // Earlier table versions give history records no time.
    let is_finalized =
        async || (cluster.status(leader).await?["table_version"].as_u64() > Some(0)).then_some(());
    cluster.until("a table version", is_finalized).await;
    let redis = format!("127.0.0.1:{}", free_port());
    let arguments = ["--session-ttl", "4s", "--redis", &redis];
    let pod = cluster
        .pod()
        .started_by(&launcher)
        .flags(&arguments)
        .start()
        .await;
    let held = pod.take("held", "lock-held").await;
    let real_year = year_of_sidecar(&redis).await;

    for years in [10, -10, 0] {
        let name = format!("short{years}");
        outlive_leases(&pod, &name, || shift(&clock, years)).await;
        let seen = [
            year_of_sidecar(&redis).await,
            year_of_leader(&pod, &format!("{name}-true")).await,
        ];
        let has_jumped = |year: &i64| (year - real_year - years).abs() <= 1;
        assert!(
            seen.iter().all(has_jumped),
            "after a shift by {years} years, sidecar and leader show {seen:?}"
        );
        let claim = pod.get("/v1/claims/held").await.body;
        assert_eq!(
            (&claim["state"], &claim["token"]),
            (&json!("granted"), &held["token"])
        );
    }
    let renewed = pod.send(Method::POST, "/v1/claims/held/renew", None).await;
    assert_eq!(renewed.status, 200, "{renewed:?}");
}
