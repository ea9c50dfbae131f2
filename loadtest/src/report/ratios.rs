//! The ratios that show the time for each lock, for the measured binary and for the baseline.

use anyhow::ensure;

use super::markdown::cell;
use super::table::{Spread, Table};

/// A headline figure needs at least so many rounds.
pub const HEADLINE_ROUNDS: usize = 9;

struct Ratio {
    name: &'static str,
    target: &'static str,
    scenario: &'static str,
    case: &'static str,
    /// A peer and its figure. `*` stands for `sidelock` or `baseline`.
    dividend: (&'static str, &'static str),
    divisor: (&'static str, &'static str),
}

const RATE: &str = "pairs_per_s";
const SIDECAR_TIME: &str = "cpu_sidecar_us_per_pair";

const ONE: &str = "1 worker";
const MANY: &str = "64 workers";

#[rustfmt::skip]
const HEADLINE: &[Ratio] = &[
    Ratio::new_names("pairs, 1 worker, times etcd's", "≥ 1.3", ONE, "*", "etcd-grpc"),
    Ratio::new_names("pairs, 1 worker, asynchronous releases, times etcd's", "≥ 2", ONE, "*-async", "etcd-grpc"),
    Ratio::new_names("pairs, 1 worker, the chart's settings, times etcd's with TLS", "", ONE, "*-tls", "etcd-grpc-tls"),
    Ratio::new_names("pairs, 64 workers, times etcd's", "≥ 3", MANY, "*", "etcd-grpc"),
    Ratio::new_names("pairs, 64 workers, asynchronous releases, times etcd's", "≥ 3.6", MANY, "*-async", "etcd-grpc"),
    Ratio::new_names("pairs, 64 workers, the chart's settings, times etcd's with TLS", "", MANY, "*-tls", "etcd-grpc-tls"),
    Ratio::new_names("pairs, 64 workers that reuse their locks, times etcd's with new names", "", MANY, "*-kept", "etcd-grpc"),
    Ratio {
        name: "hand-overs, 200 waiters, times etcd's",
        target: "≥ 4",
        scenario: "queue",
        case: "session, 200 waiters",
        dividend: ("*-kept", RATE),
        divisor: ("etcd-grpc", RATE),
    },
    Ratio {
        name: "acquire p99 at 2,000 pairs a second, times the previous release's",
        target: "≤ 0.5",
        scenario: "steady",
        case: "2000 pairs/s",
        dividend: ("*", "acquire_p99_ms"),
        divisor: ("baseline", "acquire_p99_ms"),
    },
    Ratio {
        name: "CPU of all three nodes for a log entry, 1 worker, µs",
        target: "",
        scenario: "new-names",
        case: ONE,
        dividend: ("*", "cpu_core_us"),
        divisor: ("*", "entries"),
    },
    Ratio {
        name: "the same, times the previous release's",
        target: "",
        scenario: "new-names",
        case: ONE,
        dividend: ("*", "cpu_core_us_per_entry"),
        divisor: ("baseline", "cpu_core_us_per_entry"),
    },
];

