//! The options of `lockbench bench` that change single scenarios.

use std::time::Duration;

use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, RangedU64ValueParser};

use crate::clients::GiveUp;
use crate::footprint::kinds::KINDS;
use crate::peers::delays::Delays;

/// The default duration of the long run.
pub const LONG_SECONDS: u64 = 1200;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct ScenarioOptions {
    /// Rounds of each run [default: 3; 9 in `new-names`, `steady` and `queue`; 21 in `failover` of the form full; 1 in the form smoke and in `gray`, `goodput`, `burst` and `give-up`]
    #[arg(long)]
    pub rounds: Option<usize>,
    /// Duration of `long` [default: 1200], and of the kinds hour-pairs and durable-pairs of `footprint` [default: 10]
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Numbers of workers in `pairs` and `new-names` [default: by the form]
    #[arg(long, value_delimiter = ',', value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub workers: Vec<usize>,
    /// Measured seconds of each run in `pairs`, `new-names`, `steady`, `single`, `distance`, `popular` and the scenarios of contention [default: by the form]
    #[arg(long, value_parser = positive)]
    run_seconds: Option<f64>,
    /// Kinds of traffic in `footprint` [default: all in the form full, else two]
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(KINDS.iter().map(|kind| kind.name)))]
    pub kinds: Vec<String>,
    /// Sizes in `footprint`, as multiples of the usual size [default: 1,10 in the form full, else 0.01]
    #[arg(long, value_delimiter = ',', value_parser = positive)]
    pub sizes: Vec<f64>,
    /// Numbers of waiters in `queue`, `give-up` and `watchers` [default: by the scenario]
    #[arg(long, value_delimiter = ',', value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub waiters: Vec<usize>,
    /// Kinds of claims in `queue` and `give-up` [default: all]
    #[arg(long, value_delimiter = ',')]
    pub claims: Vec<ClaimKind>,
    /// Ways to give up in `give-up` [default: all]
    #[arg(long, value_delimiter = ',')]
    pub give_up: Vec<GiveUp>,
    /// Wait limit in `goodput`, `burst` and `give-up` [default: 1000]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    wait_ms: Option<u64>,
    /// Offered loads in `goodput`, as multiples of the capacity [default: 0.5,1,2,5,10]
    #[arg(long, value_delimiter = ',', value_parser = positive)]
    pub loads: Vec<f64>,
    /// Round trip to and between the nodes in `distance` and `popular` [default: 2]
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=100))]
    round_trip_ms: Option<u64>,
    /// Time that is added to each sync in `distance` and `popular` [default: 2]
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=100))]
    sync_ms: Option<u64>,
    /// Run only the cases of `distance`, `popular` and `gray` whose names contain one of these texts
    #[arg(long, value_delimiter = ',')]
    cases: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClaimKind {
    Session,
    Durable,
    Shared,
    Semaphore,
    Several,
}

pub fn or_default<T: Clone>(chosen: &[T], default: &[T]) -> Vec<T> {
    Vec::from(if chosen.is_empty() { default } else { chosen })
}

pub fn or_all<T: ValueEnum>(chosen: &[T]) -> Vec<T> {
    or_default(chosen, T::value_variants())
}

/// The name of a value on the command line.
pub fn value_name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no value is skipped");
    value.get_name().to_owned()
}

impl ScenarioOptions {
    pub fn delays(&self) -> Delays {
        Delays {
            one_way: Duration::from_millis(self.round_trip_ms.unwrap_or(2)) / 2,
            sync_ms: self.sync_ms.unwrap_or(2),
        }
    }

    pub fn has_case(&self, name: &str) -> bool {
        self.cases.is_empty() || self.cases.iter().any(|it| name.contains(it))
    }

    pub fn wait(&self) -> Duration {
        Duration::from_millis(self.wait_ms.unwrap_or(1_000))
    }

    pub fn measured_or(&self, default_ms: u64) -> Duration {
        self.run_seconds
            .map_or(Duration::from_millis(default_ms), Duration::from_secs_f64)
    }
}

fn positive(text: &str) -> Result<f64, &'static str> {
    let number = text
        .parse()
        .ok()
        .filter(|number| *number > 0.0 && *number <= 1e6);
    number.ok_or("pass a number above 0, up to a million")
}
