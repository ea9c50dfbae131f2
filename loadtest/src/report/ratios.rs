//! The ratios that show the time for each lock, for the measured binary and for the baseline.

use super::markdown::digits;
use super::table::Table;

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
    Ratio {
        name: "hand-overs, 200 waiters, times etcd's",
        target: "≥ 4",
        scenario: "queue",
        case: "session, 200 waiters",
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

impl Ratio {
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

    fn of(&self, table: &Table, binary: &str) -> Option<f64> {
        let median = |(peer, figure): (&str, &str)| {
            let peer = peer.replace('*', binary);
            Some(
                table
                    .figure(self.scenario, self.case, &peer, figure)?
                    .median,
            )
        };
        Some(median(self.dividend)? / median(self.divisor)?).filter(|ratio| ratio.is_finite())
    }
}

/// Has only the ratios that were measured. `None` if there are none.
pub fn markdown(table: &Table) -> Option<String> {
    let rows = RATIOS.iter().filter_map(|ratio| {
        let ours = digits(ratio.of(table, "sidelock")?);
        let baseline = ratio.of(table, "baseline").map_or_else(String::new, digits);
        let Ratio { name, target, .. } = ratio;
        Some(format!("| {name} | {target} | {ours} | {baseline} |\n"))
    });
    let rows: String = rows.collect();
    let head = "| ratio of medians | target | sidelock | baseline |\n|---|---|---|---|\n";
    (!rows.is_empty()).then(|| format!("{head}{rows}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::raw::Run;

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
            text.ends_with("state directory | ≤ 1.15 | 1.1 | 1.5 |\n"),
            "{text}"
        );
        assert_eq!(text.lines().count(), 3);
        assert_eq!(markdown(&Table::new(&[])), None);
    }
}
