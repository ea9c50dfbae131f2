//! The short table of docs/performance.md. The report has all other rows.

use super::markdown::cell;
use super::raw::Raw;
use super::table::Table;

const HEAD: &str =
    "| | 1 worker: acquire p50, ms | 64 workers: pairs/s | × etcd |\n|---|---|---|---|\n";

struct Group {
    title: &'static str,
    /// The peer by whose rate the others are divided. It has the same TLS setting as they have.
    etcd: &'static str,
    /// Peers and their labels.
    rows: &'static [(&'static str, &'static str)],
}

const GROUPS: [Group; 2] = [
    Group {
        title: "With TLS and the chart's settings",
        etcd: "etcd-grpc-tls",
        rows: &[
            ("sidelock-tls", "Sidelock, through the cluster"),
            ("sidelock-kept-tls", "Sidelock, delegated locks"),
            ("etcd-grpc-tls", "etcd"),
        ],
    },
    Group {
        title: "Without TLS",
        etcd: "etcd-grpc",
        rows: &[
            ("sidelock", "Sidelock, through the cluster"),
            ("sidelock-kept", "Sidelock, delegated locks"),
            ("sidelock-durable", "Sidelock, durable claims"),
            ("sidelock-redis", "Sidelock, Redis client"),
            ("etcd-grpc", "etcd"),
            ("zookeeper", "ZooKeeper"),
            ("consul", "Consul"),
            ("redis", "one Redis, in memory"),
            ("redis-always", "one Redis, `appendfsync always`"),
            ("dapr", "Dapr on Redis in memory"),
        ],
    },
];

impl Group {
    /// `None` if the peer was not measured.
    fn row(&self, table: &Table, peer: &str, label: &str) -> Option<String> {
        let rate = table.figure("pairs", "64 workers", peer, "pairs_per_s")?;
        let rate = cell(Some(rate));
        let latency = cell(table.figure("single", "1 worker", peer, "acquire_p50_ms"));
        let ratio = table.ratio("pairs", "64 workers", (peer, self.etcd), "pairs_per_s");
        let ratio = cell(ratio);
        Some(format!("| {label} | {latency} | {rate} | {ratio} |\n"))
    }

    /// `None` if none of the peers was measured.
    fn markdown(&self, table: &Table) -> Option<String> {
        let rows = self.rows.iter();
        let rows: String = rows
            .filter_map(|(peer, label)| self.row(table, peer, label))
            .collect();
        (!rows.is_empty()).then(|| format!("| **{}** | | | |\n{rows}", self.title))
    }
}

pub fn markdown(raw: &Raw) -> String {
    let table = Table::new(&raw.runs);
    let rows: String = GROUPS
        .iter()
        .filter_map(|group| group.markdown(&table))
        .collect();
    format!("{HEAD}{rows}\n{}", machine(raw))
}

/// The sentence below a table.
pub fn machine(raw: &Raw) -> String {
    let fact = |name: &str| {
        raw.facts
            .machine
            .get(name)
            .map_or("unknown", String::as_str)
    };
    format!(
        "Measured on {} with {} cores ({}), {}.\n",
        fact("processor"),
        fact("cores"),
        fact("file system"),
        raw.facts.date
    )
}

/// Replaces the text between the markers with this name. `None` if there are none.
pub fn between_markers(text: &str, name: &str, new: &str) -> Option<String> {
    let [start, end] = ["start", "end"].map(|side| format!("<!-- {name}:{side} -->"));
    let (before, rest) = text.split_once(&start)?;
    let (_, after) = rest.split_once(&end)?;
    Some(format!("{before}{start}\n{new}{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::raw::Run;

    #[test]
    fn only_what_is_between_the_markers_is_replaced() {
        let text = "a\n<!-- bench:start -->\nold\n<!-- bench:end -->\nb\n";
        let new = between_markers(text, "bench", "new\n").expect("both markers are there");
        assert_eq!(new, text.replace("old", "new"));
        assert_eq!(between_markers(text, "headline", "new"), None);
    }

    #[test]
    fn every_row_names_a_peer() {
        for (peer, _) in GROUPS.iter().flat_map(|group| group.rows) {
            assert!(crate::peers::named(peer).is_some(), "{peer}");
        }
    }

    #[test]
    fn rows_with_tls_are_compared_with_etcd_with_tls() {
        let runs = [
            ("sidelock", 400.0),
            ("sidelock", 600.0),
            ("sidelock", 450.0),
            ("etcd-grpc", 90.0),
            ("sidelock-tls", 240.0),
            ("etcd-grpc-tls", 80.0),
        ];
        let runs = runs.map(|(peer, rate)| Run {
            scenario: "pairs".to_owned(),
            case: "64 workers".to_owned(),
            peer: peer.to_owned(),
            figures: [("pairs_per_s".to_owned(), rate)].into(),
            ..Run::default()
        });
        let text = markdown(&Raw {
            runs: runs.into(),
            ..Raw::default()
        });
        assert!(
            text.contains("|  | 450 (400–600) | 5 (4.44–6.67) |"),
            "{text}"
        );
        assert!(text.contains("|  | 240 | 3 |"), "{text}");
        assert!(!text.contains("Consul"), "{text}");
    }
}
