//! Runs queries that read the table in several parts, and lets the node apply commands between the parts.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::failure::ReadFailure;
use sidelock_queries::{AnyOutput, AnyQuery, QuerySource};
use sidelock_table::views::name_filter::NameFilter;

/// The table's mutex is not fair: without a pause, the next part would get it before the thread that applies.
const PAUSE: Duration = Duration::from_millis(1);
/// A sidecar reports a missing quorum if its read has no answer after some seconds.
const TURN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs one scan at a time, so that many readers delay commands no more than one.
#[derive(Debug, Default)]
pub(crate) struct Scanner(Arc<Mutex<()>>);

impl Scanner {
    /// A query with only one part neither waits nor fails.
    pub(crate) async fn run(
        &self,
        query: &AnyQuery,
        source: &(impl QuerySource + Clone + Send + Sync + 'static),
        visible: NameFilter,
    ) -> Result<AnyOutput, ReadFailure> {
        let first = query.run(source, &visible);
        if query.next_part(&first).is_none() {
            return Ok(first);
        }
        let (turns, query, source) = (self.0.clone(), query.clone(), source.clone());
        // A task of its own, because the stream of a frozen sidecar is not polled, and would keep its turn.
        let scan = tokio::spawn(async move {
            let _turn = timeout(TURN_TIMEOUT, turns.lock()).await.ok()?;
            Some(read_rest(query, first, &source, &visible, || sleep(PAUSE)).await)
        });
        scan.await.ok().flatten().ok_or(ReadFailure::Busy)
    }
}

/// Adds all further parts to the output of the first.
pub(crate) async fn read_rest<F: Future<Output = ()>>(
    mut part: AnyQuery,
    mut output: AnyOutput,
    source: &(dyn QuerySource + Sync),
    visible: &NameFilter,
    pause: fn() -> F,
) -> AnyOutput {
    while let Some(next) = part.next_part(&output) {
        pause().await;
        part = next;
        output = part.merge(output, part.run(source, visible));
    }
    output
}
