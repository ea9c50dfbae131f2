//! A node and sidecars with small bounds, and names that were never used.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};
use sidelock::core::storage::rocksdb_engine::EngineSizes;
use sidelock_testkit::cluster::pod::{Answer, Pod};
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::test_cluster::TestCluster;

pub const HISTORY_RECORDS: u32 = 100;
pub const ENGINE_SIZES: EngineSizes = EngineSizes {
    memtable_bytes: 128 << 10,
    text_log_bytes: 96 << 10,
    manifest_bytes: 1 << 10,
};

pub struct Deployment {
    /// Its memory budget is larger than the table's quota.
    pub pod: Pod,
    /// Its memory budget runs out before that quota.
    pub small_pod: Pod,
    pub redis: String,
    pub cluster: TestCluster,
    pub state_dir: tempfile::TempDir,
}

impl Deployment {
    pub async fn start() -> Self {
        let builder = TestCluster::of(1).configure(|config| {
            config.engine_sizes = ENGINE_SIZES;
            config.log_retention.entries_per_snapshot = 150;
            config.log_retention.entries_retained = 10;
            config.history.records = HISTORY_RECORDS;
            config.table_quota = Some(2 << 20);
        });
        let cluster = builder.start_in_process().await;
        cluster.until_finalized().await;
        let quota = async || {
            cluster
                .metric(1, "sidelock_table_quota_bytes")
                .await
                .filter(|it| *it > 0.0)
        };
        cluster.until("the quota", quota).await;
        // Not in /tmp: on a tmpfs, the state file is rewritten at a much greater size.
        let state_dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let redis = format!("127.0.0.1:{}", free_port());
        let with_budget = |size: &str| {
            cluster
                .pod()
                .flags(&["--session-ttl", "2m", "--memory-budget", size])
        };
        let pod = with_budget("16Mi").flags(&["--redis", &redis]);
        let pod = pod.state_dir(state_dir.path()).start().await;
        let small_pod = with_budget("2Mi").start().await;
        Self {
            pod,
            small_pod,
            redis,
            cluster,
            state_dir,
        }
    }

    pub async fn metric(&self, series: &str) -> f64 {
        self.cluster.metric(1, series).await.expect(series)
    }

    /// A `GET` at the node, which must succeed.
    pub async fn read(&self, path: &str) -> Value {
        let (status, body) = self.cluster.get(1, path).await.expect(path);
        assert_eq!(status, 200, "{path}: {body}");
        body
    }

    /// Returns the id of a new claim, which must be granted.
    pub async fn take(&self, body: Value) -> String {
        let (id, answer) = claim(&self.pod, body).await;
        assert_eq!(answer.status, 201, "{answer:?}");
        id
    }

    /// One owner takes a new lock of each outer class and then of each inner class, and releases all.
    pub async fn nest(&self, outer: &[String], inner: &[String]) {
        let (owner, mut ids) = (new_word(), Vec::new());
        for classes in [outer, inner] {
            ids.push(
                self.take(json!({ "locks": new_locks(classes), "owner": owner }))
                    .await,
            );
        }
        for id in ids {
            self.pod.release(&id).await;
        }
    }
}

/// The lease and the wait outlast any pause of a busy machine.
pub async fn claim(pod: &Pod, mut body: Value) -> (String, Answer) {
    (body["ttl_ms"], body["wait_ms"]) = (json!(600_000), json!(45_000));
    let id = new_word();
    let answer = pod.put(&id, body).await;
    (id, answer)
}

pub fn new_word() -> String {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    format!("w{:06}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// The field `locks` of a claim, with a new name in each of the classes.
pub fn new_locks(classes: &[impl AsRef<str>]) -> Value {
    let names = classes
        .iter()
        .map(|it| format!("{}:{}", it.as_ref(), new_word()));
    names.map(|name| json!({ "name": name })).collect()
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().expect("a list")
}
