//! `sidelock replay`: a backup alone explains what happened in a cluster.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sidelock_testkit::cluster::child::{TimedCommand, TimedPipe};
use sidelock_testkit::cluster::http;

use crate::dev_cluster::DevCluster;
use crate::fake_sidecar::sidelock;

const LOCK: &str = "orders/42";

fn run(arguments: &[&str]) -> Output {
    let output = sidelock()
        .args(arguments)
        .output_in_time()
        .expect("it runs");
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {output:?}");
    output
}

/// A worker holds a lock while the leader is killed. Then the worker is paused, so another one gets the lock. Writes a backup
/// after that.
fn record_incident(backup: &str) {
    let mut cluster = DevCluster::start(&["--nodes", "3", "--sidecars", "2"]);
    let status = cluster.next_status();
    let mut paused = sidelock()
        .args(["run", "--url", &cluster.url(1), "--ttl", "3s", LOCK, "--"])
        .args(["sh", "-c", "echo held; read line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut line = String::new();
    let stdout = paused.stdout.as_mut().expect("it is piped");
    BufReader::new(TimedPipe(stdout))
        .read_line(&mut line)
        .expect("a line");
    assert_eq!(line, "held\n");

    status.run("Stop the leader");
    let status = cluster.next_status();
    let pid = Pid::from_child(&paused);
    kill_process(pid, Signal::STOP).expect("it runs");
    run(&[
        "run",
        "--url",
        &cluster.url(2),
        "-w",
        "60s",
        LOCK,
        "--",
        "true",
    ]);
    run(&["backup", "--core-url", status.leader_url(), "--out", backup]);
    paused.kill().expect("it is ours");
    paused.wait().expect("it is ours");
}

#[test]
fn a_backup_explains_how_a_paused_worker_lost_its_lock() {
    let dir = tempfile::tempdir().expect("a directory");
    let backup = dir.path().join("backup");
    let backup = backup.to_str().expect("text");
    record_incident(backup);
    let grants = check_printed_events(backup);
    check_served_revisions(backup, &grants);
}

/// Returns the events in which the two workers got the lock.
fn check_printed_events(backup: &str) -> [Value; 2] {
    let replay = |arguments: &[&str]| {
        let output = run(&[&["replay", backup, "--lock", LOCK], arguments].concat());
        String::from_utf8(output.stdout).expect("text")
    };
    let lines = replay(&["--json"]);
    let lines = lines.lines().map(serde_json::from_str);
    let mut lines: Vec<Value> = lines.collect::<Result<_, _>>().expect("lines of JSON");
    let lock = lines.pop().expect("the state of the lock");
    assert_eq!(
        (&lock["name"], &lock["state"]),
        (&json!(LOCK), &json!("free"))
    );
    assert!(
        lines.iter().all(|event| event["time"].is_string()),
        "{lines:?}"
    );
    lines.retain(|event| event["event"] != "queued");
    let what =
        |event: &Value| [&event["event"], &event["cause"], &event["identity"]].map(Value::clone);
    let expected = [
        [json!("granted"), Value::Null, json!("sidecar-1")],
        [json!("ended"), json!("lease-expired"), json!("sidecar-1")],
        [json!("granted"), Value::Null, json!("sidecar-2")],
        [json!("ended"), json!("released"), json!("sidecar-2")],
    ];
    assert_eq!(lines.iter().map(what).collect::<Vec<_>>(), expected);
    let token = |event: &Value| event["locks"][0]["token"].as_u64().expect("a token");
    assert!(token(&lines[0]) < token(&lines[2]), "{lines:?}");

    let until = lines[0]["revision"].to_string();
    let text = replay(&["--until", &until]);
    let holder = lines[0]["claim_id"].as_str().expect("text");
    assert!(
        text.contains(&format!("{LOCK}: held by sh ({holder}) on sidecar-1")),
        "{text}"
    );
    assert!(!text.contains("lease-expired"), "{text}");
    let text = replay(&[]);
    let lost = format!(
        "{LOCK} (token {})  sh ({holder})  on sidecar-1  lease-expired",
        token(&lines[0])
    );
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words(&text).contains(&words(&lost)), "{text}");
    [lines[0].clone(), lines[2].clone()]
}

fn check_served_revisions(backup: &str, [first, second]: &[Value; 2]) {
    let server = ReplayServer::start(Path::new(backup));
    let status = server.expect(200, "GET", "/v1/replay", None);
    assert_eq!(status["current"], status["last"]);
    let holders = || {
        let lock = server.expect(200, "GET", "/v1/locks/orders%2F42", None);
        let holders = lock["holders"].as_array().expect("holders").iter();
        holders
            .map(|holder| holder["claim_id"].clone())
            .collect::<Vec<_>>()
    };
    let go = |to: Value| server.expect(200, "POST", "/v1/replay", Some(to));
    assert_eq!(holders(), [json!(null); 0]);
    go(json!({ "revision": first["revision"] }));
    assert_eq!(holders(), [first["claim_id"].clone()]);
    // The other worker may have joined the queue in between.
    while holders() != [second["claim_id"].clone()] {
        go(json!({ "next": LOCK }));
    }
    let there = go(json!({ "revision": second["revision"] }));
    let back = go(json!({ "previous": LOCK }));
    assert!(back["current"]["revision"].as_u64() < there["current"]["revision"].as_u64());
    assert!(back["current"]["time"].is_string(), "{back}");

    go(json!({ "revision": second["revision"] }));
    for (path, part) in [
        ("/v1/locks", "items"),
        ("/v1/locks/orders%2F42/why", "holders"),
        ("/v1/locks/orders%2F42/history", "items"),
        ("/v1/history?prefix=orders/", "items"),
        ("/v1/sessions", "items"),
    ] {
        let body = server.expect(200, "GET", path, None);
        assert_ne!(body[part], json!([]), "{path}: {body}");
    }
    for path in [
        "/v1/deadlocks",
        "/v1/waits",
        "/v1/held-locks",
        "/v1/lock-order",
        "/v1/policies",
        "/v1/closures",
        "/v1/contention",
    ] {
        server.expect(200, "GET", path, None);
    }
    let reason = json!({ "reason": "a test" });
    for (status, method, path, body) in [
        (405, "POST", "/v1/locks/orders%2F42/break", Some(reason)),
        (405, "DELETE", "/v1/policies/a", None),
        (
            400,
            "POST",
            "/v1/replay",
            Some(json!({ "revision": u64::MAX })),
        ),
        (400, "POST", "/v1/replay", Some(json!({ "sideways": LOCK }))),
        (
            404,
            "POST",
            "/v1/replay",
            Some(json!({ "next": "never used" })),
        ),
        (400, "GET", "/v1/locks?consistency=linearizable", None),
        (404, "GET", "/v1/cluster", None),
    ] {
        let problem = server.expect(status, method, path, body);
        assert_eq!(problem["status"], status, "{method} {path}");
    }
}

/// A running `sidelock replay --http`.
struct ReplayServer {
    process: Child,
    url: String,
    runtime: tokio::runtime::Runtime,
}

impl ReplayServer {
    fn start(backup: &Path) -> Self {
        let mut process = sidelock()
            .arg("replay")
            .arg(backup)
            .args(["--http", "127.0.0.1:0", "--lock", LOCK])
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let stdout = process.stdout.as_mut().expect("it is piped");
        let mut line = String::new();
        BufReader::new(TimedPipe(stdout))
            .read_line(&mut line)
            .expect("a line");
        let (_, url) = line.split_once(" on ").expect("it names the address");
        let url = url.trim().strip_suffix("/ui#lock=orders%2F42");
        Self {
            process,
            url: url.expect("the page with the lock").to_owned(),
            runtime: tokio::runtime::Runtime::new().expect("a runtime"),
        }
    }

    /// Sends a request and returns the body.
    fn expect(&self, status: u16, method: &str, path: &str, body: Option<Value>) -> Value {
        let method = method.parse().expect("a method");
        let mut request = http::client().request(method, format!("{}{path}", self.url));
        if let Some(body) = &body {
            request = request.json(body);
        }
        self.runtime.block_on(async {
            let response = request.send().await.expect("it answers");
            let found = response.status().as_u16();
            let text = response.text().await.expect("a body");
            assert_eq!(found, status, "{path} {body:?}: {text}");
            serde_json::from_str(&text).expect("JSON")
        })
    }
}

impl Drop for ReplayServer {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}
