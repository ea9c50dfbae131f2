//! Compares medians with the performance targets. A target without a measurement does not count as reached.

use sidelock::core::raft::group::RaftTimings;

use super::table::Table;

#[derive(Debug, PartialEq)]
pub struct PerformanceTarget {
    pub name: String,
    pub target: String,
    /// `None` if the scenario was not run.
    pub measured: Option<f64>,
    pub reached: Option<bool>,
}

/// Whether the target is a minimum or a maximum.
#[derive(Clone, Copy)]
enum Limit {
    AtLeast(f64),
    AtMost(f64),
}

/// All targets, in the order of the report.
pub fn targets(table: &Table) -> Vec<PerformanceTarget> {
    let mut targets = pairs(table);
    targets.extend(contention(table));
    targets.extend(size(table));
    targets.extend(time(table));
    targets.push(gray(table));
    targets.extend(footprint(table));
    targets
}

fn pairs(table: &Table) -> Vec<PerformanceTarget> {
    use Limit::{AtLeast, AtMost};
    let rate = |ours, theirs| table.ratio("pairs", "64 workers", (ours, theirs), "pairs_per_s");
    let single = |theirs| table.ratio("single", "1 worker", ("sidelock", theirs), "acquire_p50_ms");
    let node_time = |ours| {
        let peers = (ours, "sidelock");
        table.ratio("pairs", "64 workers", peers, "cpu_core_us_per_pair")
    };
    let saturated = ["256 workers", "64 workers"].into_iter().find_map(|case| {
        let of = |name| median(table, "pairs", case, "sidelock", name);
        of("operations_per_sync").or_else(|| of("operations_per_entry"))
    });
    let elections = table.cases("pairs").filter_map(|case| {
        let sidelock = case.peers.iter().find(|peer| peer.name == "sidelock")?;
        Some(sidelock.figure("elections")?.max)
    });
    vec![
        target(
            "pairs through the cluster, 64 workers, times etcd's gateway",
            AtLeast(5.0),
            rate("sidelock", "etcd-gateway"),
        ),
        target(
            "pairs through the cluster, 64 workers, times etcd's gRPC lock",
            AtLeast(4.0),
            rate("sidelock", "etcd-grpc"),
        ),
        target(
            "p50 of a single acquire, of etcd's gRPC `Lock`",
            AtMost(0.6),
            single("etcd-grpc"),
        ),
        target(
            "processor time of the nodes for a durable pair, times a session claim's",
            AtMost(1.1),
            node_time("sidelock-durable"),
        ),
        target(
            "processor time of the nodes for a Redis pair, times a session claim's",
            AtMost(1.1),
            node_time("sidelock-redis"),
        ),
        target(
            "operations that one sync serves at saturation",
            AtLeast(20.0),
            saturated,
        ),
        target(
            "pairs on delegated locks, 64 workers, times Redis without persistence",
            AtLeast(1.0),
            rate("sidelock-kept", "redis"),
        ),
        target(
            "or: pairs on delegated locks, 64 workers, of the echo",
            AtLeast(0.85),
            rate("sidelock-kept", "echo"),
        ),
        target(
            "pairs on delegated locks with traces of 1 %, of those without",
            AtLeast(0.97),
            median(
                table,
                "tracing",
                "traces of 1 %",
                "sidelock-kept",
                "of_untraced",
            ),
        ),
        target(
            "false elections in one run of pairs, at most",
            AtMost(0.0),
            elections.reduce(f64::max),
        ),
    ]
}

fn contention(table: &Table) -> Vec<PerformanceTarget> {
    use Limit::AtMost;
    let mut targets = Vec::new();
    for pods in ["1 pod", "8 pods"] {
        for peer in ["sidelock-kept", "sidelock"] {
            let of = |waiters: usize, figure| {
                let case = format!("{waiters} waiters in {pods}");
                median(table, "hot", &case, peer, figure)
            };
            let gap = |waiters| of(waiters, "gap_mean_ms");
            let grown = gap(1000).zip(gap(2)).map(|(many, few)| many / few);
            let sent = of(1000, "operations_per_grant").or_else(|| of(1000, "frames_per_grant"));
            targets.push(target(
                &format!("gap at 1000 waiters, times that at 2 ({peer}, {pods})"),
                AtMost(1.2),
                grown,
            ));
            targets.push(target(
                &format!("core messages per contended grant ({peer}, {pods})"),
                AtMost(2.0),
                sent,
            ));
        }
    }
    let waking = |case| {
        median(
            table,
            "redis-waking",
            case,
            "sidelock-redis",
            "acquire_p50_ms",
        )
    };
    let both = waking("released and woken").zip(waking("uncontended"));
    targets.push(target(
        "p50 from a release until a Redis waiter holds, times an uncontended acquire",
        AtMost(3.0),
        both.map(|(woken, plain)| woken / plain),
    ));
    let cases = || table.cases("fifo").flat_map(|case| &case.peers);
    let most = |figure| {
        cases()
            .filter_map(|peer| Some(peer.figure(figure)?.max))
            .reduce(f64::max)
    };
    targets.push(target(
        "overtaken within a pod",
        AtMost(0.0),
        most("overtaken_in_pod"),
    ));
    targets.push(target(
        "overtaken among pods",
        AtMost(0.0),
        most("overtaken_among_pods"),
    ));
    targets
}