const RATIOS: &[Ratio] = &[
    Ratio {
        name: "pairs through the cluster, 64 workers, times etcd's",
        target: "≥ 3",
        scenario: "pairs",
        case: "64 workers",
        dividend: ("*", RATE),
        divisor: ("etcd-grpc", RATE),
    },
    Ratio {
        name: "the same with 512 workers",
        target: "≥ 4",
        scenario: "pairs",
        case: "512 workers",
        dividend: ("*", RATE),
        divisor: ("etcd-grpc", RATE),
    },
    Ratio {
        name: "sidecar's processor time for a delegated pair, times the echo's",
        target: "≤ 1.5",
        scenario: "pairs",
        case: "64 workers",
        dividend: ("*-kept", SIDECAR_TIME),
        divisor: ("echo", "cpu_server_us_per_pair"),
    },
    Ratio {
        name: "the same, times that without a state directory",
        target: "≤ 1.15",
        scenario: "pairs",
        case: "64 workers",
        dividend: ("*-kept", SIDECAR_TIME),
        divisor: ("*-kept-stateless", SIDECAR_TIME),
    },
    Ratio {
        name: "acquire p50, one worker, times etcd's",
        target: "≤ 0.7",
        scenario: "single",
        case: "1 worker",
        dividend: ("*", "acquire_p50_ms"),
        divisor: ("etcd-grpc", "acquire_p50_ms"),
    },
    Ratio {
        name: "pairs with mutual TLS, 64 workers, times etcd's",
        target: "",
        scenario: "pairs",
        case: "64 workers",
        dividend: ("*-tls", RATE),
        divisor: ("etcd-grpc-tls", RATE),
    },
    Ratio {
        name: "pairs of 64 workers on one Redis connection, times those with a connection each",
        target: "≥ 0.8",
        scenario: "pairs",
        case: "64 workers",
        dividend: ("*-redis-shared", RATE),
        divisor: ("*-redis", RATE),
    },
    Ratio {
        name: "hand-overs, 16 waiters at four sidecars, times etcd's",
        target: "≥ 3",
        scenario: "queue",
        case: "session, 16 waiters",
        dividend: ("*-kept", RATE),
        divisor: ("etcd-grpc", RATE),
    },
    Ratio::entries(
        "log entries for a hand-over, session claims",
        "session, 16 waiters",
    ),
    Ratio::entries(
        "log entries for a hand-over, durable claims",
        "durable, 16 waiters",
    ),
    Ratio::entries(
        "log entries for a hand-over, shared lock",
        "shared, 16 waiters",
    ),
    Ratio::entries(
        "log entries for a hand-over, semaphore",
        "semaphore, 16 waiters",
    ),
    Ratio::entries(
        "log entries for a hand-over, several locks",
        "several, 16 waiters",
    ),
];

const WAIT: &str = "longest_wait_ms";
const PREVIOUS: (&str, &str) = ("baseline-kept", RATE);

#[rustfmt::skip]
const POPULAR: &[Ratio] = &[
    Ratio::popular("30 of 32 workers in one pod, holds of 1 ms, times the previous release's", "≥ 3", "30 of 32 in a pod, holds of 1 ms", ("*-kept", RATE), PREVIOUS),
    Ratio::popular("30 of 32 workers in one pod, holds of 10 ms, times the previous release's", "", "30 of 32 in a pod, holds of 10 ms", ("*-kept", RATE), PREVIOUS),
    Ratio::popular("1,000 tasks on a new lock, holds of 1 ms, times the delegated rate", "≥ 0.8", "one pod, burst, holds of 1 ms", ("*-kept", RATE), ("*-kept", "delegated_per_s")),
    Ratio::popular("1,000 tasks on a new lock, holds of 10 ms, times the delegated rate", "≥ 0.8", "one pod, burst, holds of 10 ms", ("*-kept", RATE), ("*-kept", "delegated_per_s")),
    Ratio::popular("grouped, holds of 1 ms, times the better of Postgres and Redis", "≥ 1.2", "4 pods, holds of 1 ms", ("*-grouped", RATE), ("*-grouped", "single_server_per_s")),
    Ratio::popular("grouped, holds of 10 ms, times the better of Postgres and Redis", "≥ 1", "4 pods, holds of 10 ms", ("*-grouped", RATE), ("*-grouped", "single_server_per_s")),
    Ratio::popular("grouped, holds of 1 ms, longest wait, times that in strict order", "≤ 1", "4 pods, holds of 1 ms", ("*-grouped", WAIT), ("*-kept", WAIT)),
    Ratio::popular("grouped, holds of 10 ms, longest wait, times that in strict order", "≤ 1", "4 pods, holds of 10 ms", ("*-grouped", WAIT), ("*-kept", WAIT)),
    Ratio::popular("20 pods, holds of 1 ms, times the previous release's", "≥ 0.95", "20 pods, holds of 1 ms", ("*-kept", RATE), PREVIOUS),
    Ratio::popular("20 pods, holds of 10 ms, times the previous release's", "≥ 0.95", "20 pods, holds of 10 ms", ("*-kept", RATE), PREVIOUS),
];

impl Ratio {
    const fn popular(
        name: &'static str,
        target: &'static str,
        case: &'static str,
        dividend: (&'static str, &'static str),
        divisor: (&'static str, &'static str),
    ) -> Self {
        Self {
            name,
            target,
            scenario: "popular",
            case,
            dividend,
            divisor,
        }
    }

    const fn entries(name: &'static str, case: &'static str) -> Self {
        Self {
            name,
            target: "≤ 1.1",
            scenario: "queue",
            case,
            dividend: ("*-kept", "entries"),
            divisor: ("*-kept", "grants"),
        }
    }

