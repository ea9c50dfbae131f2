//! A cluster and a few sidecars, and the faults that are caused.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::json;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use crate::{lock_name, locks};

const CORES: u16 = 3;
/// Longer than most pauses of a process, shorter than some.
const SESSION_TTL: &str = "4s";

pub struct Setup {
    pub pods: Vec<Pod>,
    pub redis_addresses: Vec<String>,
    pub cluster: TestCluster,
    _state: tempfile::TempDir,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    LeaderKilled,
    FollowerKilled,
    LeaderStopped,
    SidecarKilled,
    SidecarStopped,
    AllKilled,
    /// One after the other, each as soon as it leads.
    TenLeadersKilled,
}

const FAULTS: [Fault; 7] = [
    Fault::LeaderKilled,
    Fault::FollowerKilled,
    Fault::LeaderStopped,
    Fault::SidecarKilled,
    Fault::SidecarStopped,
    Fault::AllKilled,
    Fault::TenLeadersKilled,
];

/// How often each fault was caused.
pub struct FaultCounts(BTreeMap<Fault, u32>);

impl FaultCounts {
    /// Every fault must have been caused.
    pub fn check_complete(&self) {
        for fault in FAULTS {
            assert!(self.0.contains_key(&fault), "never: {fault:?}");
        }
    }
}

impl fmt::Display for FaultCounts {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (fault, times) in &self.0 {
            writeln!(out, "{fault:?}: {times}")?;
        }
        Ok(())
    }
}

async fn sleep_for(ms: std::ops::Range<u64>, rng: &mut StdRng) {
    let ms = rng.random_range(ms);
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

async fn session_of(pod: &Pod) -> u64 {
    let session = async || pod.get("/v1/mode").await.body["sessions"][0]["session"].as_u64();
    pod.until("a session", session).await
}

/// Waits until a new process answers.
async fn restart_pod(pod: &mut Pod) {
    let started = BootClock.now();
    pod.restart();
    let status = async || pod.try_send(reqwest::Method::GET, "/v1/status", None).await;
    let uptime_ms = pod.until("the new process", status).await.body["uptime_ms"].as_u64();
    assert!(Duration::from_millis(uptime_ms.expect("a number")) <= BootClock.now().since(started));
}

impl Setup {
    pub async fn start(pods: usize) -> Self {
        let cluster = TestCluster::of(3).start().await;
        let state = tempfile::tempdir().expect("a temporary directory can be made");
        let mut started = Vec::new();
        let redis_addresses: Vec<String> = (0..pods)
            .map(|_| format!("127.0.0.1:{}", free_port()))
            .collect();
        for (number, redis) in redis_addresses.iter().enumerate() {
            let dir = state.path().join(format!("pod-{number}"));
            let dir = dir
                .to_str()
                .expect("temporary directories have plain names");
            // Every other sidecar has a state directory.
            let arguments = [
                "--redis",
                redis,
                "--session-ttl",
                SESSION_TTL,
                "--state-dir",
                dir,
            ];
            let arguments = if number % 2 == 0 {
                &arguments[..]
            } else {
                &arguments[..4]
            };
            started.push(cluster.pod().flags(arguments).start().await);
        }
        Self {
            pods: started,
            redis_addresses,
            cluster,
            _state: state,
        }
    }

    /// Causes each fault once and then random ones until the time is over.
    pub async fn cause_faults(&mut self, span: Duration, seed: u64) -> FaultCounts {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut counts = BTreeMap::new();
        let start = BootClock.now();
        let mut turn = 0;
        while BootClock.now().since(start) < span || turn < FAULTS.len() {
            sleep_for(300..1_500, &mut rng).await;
            let fault = *FAULTS
                .get(turn)
                .unwrap_or(&FAULTS[rng.random_range(0..FAULTS.len())]);
            println!("{:>4} s  {fault:?}", BootClock.now().since(start).as_secs());
            self.cause(fault, turn < FAULTS.len(), &mut rng).await;
            *counts.entry(fault).or_insert(0) += 1;
            turn += 1;
        }
        FaultCounts(counts)
    }

    /// Waits until a process reports the fault. A short pause leaves no trace, so only the first one of a kind lasts until then.
    async fn cause(&mut self, fault: Fault, is_first: bool, rng: &mut StdRng) {
        let leader = self.cluster.leader().await;
        let term = self.cluster.term_above(leader, 0).await;
        let pod = rng.random_range(0..self.pods.len());
        match fault {
            Fault::LeaderKilled => {
                self.restart_node(leader, rng).await;
                self.cluster.term_above(leader, term).await;
            }
            Fault::FollowerKilled => self.restart_node(leader % CORES + 1, rng).await,
            Fault::LeaderStopped => {
                self.cluster.signal(leader, Signal::STOP);
                sleep_for(500..5_000, rng).await;
                if is_first {
                    self.cluster.leader_other_than(leader).await;
                }
                self.cluster.signal(leader, Signal::CONT);
            }
            Fault::SidecarKilled => {
                self.pods[pod].kill();
                sleep_for(0..1_500, rng).await;
                restart_pod(&mut self.pods[pod]).await;
            }
            Fault::SidecarStopped => {
                let session = session_of(&self.pods[pod]).await;
                self.pods[pod].signal(Signal::STOP);
                sleep_for(500..6_000, rng).await;
                if is_first {
                    self.until_expired(session).await;
                }
                self.pods[pod].signal(Signal::CONT);
            }
            Fault::TenLeadersKilled => self.kill_ten_leaders().await,
            Fault::AllKilled => {
                (1..=CORES).for_each(|place| self.cluster.kill(place));
                self.pods.iter_mut().for_each(Pod::kill);
                (1..=CORES).for_each(|place| self.cluster.start(place, &[]));
                join_all(self.pods.iter_mut().map(restart_pod)).await;
                self.cluster.term_above(leader, term).await;
            }
        }
    }

    async fn until_expired(&self, session: u64) {
        let is_gone = async || {
            let leader = self.cluster.leader().await;
            let (_, sessions) = self.cluster.get(leader, "/v1/sessions").await?;
            let mut sessions = sessions["items"].as_array()?.iter();
            sessions.all(|it| it["session"] != session).then_some(())
        };
        self.cluster.until("the end of a session", is_gone).await;
    }

    async fn kill_ten_leaders(&mut self) {
        for _ in 0..10 {
            let leader = self.cluster.leader().await;
            self.cluster.kill(leader);
            self.cluster.leader_other_than(leader).await;
            self.cluster.start(leader, &[]);
        }
    }

    async fn restart_node(&mut self, place: u16, rng: &mut StdRng) {
        self.cluster.kill(place);
        self.cluster
            .until_reachable(place % CORES + 1, place, false)
            .await;
        sleep_for(0..2_000, rng).await;
        self.cluster.start(place, &[]);
    }

    /// After the faults every sidecar must get every lock.
    pub async fn check_recovery(&self) {
        self.cluster.leader().await;
        for (number, pod) in self.pods.iter().enumerate() {
            for lock in (0..locks()).map(lock_name) {
                let path = format!("/v1/claims/after-{number}-{lock}");
                pod.until("a lock after the faults", async || {
                    let body = json!({ "lock": lock, "ttl_ms": 60_000, "wait_ms": 10_000 });
                    let answer = pod
                        .try_send(reqwest::Method::PUT, &path, Some(body))
                        .await?;
                    (answer.body["state"] == "granted").then_some(())
                })
                .await;
                pod.send(reqwest::Method::DELETE, &path, None).await;
            }
        }
    }
}
