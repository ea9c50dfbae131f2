//! The queries behind the web page `/ui`.

use serde_json::{Value, json};

use sidelock_config::limits;
use sidelock_queries::contention::GetContention;
use sidelock_queries::deadlocks::ListDeadlockCycles;
use sidelock_queries::lock_order::GetLockOrder;
use sidelock_queries::sessions::ListSessions;
use sidelock_queries::waits::GetWaits;
use sidelock_queries::{AnyOutput, AnyQuery, ListedQuery};
use sidelock_table::views::contention::TimeWindow;
use sidelock_views::contention::{ContentionBody, ContentionScope};
use sidelock_views::freshness::Freshness;
use sidelock_views::lock_order::LockOrderBody;
use sidelock_views::sessions::SessionList;
use sidelock_views::waits::{DeadlockList, WaitGraphBody};

pub struct Panel {
    /// The key of its JSON in the data of the page.
    pub key: &'static str,
    pub query: AnyQuery,
    to_json: Box<dyn Fn(Freshness, AnyOutput) -> Value + Send + Sync>,
}

impl Panel {
    fn new<Q: ListedQuery>(
        key: &'static str,
        query: Q,
        to_json: fn(Freshness, &Q::Output) -> Value,
    ) -> Self {
        Self {
            key,
            query: query.erase(),
            to_json: Box::new(move |freshness, output| to_json(freshness, &output.take::<Q>())),
        }
    }

    /// Converts the output of [`Self::query`].
    pub fn json(&self, freshness: Freshness, output: AnyOutput) -> Value {
        (self.to_json)(freshness, output)
    }
}

pub fn overview_panels() -> [Panel; 5] {
    let contention = GetContention {
        window: TimeWindow::Minute,
        limit: limits::CONTENDED_DEFAULT,
    };
    let deadlocks = ListDeadlockCycles::new(limits::DEADLOCKS_DEFAULT);
    [
        Panel::new("contention", contention, |freshness, view| {
            json!(ContentionBody::new(
                freshness,
                ContentionScope::Cluster,
                view
            ))
        }),
        Panel::new("deadlocks", deadlocks, |freshness, view| {
            json!(DeadlockList::new(freshness, &view.deadlocks))
        }),
        Panel::new("lock_order", GetLockOrder, |freshness, view| {
            json!(LockOrderBody::new(freshness, view))
        }),
        // Without local waiters: an open page would otherwise take back every delegation several times a second.
        Panel::new("waits", GetWaits::default(), |freshness, view| {
            json!(WaitGraphBody::new(freshness, view))
        }),
        Panel::new("sessions", ListSessions, |freshness, view| {
            json!(SessionList::new(freshness, view))
        }),
    ]
}