fn size(table: &Table) -> Vec<PerformanceTarget> {
    use Limit::AtMost;
    let of = |scenario, case, figure| median(table, scenario, case, "sidelock", figure);
    let held = |figure| of("held", "1000000 held locks", figure);
    let idle = table
        .cases("idle")
        .last()
        .map(|case| case.name.clone())
        .unwrap_or_default();
    vec![
        target(
            "leader with 1,000,000 held locks, MB",
            AtMost(1024.0),
            held("leader_rss_mb"),
        ),
        target(
            "restart of a node with them, s",
            AtMost(10.0),
            held("restart_s"),
        ),
        target(
            &format!("cores used by {}", or(&idle, "idle sidecars")),
            AtMost(1.0),
            of("idle", &idle, "cores_used"),
        ),
        target(
            "idle sidecar, MB",
            AtMost(15.0),
            of("startup", "sidecar", "idle_rss_mb"),
        ),
        target(
            "sidecar ready, ms",
            AtMost(300.0),
            of("startup", "sidecar", "ready_ms"),
        ),
        target(
            "`sidelock dev` ready, ms",
            AtMost(1000.0),
            of("startup", "sidelock dev", "ready_ms"),
        ),
    ]
}

fn time(table: &Table) -> Vec<PerformanceTarget> {
    use Limit::AtMost;
    let election_ms = RaftTimings::default().election_timeout_max.as_secs_f64() * 1e3;
    let failover = table.cases("failover").next().map(|case| case.name.clone());
    let peers = ("sidelock", "etcd-gateway");
    let first = failover.and_then(|case| table.ratio("failover", &case, peers, "first_grant_ms"));
    let distant = |peer| {
        median(
            table,
            "distance",
            "2 ms round trips",
            peer,
            "acquire_p50_ms",
        )
    };
    let of_limit = || Some(distant("sidelock")? / (2.0 * distant("echo")? + distant("fdatasync")?));
    let long = |peer: &str, figure: &str| median(table, "long", "half load", peer, figure);
    let growth = |kind: &str| {
        let figures =
            (1..=3).filter_map(|place| long("sidelock", &format!("core{place}_{kind}_growth")));
        figures.reduce(f64::max)
    };
    let fleet = table.cases("jeopardy").last().map(|case| case.name.clone());
    let late = fleet.and_then(|case| median(table, "jeopardy", &case, "sidelock", "jeopardies"));
    let tail = long("sidelock", "p999_of_p50");
    let disk = long("fdatasync", "p999_of_p50").unwrap_or(0.0);
    vec![
        target("election timeout, ms", AtMost(1000.0), Some(election_ms)),
        target(
            "first grant after a leader's death, of etcd's time",
            AtMost(0.1),
            first,
        ),
        target(
            "p50 of an acquire between distant hosts, of two round trips and one fdatasync",
            AtMost(1.15),
            of_limit(),
        ),
        target(
            "deadlines passed after a leader's death, sidecars over TLS",
            AtMost(0.0),
            late,
        ),
        target(
            "long run: memory in the last third, times that in the middle one",
            AtMost(1.1),
            growth("rss_mb"),
        ),
        target(
            "long run: disk in the last third, times that in the middle one",
            AtMost(1.1),
            growth("disk_mb"),
        ),
        target(
            "long run: p99.9 of p50 (or the disk's own)",
            AtMost(disk.max(3.0)),
            tail,
        ),
    ]
}

/// Pauses that differ by less than this are equal: a run tries to get a lock only every 50 ms.
const PAUSE_RESOLUTION_MS: f64 = 100.0;

