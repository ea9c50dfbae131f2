//! Writes report.md. Every median comes with its minimum and maximum.

use std::fmt::Write;

use super::raw::{Raw, UNSUPPORTED};
use super::table::{Case, Spread, Table};

/// The figures of each scenario with their headings. For scenarios that are not listed, all figures are shown.
const COLUMNS: &[(&str, &[(&str, &str)])] = &[
    (
        "single",
        &[
            ("acquire_p50_ms", "p50 ms"),
            ("acquire_p99_ms", "p99 ms"),
            ("acquire_max_ms", "max ms"),
        ],
    ),
    ("pairs", PAIRS),
    ("new-names", PAIRS),
    ("steady", PAIRS),
    (
        "hot",
        &[
            ("gap_mean_ms", "gap ms, mean"),
            ("gap_p50_ms", "gap ms, p50"),
            ("gap_p99_ms", "gap ms, p99"),
            ("acquire_p50_ms", "wait ms, p50"),
            ("jain_workers", "Jain, workers"),
            ("jain_pods", "Jain, pods"),
            ("frames_per_grant", "frames per grant"),
            ("operations_per_grant", "operations per grant"),
        ],
    ),
    (
        "queue",
        &[
            ("pairs_per_s", "hand-overs/s"),
            ("entries_per_grant", "log entries each"),
            ("local_share", "share of local grants"),
            ("cpu_core_us_per_pair", "µs of all nodes each"),
            ("gap_p99_ms", "gap ms, p99"),
            ("errors", "errors"),
        ],
    ),
    (
        "goodput",
        &[
            ("pairs_per_s", "holds/s"),
            ("share_kept", "share of its capacity"),
            ("refused_per_s", "gave up/s"),
            ("acquire_p50_ms", "wait ms, p50"),
            ("refused_p99_ms", "gave up after ms, p99"),
            ("unserved", "never begun"),
            ("errors", "errors"),
        ],
    ),
    (
        "burst",
        &[
            ("pairs_per_s", "holds/s"),
            ("recovery_s", "recovered after s"),
            ("open_at_end", "jobs open at the end"),
            ("errors", "errors"),
        ],
    ),
    ("give-up", SHARES),
    ("watchers", SHARES),
    (
        "join",
        &[("join_us", "µs"), ("of_plain", "times a plain wait")],
    ),
    ("shapes", RATES),
    (
        "greedy",
        &[
            ("pairs_per_s", "pairs/s"),
            ("jain_pods", "Jain, pods"),
            ("acquire_max_ms", "longest wait ms"),
        ],
    ),
    (
        "jeopardy",
        &[
            ("jeopardies", "deadlines passed"),
            ("jeopardies_before", "before the kill"),
            ("sessions_expired", "sessions expired"),
            ("elections_before", "elections before the kill"),
            ("elections", "after it"),
            ("sessions_lost", "sidecars that lost theirs"),
            ("node_cores", "cores of the nodes"),
            ("generator_cores", "of the generator"),
            ("node_stalls", "stalls of the nodes"),
            ("generator_delay_ms", "longest delay of the generator, ms"),
        ],
    ),
    (
        "gray",
        &[
            ("longest_pause_ms", "longest pause ms"),
            ("locks_lost", "locks lost"),
            ("locks_held", "of"),
        ],
    ),
    (
        "tracing",
        &[
            ("pairs_per_s", "pairs/s"),
            ("of_untraced", "of those without, in the same round"),
            ("cpu_sidecar_us_per_pair", "sidecar µs each"),
        ],
    ),
    (
        "overload",
        &[
            ("pairs_per_s", "pairs/s"),
            ("grants_per_s", "grants/s"),
            ("goodput_of_peak", "of the peak"),
            ("service_p99_ms", "p99 ms, from when a worker was free"),
            ("p99_of_peak", "p99, times the peak's"),
            ("refused_per_s", "refused/s"),
            ("refused_p50_ms", "refused after ms, p50"),
            ("refused_p99_ms", "p99"),
            ("unserved", "never begun"),
            ("sidecar_rss_mb", "sidecar MB"),
        ],
    ),
    (
        "expiry",
        &[
            ("acquire_p50_ms", "p50 ms"),
            ("acquire_p99_ms", "p99 ms"),
            ("acquire_max_ms", "max ms"),
            ("last_lock_after_s", "s until a waiter has the last lock"),
            ("some_left", "some left"),
        ],
    ),
    (
        "renewals",
        &[
            ("wanted_per_s", "due/s"),
            ("renewals_per_s", "renewals/s"),
            ("acquire_p50_ms", "p50 ms"),
            ("acquire_p99_ms", "p99 ms"),
            ("cpu_sidecar_us_per_pair", "sidecar µs each"),
            ("entries", "log entries"),
        ],
    ),
    (
        "redis-waking",
        &[("acquire_p50_ms", "p50 ms"), ("acquire_p99_ms", "p99 ms")],
    ),
    (
        "distance",
        &[
            ("acquire_p50_ms", "p50 ms"),
            ("acquire_mean_ms", "mean ms"),
            ("acquire_p99_ms", "p99 ms"),
            ("pair_p50_ms", "p50 ms with release"),
            ("pairs_per_s", "pairs/s"),
            ("p50_of_etcd", "p50 × etcd"),
            ("pair_of_etcd", "with release × etcd"),
            ("p50_of_undelegated", "p50 × without delegations"),
            ("mean_of_undelegated", "mean × without delegations"),
            ("local_share", "share of local grants"),
            ("failed_jobs", "failed jobs"),
            ("recovery_s", "recovered after s"),
            ("blocked_shared", "share of common locks blocked"),
            ("blocked_rested", "share of rested locks blocked"),
        ],
    ),
    (
        "popular",
        &[
            ("pairs_per_s", "holds/s"),
            ("longest_wait_ms", "longest wait ms"),
            ("local_share", "share of local grants"),
            ("failed_jobs", "failed jobs"),
        ],
    ),
    (
        "clusters",
        &[
            ("pairs_per_s", "pairs/s"),
            ("cpu_core_us_per_pair", "µs of all nodes per pair"),
            ("cpu_node_us_per_pair", "µs of each node per pair"),
            ("acquire_p50_ms", "p50 ms"),
            ("acquire_p99_ms", "p99 ms"),
            ("slots_moved", "slots moved"),
            ("move_ms", "ms for each"),
            ("errors", "errors"),
        ],
    ),
    (
        "footprint",
        &[
            ("wanted", "size"),
            ("sent", "sent"),
            ("accepted", "accepted"),
            ("seconds", "s"),
            ("sidecar_kills", "sidecars killed"),
            ("node_kills", "nodes killed"),
            ("nodes_running", "nodes running"),
            ("sidecar_peak_mb", "sidecar MB"),
            ("node_peak_mb", "node MB"),
            ("near_bystander_lost", "lock lost at this sidecar"),
            ("far_bystander_lost", "at another"),
            ("state_mb", "state directory MB"),
            ("disk_mb", "disk MB"),
            ("disk_quarter1_mb", "most in quarter 1"),
            ("disk_quarter2_mb", "2"),
            ("disk_quarter3_mb", "3"),
            ("disk_quarter4_mb", "4"),
            ("failed", "failed"),
            ("snapshot_sent", "snapshot sent"),
            ("backup_mb", "backup MB"),
        ],
    ),
    (
        "long",
        &[
            ("pairs_per_s", "pairs/s"),
            ("acquire_p50_ms", "p50 ms"),
            ("acquire_p99_ms", "p99 ms"),
            ("acquire_p999_ms", "p99.9 ms"),
            ("node_rss_mb", "node, MB"),
            ("node_heap_mb", "node, MB of heap"),
            ("node_files", "open files"),
            ("node_disk_mb", "disk MB"),
            ("sidecar_rss_mb", "sidecar, MB"),
            ("sidecar_heap_mb", "sidecar, MB of heap"),
            ("sidecar_files", "open files"),
            ("sidecar_disk_mb", "state MB"),
            ("pods", "short-lived sidecars"),
            ("snapshots", "snapshots"),
            ("unserved", "never begun"),
            ("errors", "errors"),
        ],
    ),
];