    const fn new_names(
        name: &'static str,
        target: &'static str,
        case: &'static str,
        peer: &'static str,
        etcd: &'static str,
    ) -> Self {
        Self {
            name,
            target,
            scenario: "new-names",
            case,
            dividend: (peer, RATE),
            divisor: (etcd, RATE),
        }
    }

    /// The ratio in each round.
    fn of(&self, table: &Table, binary: &str) -> Vec<f64> {
        let [peer, base] = [self.dividend.0, self.divisor.0].map(|it| it.replace('*', binary));
        let (dividend, divisor) = ((&*peer, self.dividend.1), (&*base, self.divisor.1));
        table.round_ratios(self.scenario, self.case, dividend, divisor)
    }
}

/// Has only the ratios that were measured. `None` if there are none.
pub fn markdown(table: &Table) -> Option<String> {
    let rows = HEADLINE
        .iter()
        .chain(RATIOS)
        .chain(POPULAR)
        .filter_map(|ratio| {
            let values = ["sidelock", "baseline"].map(|binary| ratio.of(table, binary));
            let rounds = values[0].len();
            let [ours, baseline] = values.map(Spread::of).map(cell);
            let Ratio { name, target, .. } = ratio;
            (rounds > 0)
                .then(|| format!("| {name} | {target} | {ours} | {baseline} | {rounds} |\n"))
        });
    let rows: String = rows.collect();
    let head = "| median of the rounds' ratios | target | sidelock | baseline | rounds |\n|---|---|---|---|---|\n";
    (!rows.is_empty()).then(|| format!("{head}{rows}"))
}

/// The table for the docs. Fails unless each ratio has [`HEADLINE_ROUNDS`].
pub fn headline(table: &Table) -> anyhow::Result<String> {
    let mut text = "| | median (least–greatest) | rounds |\n|---|---|---|\n".to_owned();
    for ratio in HEADLINE {
        let values = ratio.of(table, "sidelock");
        let (name, rounds) = (ratio.name, values.len());
        ensure!(
            rounds >= HEADLINE_ROUNDS,
            "{name:?} has {rounds} rounds, but a headline figure needs {HEADLINE_ROUNDS}: see report.md"
        );
        text += &format!("| {name} | {} | {rounds} |\n", cell(Spread::of(values)));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::raw::Run;

    #[test]
    fn the_headline_needs_nine_rounds_of_each_ratio() {
        let rounds = |count: usize| {
            let mut runs = std::collections::BTreeMap::new();
            for (round, ratio) in
                (0..count).flat_map(|round| HEADLINE.iter().map(move |it| (round, it)))
            {
                for ((peer, figure), value) in [(ratio.dividend, 6.0), (ratio.divisor, 2.0)] {
                    let run = Run {
                        scenario: ratio.scenario.to_owned(),
                        case: ratio.case.to_owned(),
                        peer: peer.replace('*', "sidelock"),
                        round,
                        ..Run::default()
                    };
                    assert!(crate::peers::named(&run.peer).is_some(), "{peer}");
                    let run = runs.entry((round, ratio.case, peer)).or_insert(run);
                    run.figures.insert(figure.to_owned(), value);
                }
            }
            headline(&Table::new(&Vec::from_iter(runs.into_values())))
        };
        assert_eq!(
            rounds(9).unwrap().matches("| 3 | 9 |").count(),
            HEADLINE.len()
        );
        assert!(rounds(8).unwrap_err().to_string().contains("has 8 rounds"));
    }

    #[test]
    fn each_binary_is_compared_with_its_own_rows() {
        let runs = [
            ("sidelock-kept", 110.0),
            ("sidelock-kept-stateless", 100.0),
            ("baseline-kept", 300.0),
            ("baseline-kept-stateless", 200.0),
        ];
        let runs = runs.map(|(peer, time)| Run {
            scenario: "pairs".to_owned(),
            case: "64 workers".to_owned(),
            peer: peer.to_owned(),
            figures: [(SIDECAR_TIME.to_owned(), time)].into(),
            ..Run::default()
        });
        let text = markdown(&Table::new(&runs)).unwrap();
        assert!(
            text.ends_with("state directory | ≤ 1.15 | 1.1 | 1.5 | 1 |\n"),
            "{text}"
        );
        assert_eq!(text.lines().count(), 3);
        assert_eq!(markdown(&Table::new(&[])), None);
    }
}
