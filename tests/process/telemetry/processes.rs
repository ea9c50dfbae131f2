//! A node and its sidecars with one environment: requests with trace headers, and the output of all processes.

use rustix::process::Signal;
use serde_json::{Value, json};
use sidelock_testkit::cluster::http;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;

pub struct Processes {
    pods: Vec<Pod>,
    pub cluster: TestCluster,
    pub client: reqwest::Client,
}

impl Processes {
    pub async fn start(env: &[(&str, &str)]) -> Self {
        Self {
            pods: Vec::new(),
            cluster: TestCluster::of(1).env(env).start_ready().await,
            client: http::client(),
        }
    }

    /// Starts a sidecar. Returns its URL once it has a session.
    pub async fn sidecar(&mut self, identity: &str) -> String {
        let pod = self.cluster.pod().tcp().flags(&["--identity", identity]);
        let pod = pod.start().await;
        let url = pod.url("");
        self.pods.push(pod);
        url
    }

    /// Claims a lock with this `traceparent` header. Returns the status and the body.
    pub async fn claim(&self, url: &str, id: &str, body: Value, traceparent: &str) -> (u16, Value) {
        let put = self.client.put(format!("{url}/v1/claims/{id}")).json(&body);
        let answer = put
            .header("traceparent", traceparent)
            .send()
            .await
            .expect("an answer");
        let status = answer.status().as_u16();
        (status, answer.json().await.expect("JSON"))
    }

    pub async fn release(&self, url: &str, id: &str) -> u16 {
        let answer = self
            .client
            .delete(format!("{url}/v1/claims/{id}"))
            .send()
            .await;
        answer.expect("an answer").status().as_u16()
    }

    pub async fn get(&self, url: &str) -> Result<Value, reqwest::Error> {
        self.client.get(url).send().await?.json().await
    }

    /// Metrics come with their exemplars.
    pub async fn text(&self, url: &str) -> String {
        self.negotiate(url, "application/openmetrics-text, */*")
            .await
            .1
    }

    /// Returns the content type and the body.
    pub async fn negotiate(&self, url: &str, accept: &str) -> (String, String) {
        let answer = self.client.get(url).header("accept", accept).send().await;
        let answer = answer.expect("an answer");
        let content_type = answer.headers()["content-type"].to_str().expect("ASCII");
        (content_type.to_owned(), answer.text().await.expect("text"))
    }

    /// Reads a page until it is as expected.
    pub async fn text_when(&self, url: &str, is_expected: impl Fn(&str) -> bool) -> String {
        until("the expected text", async || {
            Some(self.text(url).await).filter(|text| is_expected(text))
        })
        .await
    }

    /// Waits for a log line. A thread writes the log, so a line can appear after the effect that it reports.
    pub async fn until_logged(&self, words: &str) {
        until(words, async || self.log().find(words)).await;
    }

    /// Sets or deletes the policy of a prefix.
    pub async fn set_policy(&self, prefix: &str, policy: Option<Value>) {
        let url = self.cluster.url(1, &format!("/v1/policies/{prefix}"));
        let request = match policy {
            Some(policy) => self.client.put(url).json(&policy),
            None => self.client.delete(url),
        };
        let answer = request.send().await.expect("an answer");
        assert_eq!(answer.status(), 204);
    }

    /// What all processes have logged so far.
    pub fn log(&self) -> String {
        let pods = self.pods.iter().map(Pod::read_log);
        pods.chain([self.cluster.read_log(1)]).collect()
    }

    /// Stops all processes gracefully, so that they export their last spans.
    pub async fn finish(&mut self) {
        // Sidecars first, because they have to close their sessions.
        for pod in self.pods.iter_mut().rev() {
            pod.signal(Signal::TERM);
            pod.wait_for_exit().await;
        }
        self.cluster.stop(1).await;
    }
}

/// The body of an exclusive claim that waits for this long.
pub fn waiting(lock: &str, wait_ms: u64) -> Value {
    json!({"lock": lock, "wait_ms": wait_ms, "ttl_ms": 60_000})
}