const PAIRS: &[(&str, &str)] = &[
    ("pairs_per_s", "pairs/s"),
    ("acquire_p50_ms", "p50 ms"),
    ("acquire_p99_ms", "p99 ms"),
    ("acquire_p999_ms", "p99.9 ms"),
    ("operations_per_entry", "operations per entry"),
    ("operations_per_sync", "operations per sync"),
    ("cpu_core_us_per_entry", "µs of all nodes per entry"),
    ("unserved", "never begun"),
    ("errors", "errors"),
];

const RATES: &[(&str, &str)] = &[
    ("pairs_per_s", "pairs/s"),
    ("acquire_p50_ms", "p50 ms"),
    ("acquire_p99_ms", "p99 ms"),
    ("frames_sent", "frames"),
    ("errors", "errors"),
];

const SHARES: &[(&str, &str)] = &[
    ("pairs_per_s", "holds/s"),
    ("share_kept", "share kept"),
    ("refused_per_s", "gave up/s"),
    ("refused_p50_ms", "after ms, p50"),
    ("refused_p99_ms", "p99"),
    ("cpu_client_s", "CPU s, client"),
    ("cpu_sidecar_s", "sidecars"),
    ("cpu_core_s", "nodes"),
    ("errors", "errors"),
];

pub fn report(raw: &Raw, ratios: Option<&str>, plots: &[String]) -> String {
    let table = Table::new(&raw.runs);
    let mut text = format!(
        "# Measured side by side, {} ({})\n\n",
        raw.facts.date, raw.facts.form
    );
    text.push_str("Medians over the rounds, in parentheses the least and the greatest. Ratios are taken within each round. Compare only within this run.\n");
    if let Some(ratios) = ratios {
        write!(text, "\n{ratios}").expect(TO_STRING);
    }
    for scenario in table.scenarios() {
        write!(
            text,
            "\n## {scenario}\n\n{}",
            scenario_table(&table, scenario)
        )
        .expect(TO_STRING);
        for plot in plots.iter().filter(|plot| plot.starts_with(scenario)) {
            write!(text, "\n![{scenario}]({plot})\n").expect(TO_STRING);
        }
    }
    text.push_str(&processor(&table));
    text.push_str(&refusals(raw));
    text.push_str(&answers(raw));
    text.push_str("\n## Machine\n\n");
    for (name, fact) in &raw.facts.machine {
        writeln!(text, "- {name}: {fact}").expect(TO_STRING);
    }
    if !raw.absent.is_empty() {
        text.push_str("\n## Absent\n\n");
    }
    for absent in &raw.absent {
        writeln!(text, "- {}: {}", absent.peer, absent.reason).expect(TO_STRING);
    }
    text
}

