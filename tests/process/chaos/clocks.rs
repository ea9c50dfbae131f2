//! Wall clocks that jump by years, on all hosts at once and in both directions, must not change any lease. The test
//! uses libfaketime.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};

use crate::pod::Pod;
use crate::test_cluster::TestCluster;

const LEASE: Duration = Duration::from_secs(3);

/// The library of Debian's package `libfaketime`.
fn library() -> PathBuf {
    let folders = std::fs::read_dir("/usr/lib")
        .expect("it is there")
        .flatten();
    let found = folders
        .map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"))
        .find(|path| path.exists());
    found.expect("Debian's package libfaketime is installed")
}

/// The command that starts a program with the wall clock that is set in this file.
fn words(file: &Path) -> Vec<String> {
    vec![
        "env".into(),
        format!("LD_PRELOAD={}", library().display()),
        format!("FAKETIME_TIMESTAMP_FILE={}", file.display()),
        "FAKETIME_NO_CACHE=1".into(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".into(),
    ]
}

/// The year that such a program reads from its clock.
fn year(words: &[String]) -> i32 {
    let shown = Command::new(&words[0])
        .args(&words[1..])
        .args(["date", "+%Y"])
        .output();
    let shown = String::from_utf8(shown.expect("date runs").stdout).expect("digits");
    shown.trim().parse().expect("a year")
}

#[tokio::test]
#[ignore = "slow: needs libfaketime"]
async fn jumping_wall_clocks_change_no_lease() {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let file = dir.path().join("clock");
    let set = |to: &str| std::fs::write(&file, to).expect("the file can be written");
    set("+0");
    let words = words(&file);
    let year_now = year(&words);
    let plain: Vec<&str> = words.iter().map(String::as_str).collect();
    let mut cluster = TestCluster::new(3).started_by(&plain);
    cluster.start_founders(3);
    cluster.leader().await;
    let mut program = Command::new(plain[0]);
    program
        .args(&plain[1..])
        .arg(env!("CARGO_BIN_EXE_sidelock"));
    let pod = Pod::start_with(program, &cluster.cores(), &["--session-ttl", "4s"]).await;
    let held = pod.take("held", "lock-held").await;

    for (jump, years) in [("+4000d", 10), ("-4000d", -10), ("+0", 0)] {
        let body = json!({ "lock": "lock-short", "ttl_ms": LEASE.as_millis() as u64 });
        let before = BootClock.now();
        let short = pod.put(&format!("short{years}"), body).await;
        assert_eq!(short.status, 201, "{short:?}");
        set(jump);
        assert!(
            (year(&words) - year_now - years).abs() <= 1,
            "the clock did not jump"
        );
        let path = format!("/v1/claims/short{years}/events");
        let ended = pod.events(&path).await.until("expired").await;
        let lasted = BootClock.now().since(before);
        assert_eq!(ended["reason"], "ttl-expired", "{ended}");
        assert!(lasted >= LEASE, "a lease of {LEASE:?} lasted {lasted:?}");
        assert!(
            lasted < LEASE + Duration::from_secs(5),
            "a lease of {LEASE:?} lasted {lasted:?}"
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
