//! Calls the operator ports of a cluster's nodes, and waits for what they report.

use serde_json::{Value, json};
use sidelock_table::version::NEWEST;

use super::http;
use super::test_cluster::TestCluster;
use super::wait::{retry, until};
use crate::retries::report_retry;

/// A member in `GET /v1/cluster`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberInfo {
    pub node: u64,
    pub incarnation: u64,
    pub voter: bool,
}

impl TestCluster {
    /// Waits for a leader that serves.
    pub async fn leader(&self) -> u16 {
        self.leader_other_than(0).await
    }

    /// Waits for a leader other than `former`.
    pub async fn leader_other_than(&self, former: u16) -> u16 {
        self.until("a leader", async || {
            for node_id in self.node_ids() {
                let may_lead = node_id != former && self.is_started(node_id);
                if may_lead && self.metric(node_id, "sidelock_raft_serving").await == Some(1.0) {
                    return Some(node_id);
                }
            }
            None
        })
        .await
    }

    /// The metrics; `None` if the node does not answer.
    pub async fn metrics(&self, node_id: u16) -> Option<String> {
        Some(self.get_text(node_id, "/metrics").await?.1)
    }

    /// The value of a series, whose name includes its labels.
    pub async fn metric(&self, node_id: u16, series: &str) -> Option<f64> {
        let text = self.metrics(node_id).await?;
        let mut lines = text.lines();
        lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
    }

    /// Whether the node reports a failed write.
    pub async fn has_failed_disk(&self, node_id: u16) -> bool {
        self.metric(node_id, "sidelock_storage_failed").await == Some(1.0)
    }

    /// Status and body of a `GET`; `None` if the node does not answer.
    pub async fn get(&self, node_id: u16, path: &str) -> Option<(u16, Value)> {
        let (status, text) = self.get_text(node_id, path).await?;
        Some((status, serde_json::from_str(&text).ok()?))
    }

    async fn get_text(&self, node_id: u16, path: &str) -> Option<(u16, String)> {
        http::send(self.client().get(self.url(node_id, path))).await
    }

    /// The body of `GET /v1/cluster`.
    pub async fn status(&self, node_id: u16) -> Option<Value> {
        self.get(node_id, "/v1/cluster").await.map(|(_, body)| body)
    }

    /// Waits until a node knows a term above `earlier`, and returns it.
    pub async fn term_above(&self, node_id: u16, earlier: u64) -> u64 {
        let term = async || {
            self.status(node_id).await?["term"]
                .as_u64()
                .filter(|term| *term > earlier)
        };
        self.until("a later term", term).await
    }

    /// Waits until the node `at` reports that another one answers, or that it does not.
    pub async fn until_reachable(&self, at: u16, node_id: u16, is_reachable: bool) {
        self.until("a report about a member", async || {
            let status = self.status(at).await?;
            let mut members = status["members"].as_array()?.iter();
            (members.find(|it| it["node"] == node_id)?["reachable"] == is_reachable).then_some(())
        })
        .await;
    }

    pub async fn members(&self, node_id: u16) -> Vec<MemberInfo> {
        let status = self.status(node_id).await.unwrap_or_default();
        let members = status["members"].as_array().cloned().unwrap_or_default();
        let seen = members.iter().map(|member| MemberInfo {
            node: member["node"].as_u64().unwrap_or(0),
            incarnation: member["incarnation"].as_u64().unwrap_or(0),
            voter: member["role"] == "voter",
        });
        seen.collect()
    }

    /// Status and body of a `POST`. Follows redirects.
    pub async fn post(&self, node_id: u16, path: &str, body: &Value) -> (u16, Value) {
        let request = self.client().post(self.url(node_id, path)).json(body);
        let answer = request.send().await.expect("the node answers");
        let status = answer.status().as_u16();
        (status, answer.json().await.unwrap_or_default())
    }

    /// Sends a `PUT`, which must succeed.
    pub async fn put(&self, node_id: u16, path: &str, body: &Value) {
        let request = self.client().put(self.url(node_id, path)).json(body);
        let answer = request.send().await.expect("the node answers");
        assert!(answer.status().is_success(), "{path}: {answer:?}");
    }

    /// Changes the membership, which must succeed.
    pub async fn change(&self, at: u16, verb: &str, node: u16) {
        let path = format!("/v1/cluster/{verb}");
        let request = json!({ "node": node });
        // On a busy machine, an election can take longer than a node waits for its end. Then nothing has changed, and
        // an operator repeats the command.
        let leaderless =
            |status, body: &Value| status == 503 && body["detail"] == "no leader is known";
        let (mut status, mut body) = self.post(at, &path, &request).await;
        for _ in 0..4 {
            if !leaderless(status, &body) {
                break;
            }
            report_retry(&format!("no leader for `{verb}`"));
            (status, body) = self.post(at, &path, &request).await;
        }
        assert_eq!(status, 200, "{verb} {node}: {body}");
    }

    /// Commits an entry at the current leader.
    pub async fn commits(&self, at: u16) -> bool {
        let body = json!({ "reason": "to commit an entry" });
        let sent = self
            .client()
            .post(self.url(at, "/v1/locks/probe/break"))
            .json(&body)
            .send();
        sent.await
            .is_ok_and(|answer| answer.status().as_u16() == 200)
    }

    /// Repeats `look` until it returns a value.
    pub async fn until<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        retry(what, look).await
    }

    /// Waits until the node is not ready for a reason with these words.
    pub async fn not_ready(&self, node_id: u16, words: &str) -> String {
        self.until(words, async || {
            let (status, problem) = self.get(node_id, "/readyz").await?;
            let why = problem["detail"].as_str()?.to_owned();
            (status == 503 && why.contains(words)).then_some(why)
        })
        .await
    }

    /// A leader needs only a majority, so another founder may not have received the membership yet.
    pub(super) async fn until_formed(&self) {
        for node_id in self.founders() {
            self.until("the membership at each founder", async || {
                let voters = self.metric(node_id, "sidelock_raft_voters").await?;
                (voters > 0.0).then_some(())
            })
            .await;
        }
        self.leader().await;
    }

    /// Waits until all founders are ready.
    pub async fn until_ready(&self) {
        for node_id in self.founders() {
            self.until_answer(node_id, "/readyz", 200, "").await;
        }
    }

    /// Waits until a node answers a probe or a scraper with this status and these words.
    pub async fn until_answer(&self, node_id: u16, path: &str, status: u16, words: &str) {
        until(&format!("{status} {words} at node {node_id}"), async || {
            let answer = self.get_text(node_id, path).await?;
            (answer.0 == status && answer.1.contains(words)).then_some(())
        })
        .await;
    }

    /// Waits until a new cluster has the newest table version.
    pub async fn until_finalized(&self) {
        let is_newest = async || (self.status(1).await?["table_version"] == NEWEST).then_some(());
        self.until("the newest table version", is_newest).await;
    }

    pub async fn until_applied(&self, node_id: u16, index: u64) {
        let applied = async || self.status(node_id).await?["applied"].as_u64();
        let has_entry = async || applied().await.filter(|it| *it >= index);
        self.until(&format!("entry {index} at node {node_id}"), has_entry)
            .await;
    }

    pub async fn until_logged(&self, node_id: u16, words: &str) {
        let logged = async || self.read_log(node_id).find(words);
        until(&format!("{words:?} from node {node_id}"), logged).await;
    }
}