const TO_STRING: &str = "writing to a String cannot fail";

fn scenario_table(table: &Table, scenario: &str) -> String {
    let columns = columns(table, scenario);
    let compares = ["single", "pairs"].contains(&scenario);
    let mut heads: Vec<String> = vec!["case".into(), "peer".into()];
    heads.extend(columns.iter().map(|(_, head)| head.clone()));
    if compares {
        heads.extend(["× etcd gateway", "× etcd gRPC", "× echo"].map(str::to_owned));
    }
    let mut text = format!(
        "| {} |\n|{}\n",
        heads.join(" | "),
        "---|".repeat(heads.len())
    );
    for case in table.cases(scenario) {
        for peer in &case.peers {
            let mut cells = vec![case.name.clone(), peer.name.clone()];
            cells.extend(columns.iter().map(|(figure, _)| cell(peer.figure(figure))));
            if peer.figure(UNSUPPORTED).is_some() {
                cells[1].push_str(": not supported");
            }
            if compares {
                cells.extend(ratios(table, case, &peer.name));
            }
            writeln!(text, "| {} |", cells.join(" | ")).expect(TO_STRING);
        }
    }
    text
}

/// Only the columns that have a value in some run.
fn columns(table: &Table, scenario: &str) -> Vec<(String, String)> {
    let peers = || table.cases(scenario).flat_map(|case| &case.peers);
    let chosen = COLUMNS.iter().find(|(name, _)| *name == scenario);
    let Some((_, columns)) = chosen else {
        let mut names: Vec<_> = peers()
            .flat_map(|peer| peer.figures().map(|(name, _)| name))
            .collect();
        names.sort_unstable();
        names.dedup();
        return names
            .into_iter()
            .map(|name| (name.to_owned(), name.replace('_', " ")))
            .collect();
    };
    let there = columns
        .iter()
        .filter(|(name, _)| peers().any(|peer| peer.figure(name).is_some()));
    there
        .map(|(name, head)| ((*name).to_owned(), (*head).to_owned()))
        .collect()
}

