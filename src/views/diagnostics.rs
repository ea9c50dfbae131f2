//! JSON of diagnostic queries: each kind of result has its own body.

use serde::Serialize;

use super::contention::{ContentionBody, ContentionScope};
use super::explanation::LockExplanationBody;
use super::freshness::Freshness;
use super::lock_order::LockOrderBody;
use super::sessions::SessionList;
use super::waits::{DeadlockList, WaitGraphBody};
use sidelock_table::views::contention::TimeWindow;
use sidelock_table::views::diagnostics::{DiagnosticQuery, DiagnosticResult};

/// The queries behind the web page `/ui`, each with the key of its result.
pub fn overview_queries(contended: u32, deadlocks: u32) -> [(&'static str, DiagnosticQuery); 5] {
    let window = TimeWindow::Minute;
    let limit = contended;
    [
        ("contention", DiagnosticQuery::Contention { window, limit }),
        ("deadlocks", DiagnosticQuery::Deadlocks { limit: deadlocks }),
        ("lock_order", DiagnosticQuery::LockOrder),
        ("waits", DiagnosticQuery::Waits),
        ("sessions", DiagnosticQuery::Sessions),
    ]
}

/// The body of one kind of result, without a wrapper.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum DiagnosticBody<'a> {
    /// `GET /v1/deadlocks`
    Deadlocks(DeadlockList<'a>),
    /// `GET /v1/lock-order`
    Order(LockOrderBody<'a>),
    /// `GET /v1/waits`
    Waits(WaitGraphBody<'a>),
    /// `GET /v1/sessions`
    Sessions(SessionList<'a>),
    /// `GET /v1/locks/{name}/why`
    Explanation(LockExplanationBody<'a>),
    /// `GET /v1/contention?scope=cluster`
    Contention(ContentionBody<'a>),
}

impl<'a> DiagnosticBody<'a> {
    /// Converts the result of a query.
    pub fn new(freshness: Freshness, result: &'a DiagnosticResult) -> Self {
        match result {
            DiagnosticResult::Deadlocks(deadlocks) => {
                Self::Deadlocks(DeadlockList::new(freshness, deadlocks))
            }
            DiagnosticResult::LockOrder(order) => Self::Order(LockOrderBody::new(freshness, order)),
            DiagnosticResult::Waits(waits) => Self::Waits(WaitGraphBody::new(freshness, waits)),
            DiagnosticResult::Sessions(sessions) => {
                Self::Sessions(SessionList::new(freshness, sessions))
            }
            DiagnosticResult::LockExplanation(explanation) => {
                Self::Explanation(LockExplanationBody::new(freshness, explanation))
            }
            DiagnosticResult::Contention(contention) => Self::Contention(ContentionBody::new(
                freshness,
                ContentionScope::Cluster,
                contention,
            )),
        }
    }
}
