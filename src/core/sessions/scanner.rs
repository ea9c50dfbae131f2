//! Runs queries that read the table in several parts, and lets the node apply commands between the parts.

use std::time::Duration;

use tokio::sync::Mutex;

use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::queries::{AnyOutput, AnyQuery, QuerySource};

/// The table's mutex is not fair: without a pause, the next part would get it before the thread that applies.
const PAUSE: Duration = Duration::from_millis(1);

/// All scans take turns, so that many readers delay commands no more than one.
#[derive(Debug, Default)]
pub(crate) struct Scanner(Mutex<()>);

impl Scanner {
    /// A query with only one part does not wait.
    pub(crate) async fn run(
        &self,
        query: &AnyQuery,
        source: &(dyn QuerySource + Sync),
        visible: &NameFilter,
    ) -> AnyOutput {
        let mut output = query.run(source, visible);
        let mut next = query.next_part(&output);
        while let Some(part) = next {
            let _turn = self.0.lock().await;
            tokio::time::sleep(PAUSE).await;
            output = part.merge(output, part.run(source, visible));
            next = part.next_part(&output);
        }
        output
    }
}