fn ratios(table: &Table, case: &Case, peer: &str) -> Vec<String> {
    let figure = if case.scenario == "single" {
        "acquire_p50_ms"
    } else {
        "pairs_per_s"
    };
    let bases = ["etcd-gateway", "etcd-grpc", "echo"];
    let ratio = |base| table.ratio(&case.scenario, &case.name, (peer, base), figure);
    bases.map(|base| cell(ratio(base))).to_vec()
}

/// The processor time of each process with 64 workers.
fn processor(table: &Table) -> String {
    let mut text = "\n## Processor time per pair, 64 workers, µs\n\n\
                    | peer | client | sidecar | core | server |\n|---|---|---|---|---|\n"
        .to_owned();
    let mut cases = table.cases("pairs");
    let Some(case) = cases.find(|case| case.name == "64 workers") else {
        return String::new();
    };
    for peer in &case.peers {
        let of = |role: &str| cell(peer.figure(&format!("cpu_{role}_us_per_pair")));
        let cells = ["client", "sidecar", "core", "server"].map(of);
        writeln!(text, "| {} | {} |", peer.name, cells.join(" | ")).expect(TO_STRING);
    }
    text
}

/// Refusals and errors with the texts of the peers.
fn refusals(raw: &Raw) -> String {
    let mut counts = std::collections::BTreeMap::new();
    for run in &raw.runs {
        for (error, count) in &run.errors {
            *counts.entry((&run.scenario, &run.peer, error)).or_insert(0) += count;
        }
    }
    if counts.is_empty() {
        return String::new();
    }
    let mut text =
        "\n## Refused and failed\n\n| scenario | peer | error | count |\n|---|---|---|---|\n"
            .to_owned();
    for ((scenario, peer, error), count) in counts {
        writeln!(text, "| {scenario} | {peer} | {error} | {count} |").expect(TO_STRING);
    }
    text
}

/// All answers to each flood.
fn answers(raw: &Raw) -> String {
    let mut rows = String::new();
    for run in raw.runs.iter().filter(|run| !run.answers.is_empty()) {
        let counts = run
            .answers
            .iter()
            .map(|(answer, count)| format!("{count} × {answer}"));
        let counts: Vec<_> = counts.collect();
        writeln!(rows, "| {} | {} |", run.case, counts.join("; ")).expect(TO_STRING);
    }
    if rows.is_empty() {
        return rows;
    }
    format!("\n## Answers to floods\n\n| case | answers |\n|---|---|\n{rows}")
}

pub fn cell(spread: Option<Spread>) -> String {
    let Some(Spread { min, median, max }) = spread else {
        return String::new();
    };
    if min.total_cmp(&max).is_eq() {
        return digits(median);
    }
    format!("{} ({}–{})", digits(median), digits(min), digits(max))
}

/// Three significant digits.
pub fn digits(value: f64) -> String {
    let size = value.abs();
    let places = match size {
        _ if size >= 100.0 => 0,
        _ if size >= 10.0 => 1,
        _ if size >= 1.0 => 2,
        _ if size >= 0.1 || size == 0.0 => 3,
        _ => 4,
    };
    let text = format!("{value:.places$}");
    match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::raw::Run;

    #[test]
    fn numbers_have_three_digits() {
        for (value, text) in [
            (12345.6, "12346"),
            (99.94, "99.9"),
            (4.0, "4"),
            (1.234, "1.23"),
            (0.1234, "0.123"),
            (0.01234, "0.0123"),
            (0.0, "0"),
            (100.0, "100"),
        ] {
            assert_eq!(digits(value), text);
        }
    }

    #[test]
    fn the_report_has_medians_ratios_and_absent_peers() {
        let run = |peer: &str, rate: f64| Run {
            scenario: "pairs".to_owned(),
            case: "64 workers".to_owned(),
            peer: peer.to_owned(),
            figures: [("pairs_per_s".to_owned(), rate)].into(),
            ..Run::default()
        };
        let raw = Raw {
            runs: vec![
                run("sidelock", 400.0),
                run("sidelock", 600.0),
                run("sidelock", 450.0),
                run("etcd-grpc", 90.0),
            ],
            absent: vec![crate::report::raw::Absent {
                peer: "dapr".to_owned(),
                reason: "not built".to_owned(),
            }],
            ..Raw::default()
        };
        let text = report(&raw, None, &[]);
        assert!(
            text.contains("| 64 workers | sidelock | 450 (400–600) |  | 5 (4.44–6.67) |  |"),
            "{text}"
        );
        assert!(text.contains("- dapr: not built"), "{text}");
    }
}