fn gray(table: &Table) -> PerformanceTarget {
    let is_worse = |case: &str| {
        let excess = |figure| {
            let of = |peer| median(table, "gray", case, peer, figure);
            Some(of("sidelock")? - of("etcd-gateway")?)
        };
        Some(excess("locks_lost")? > 0.0 || excess("longest_pause_ms")? > PAUSE_RESOLUTION_MS)
    };
    let cases = table
        .cases("gray")
        .map(|case| is_worse(&case.name).map(f64::from));
    let cases: Option<Vec<f64>> = cases.collect();
    target(
        "gray failures with a longer pause or more lost locks than etcd's",
        Limit::AtMost(0.0),
        cases.and_then(|cases| cases.into_iter().reduce(|a, b| a + b)),
    )
}

fn footprint(table: &Table) -> Vec<PerformanceTarget> {
    use Limit::AtMost;
    let cases_with = |figures: &[&str]| {
        let cases = table.cases("footprint").map(|case| {
            let of = |figure: &&str| median(table, "footprint", &case.name, "sidelock", figure);
            f64::from(figures.iter().any(|figure| of(figure) > Some(0.0)))
        });
        cases.reduce(|a, b| a + b)
    };
    vec![
        target(
            "cases of footprint with a kill or a failed step",
            AtMost(0.0),
            cases_with(&["sidecar_kills", "node_kills", "failed"]),
        ),
        target(
            "cases of footprint in which a bystander lost its lock",
            AtMost(0.0),
            cases_with(&["near_bystander_lost", "far_bystander_lost"]),
        ),
        target(
            "sidecar at its full rate with leases of an hour, anonymous MB",
            AtMost(24.0),
            median(
                table,
                "footprint",
                "hour-pairs",
                "sidelock",
                "sidecar_peak_mb",
            ),
        ),
    ]
}

fn median(table: &Table, scenario: &str, case: &str, peer: &str, figure: &str) -> Option<f64> {
    Some(table.figure(scenario, case, peer, figure)?.median)
}

fn or<'a>(text: &'a str, other: &'a str) -> &'a str {
    if text.is_empty() { other } else { text }
}

fn target(name: &str, limit: Limit, measured: Option<f64>) -> PerformanceTarget {
    let (text, reached) = match limit {
        Limit::AtLeast(least) => (format!("≥ {least}"), measured.map(|value| value >= least)),
        Limit::AtMost(most) => (
            format!("≤ {}", super::markdown::digits(most)),
            measured.map(|value| value <= most),
        ),
    };
    PerformanceTarget {
        name: name.to_owned(),
        target: text,
        measured,
        reached,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::raw::Run;

    fn run(scenario: &str, case: &str, peer: &str, figure: &str, value: f64) -> Run {
        Run {
            scenario: scenario.to_owned(),
            case: case.to_owned(),
            peer: peer.to_owned(),
            figures: [(figure.to_owned(), value)].into(),
            ..Run::default()
        }
    }

    #[test]
    fn a_target_is_reached_missed_or_not_measured() {
        let runs = [
            run("pairs", "64 workers", "sidelock", "pairs_per_s", 900.0),
            run("pairs", "64 workers", "etcd-gateway", "pairs_per_s", 100.0),
            run("pairs", "64 workers", "etcd-grpc", "pairs_per_s", 300.0),
            run("hot", "2 waiters in 1 pod", "sidelock", "gap_mean_ms", 2.0),
            run(
                "hot",
                "1000 waiters in 1 pod",
                "sidelock",
                "gap_mean_ms",
                2.2,
            ),
        ];
        let targets = targets(&Table::new(&runs));
        let reached = |part: &str| {
            let target = targets.iter().find(|target| target.name.contains(part));
            target.expect("a target with that name").reached
        };
        assert_eq!(reached("etcd's gateway"), Some(true));
        assert_eq!(reached("etcd's gRPC lock"), Some(false));
        assert_eq!(reached("times that at 2 (sidelock, 1 pod)"), Some(true));
        assert_eq!(reached("times that at 2 (sidelock-kept, 1 pod)"), None);
        assert_eq!(reached("1,000,000 held"), None);
    }

    #[test]
    fn a_gray_failure_is_worse_than_etcds_by_its_pause_or_by_a_lost_lock() {
        let worse = |pause_ms, lost| {
            let runs = [
                run("gray", "resets", "etcd-gateway", "longest_pause_ms", 900.0),
                run("gray", "resets", "etcd-gateway", "locks_lost", 0.0),
                run("gray", "resets", "sidelock", "longest_pause_ms", pause_ms),
                run("gray", "resets", "sidelock", "locks_lost", lost),
            ];
            gray(&Table::new(&runs)).measured
        };
        assert_eq!(worse(950.0, 0.0), Some(0.0));
        assert_eq!(worse(1_100.0, 0.0), Some(1.0));
        assert_eq!(worse(50.0, 1.0), Some(1.0));
        assert_eq!(gray(&Table::new(&[])).measured, None);
    }
}
