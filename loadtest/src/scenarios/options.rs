//! The options of `lockbench bench` that change single scenarios.

use std::time::Duration;

use clap::builder::{PossibleValuesParser, RangedU64ValueParser};

use crate::footprint::kinds::KINDS;

/// The default duration of the long run.
pub const LONG_SECONDS: u64 = 1200;

#[derive(Debug, Clone, Default, clap::Args)]
pub struct ScenarioOptions {
    /// Duration of `long` [default: 1200], and of the kinds hour-pairs and durable-pairs of `footprint` [default: 10]
    #[arg(long)]
    pub seconds: Option<u64>,
    /// Numbers of workers in `pairs` [default: by the form]
    #[arg(long, value_delimiter = ',', value_parser = RangedU64ValueParser::<usize>::new().range(1..))]
    pub workers: Vec<usize>,
    /// Measured seconds of each run in `pairs` and `single` [default: by the form]
    #[arg(long, value_parser = positive)]
    run_seconds: Option<f64>,
    /// Kinds of traffic in `footprint` [default: all in the form full, else two]
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(KINDS.iter().map(|kind| kind.name)))]
    pub kinds: Vec<String>,
    /// Sizes in `footprint`, as multiples of the usual size [default: 1,10 in the form full, else 0.01]
    #[arg(long, value_delimiter = ',', value_parser = positive)]
    pub sizes: Vec<f64>,
}

impl ScenarioOptions {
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
