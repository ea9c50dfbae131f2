//! The parts of responses that commands read. Unknown fields are ignored, and a field that a released server lacks is optional.
//! `--json` prints the response itself, so that the fields of newer servers are not lost.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::admin_client::ClientError;
pub use crate::admin_client::parse;

pub fn parse_all<T: DeserializeOwned>(items: &[Value]) -> Result<Vec<T>, ClientError> {
    items.iter().map(parse).collect()
}

#[derive(Deserialize)]
pub struct Page<T> {
    pub items: Vec<T>,
    pub next_cursor: Option<String>,
}

#[derive(Deserialize)]
pub struct Lock {
    pub name: String,
    pub state: String,
    pub holders: Vec<LockClaim>,
    #[serde(default)]
    pub holder_count: usize,
    pub queue: Vec<LockClaim>,
    pub queue_length: u64,
    pub consistency: String,
    pub age_ms: u64,
}

/// The program behind a claim. What it has not sent is empty.
#[derive(Deserialize, Default)]
#[serde(default)]
pub struct App {
    pub service: String,
    pub program: String,
    pub pid: Option<u32>,
    pub thread: String,
    pub call_site: String,
}

impl App {
    /// `worker.py[4242]`.
    pub fn process(&self) -> String {
        match self.pid {
            Some(pid) => format!("{}[{pid}]", self.program),
            None => self.program.clone(),
        }
    }
}

/// A holder or a waiter.
#[derive(Deserialize)]
pub struct LockClaim {
    pub claim_id: String,
    pub mode: String,
    pub token: Option<u64>,
    pub owner: String,
    pub identity: String,
    #[serde(default)]
    pub app: App,
    pub value: Option<String>,
    #[serde(default)]
    pub metadata: BTreeMap<String, String>,
}

#[derive(Deserialize)]
pub struct Explanation {
    pub name: String,
    pub why: String,
    pub holders: Vec<ExplainedHolder>,
    pub queue: Vec<ExplainedWaiter>,
    #[serde(default)]
    pub history: Vec<HistoryRecord>,
    pub consistency: String,
    pub age_ms: u64,
}

#[derive(Deserialize)]
pub struct ExplainedHolder {
    #[serde(flatten)]
    pub claim: LockClaim,
    pub held_ms: u64,
    pub delegated: bool,
    pub breaking: bool,
    pub user: Option<DelegationUser>,
}

/// The claim that holds a delegated lock.
#[derive(Deserialize)]
pub struct DelegationUser {
    pub claim_id: String,
}

#[derive(Deserialize)]
pub struct ExplainedWaiter {
    #[serde(flatten)]
    pub claim: LockClaim,
    pub position: u64,
    pub why: String,
}

#[derive(Deserialize)]
pub struct HistoryRecord {
    pub revision: u64,
    pub time: Option<String>,
    pub event: String,
    #[serde(default)]
    pub cause: String,
    pub locks: Vec<ClaimedLock>,
    pub claim_id: String,
    pub owner: String,
    pub identity: String,
    #[serde(default)]
    pub trace_id: String,
    #[serde(default)]
    pub app: App,
    pub waited_ms: Option<u64>,
    pub held_ms: Option<u64>,
    #[serde(default)]
    pub note: String,
}

#[derive(Deserialize)]
pub struct ClaimedLock {
    pub name: String,
    pub token: Option<u64>,
}

#[derive(Deserialize)]
pub struct ListedClaim {
    pub claim_id: String,
    pub state: String,
    pub reason: Option<String>,
    pub locks: Vec<ClaimedLock>,
    pub expires_in_ms: Option<u64>,
    pub safe_for_ms: Option<u64>,
}

#[derive(Deserialize)]
pub struct BreakResult {
    pub outcome: String,
    pub detail: String,
}

#[derive(Deserialize)]
pub struct TokenCheck {
    pub current: bool,
    pub held: bool,
    pub newest: Option<u64>,
}

#[derive(Deserialize)]
pub struct DrainProgress {
    pub claims_granted: u64,
    pub stops_in_ms: Option<u64>,
}

#[derive(Deserialize)]
pub struct ModeReport {
    pub mode: String,
}

/// A policy or a closure.
#[derive(Deserialize)]
pub struct PrefixRule {
    pub prefix: String,
}

#[derive(Deserialize)]
pub struct ListedSession {
    pub session: u64,
}

#[derive(Deserialize)]
pub struct Health {
    /// Other services lack it.
    #[serde(rename = "status")]
    _status: String,
}
