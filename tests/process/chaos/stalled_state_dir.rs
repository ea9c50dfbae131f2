//! Writes to a sidecar's state directory hang. Holders keep their claims, and nothing unsaved leaves the sidecar.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::pod::{Answer, Pod};
use sidelock_testkit::cluster::test_cluster::TestCluster;
use tokio::time::{sleep, timeout};

use crate::preload::Preload;

struct Site {
    pod: Pod,
    /// A sidecar without faults.
    other: Pod,
    _cluster: TestCluster,
    library: Preload,
    state_dir: tempfile::TempDir,
}

impl Site {
    async fn start() -> Self {
        let library = Preload::compile(include_str!("stalled_sync.c"));
        fs::create_dir(&library.control).expect("it is ours");
        let cluster = TestCluster::of(3).start().await;
        // Not in the system's temporary directory, which may be in memory.
        let state_dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("it is ours");
        // With one worker, any blocked task silences the whole sidecar.
        let launcher = [&library.launcher()[..], &["TOKIO_WORKER_THREADS=1"]].concat();
        let pod = cluster.pod().started_by(&launcher);
        Self {
            pod: pod.state_dir(state_dir.path()).start().await,
            other: cluster.pod().flags(&["--no-delegations"]).start().await,
            _cluster: cluster,
            library,
            state_dir,
        }
    }

    fn control_file(&self) -> PathBuf {
        self.library.control.join(self.pod.pid().to_string())
    }

    fn stall(&self) {
        let dir = self.state_dir.path().canonicalize().expect("it is there");
        symlink(dir, self.control_file().with_extension("files")).expect("it is ours");
        fs::write(self.control_file(), "").expect("it is ours");
    }

    async fn until_stalled(&self) {
        let has_stalled = async || fs::read(self.control_file()).ok()?.first().copied();
        self.pod.until("a stalled write", has_stalled).await;
    }

    async fn renew(&self, id: &str) -> Answer {
        let path = format!("/v1/claims/{id}/renew");
        self.pod.send(Method::POST, &path, Some(json!({}))).await
    }

    /// The claim at a restarted sidecar, once the cluster has confirmed its session.
    async fn confirmed_view(&self, id: &str) -> Value {
        let path = format!("/v1/claims/{id}");
        let view = async || {
            let answer = self.pod.try_send(Method::GET, &path, None).await?;
            (answer.body["state"] != "jeopardy").then_some(answer.body)
        };
        self.pod.until("a confirmed claim", view).await
    }

    async fn is_taken(&self, lock: &str) -> bool {
        let path = format!("/v1/locks/{lock}?consistency=linearizable");
        self.other.get(&path).await.body["state"] != "free"
    }
}

#[tokio::test]
async fn nothing_leaves_a_sidecar_before_it_is_saved() {
    let site = Site::start().await;
    // Takes the lock until it is delegated, so that the next grant needs no frame.
    for round in 0.. {
        let id = format!("warm-{round}");
        let grant = site.pod.take(&id, "local").await;
        site.pod.release(&id).await;
        if grant["local"] == true {
            break;
        }
        assert!(round < 100, "{grant}");
    }
    site.stall();
    let mut claims = pin!(async {
        let local = async {
            let answer = site.pod.put("local", json!({"lock": "local"})).await;
            assert!(!site.control_file().exists(), "answered early: {answer:?}");
            answer
        };
        let durable = json!({"lock": "job", "durable": true, "wait_ms": 20_000});
        tokio::join!(
            local,
            site.pod.put("durable-claim-0123456789abcdef", durable)
        )
    });
    let early = timeout(Duration::from_secs(1), &mut claims).await;
    assert!(early.is_err(), "{early:?}");
    site.until_stalled().await;
    assert!(!site.is_taken("job").await);
    let listed = site.pod.get("/v1/claims").await.body.to_string();
    assert!(!listed.contains(r#""granted""#), "{listed}");

    fs::remove_file(site.control_file()).unwrap();
    let (local, durable) = claims.await;
    assert_eq!(
        (local.status, durable.status),
        (201, 201),
        "{local:?} {durable:?}"
    );
}

#[tokio::test]
async fn renewals_go_on_while_the_state_directory_hangs() {
    let mut site = Site::start().await;
    let ids = ["plain", "durable-claim-0123456789abcdef"];
    for (id, is_durable) in ids.into_iter().zip([false, true]) {
        let claim = json!({"lock": id, "ttl_ms": 6_000, "durable": is_durable});
        let answer = site.pod.put(id, claim).await;
        assert_eq!(answer.status, 201, "{answer:?}");
    }
    site.stall();
    // Longer than the session and both leases.
    let renewals = async {
        for _ in 0..24 {
            for id in ids {
                let answer = site.renew(id).await;
                assert_eq!(answer.status, 200, "{answer:?}");
                assert_eq!(answer.mode, "normal", "{answer:?}");
                assert!(answer.body["safe_for_ms"].as_u64() > Some(0), "{answer:?}");
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    let (unsaved, ()) = tokio::join!(site.pod.put("new", json!({"lock": "new"})), renewals);
    assert_eq!(unsaved.status, 429, "{unsaved:?}");
    site.until_stalled().await;
    let refused = site.pod.put("later", json!({"lock": "later"})).await;
    assert!(
        refused.body.to_string().contains("state directory hangs"),
        "{refused:?}"
    );

    // The file has none of the renewals.
    site.pod.kill();
    site.pod.restart();
    let view = site.confirmed_view("plain").await;
    assert_eq!(view["state"], "granted", "{view}");
    assert!(site.is_taken("plain").await);
}

#[tokio::test]
async fn a_sidecar_saves_what_has_gathered_when_its_state_directory_is_back() {
    let mut site = Site::start().await;
    for id in ["kept", "released"] {
        let answer = site
            .pod
            .put(id, json!({"lock": id, "ttl_ms": 60_000}))
            .await;
        assert_eq!(answer.status, 201, "{answer:?}");
    }
    site.stall();
    let release = site
        .pod
        .send(Method::DELETE, "/v1/claims/released", None)
        .await;
    assert_eq!(release.status, 429, "{release:?}");
    assert!(site.is_taken("released").await);

    fs::remove_file(site.control_file()).unwrap();
    let is_free = async || (!site.is_taken("released").await).then_some(());
    site.pod.until("a free lock", is_free).await;
    site.pod.take("later", "later").await;
    site.pod.kill();
    site.pod.restart();
    for id in ["kept", "later"] {
        let view = site.confirmed_view(id).await;
        assert_eq!(view["state"], "granted", "{view}");
    }
}
