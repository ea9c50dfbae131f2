//! Reads Sidelock's metrics from /metrics.

use std::collections::BTreeMap;

use hyper::Method;
use serde_json::Value;

use crate::clients::http;

/// Metrics of a sidecar: local grants, frames to nodes, and operations in these frames.
pub const LOCAL_GRANTS: &str = "sidelock_local_grants_total";
pub const FRAMES_SENT: &str = "sidelock_core_frames_sent_total";
pub const OPERATIONS_SENT: &str = "sidelock_core_operations_sent_total";
/// Metrics of a node: log entries, purged entries, syncs and the term.
pub const LAST_INDEX: &str = "sidelock_raft_last_index";
pub const PURGED_INDEX: &str = "sidelock_raft_purged_index";
pub const LOG_SYNCS: &str = "sidelock_log_syncs_total";
pub const SERVING: &str = "sidelock_raft_serving";
pub const TERM: &str = "sidelock_raft_term";
/// Metrics of a node: the last entries in its table and in its newest snapshot.
pub const APPLIED_INDEX: &str = "sidelock_raft_applied_index";
pub const SNAPSHOT_INDEX: &str = "sidelock_raft_snapshot_index";
/// Metric of a node: the snapshots that it has written.
pub const SNAPSHOTS: &str = "sidelock_snapshots_total";
/// Metrics of a node: sessions that it has ended, and times that it fell behind.
pub const SESSIONS_EXPIRED: &str = "sidelock_sessions_expired_total";
pub const JEOPARDIES: &str = "sidelock_jeopardy_total";
pub const STALLS: &str = "sidelock_stalls_total";

pub type Counters = BTreeMap<String, f64>;

pub async fn scrape(url: &str) -> anyhow::Result<Counters> {
    let answer = http::once(Method::GET, url, "/metrics", &Value::Null).await?;
    Ok(parse(&String::from_utf8_lossy(&answer.body)))
}

/// Adds up the values of all labels.
pub fn parse(text: &str) -> Counters {
    let mut counters = Counters::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else {
            continue;
        };
        let name = series.split('{').next().unwrap_or(series);
        if let Ok(value) = value.parse::<f64>() {
            *counters.entry(name.to_owned()).or_default() += value;
        }
    }
    counters
}

/// The increase of a counter. `None` if the counter does not exist.
pub fn grown(before: &Counters, after: &Counters, name: &str) -> Option<f64> {
    Some(after.get(name)? - before.get(name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_summed_and_comments_left_out() {
        let text = "# HELP a b\na_total{x=\"1\"} 2\na_total{x=\"2\"} 3\nb 1.5\n# EOF\n";
        let counters = parse(text);
        assert_eq!(counters.get("a_total"), Some(&5.0));
        assert_eq!(counters.get("b"), Some(&1.5));
        let later = parse("a_total 9\n");
        assert_eq!(grown(&counters, &later, "a_total"), Some(4.0));
        assert_eq!(grown(&counters, &later, "missing"), None);
    }
}
