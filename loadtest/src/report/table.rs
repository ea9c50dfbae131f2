//! Computes medians over the rounds, with minimum and maximum, and ratios between peers.

use std::collections::BTreeMap;

use super::raw::Run;

/// The values of one figure in several rounds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Spread {
    pub min: f64,
    pub median: f64,
    pub max: f64,
}

impl Spread {
    /// `None` without values.
    pub fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let middle = values.len() / 2;
        let median = match values.len() % 2 {
            1 => values[middle],
            _ => values.get(middle.checked_sub(1)?)?.midpoint(values[middle]),
        };
        Some(Self {
            min: *values.first()?,
            median,
            max: *values.last()?,
        })
    }
}

/// All figures, in the order of the runs.
#[derive(Debug, Default)]
pub struct Table {
    cases: Vec<Case>,
}

#[derive(Debug)]
pub struct Case {
    pub scenario: String,
    pub name: String,
    pub x: f64,
    pub peers: Vec<Peer>,
}

#[derive(Debug)]
pub struct Peer {
    pub name: String,
    /// The values of each figure, with their rounds.
    values: BTreeMap<String, Vec<(usize, f64)>>,
}

impl Peer {
    pub fn figure(&self, name: &str) -> Option<Spread> {
        Spread::of(
            self.values
                .get(name)?
                .iter()
                .map(|(_, value)| *value)
                .collect(),
        )
    }

    pub fn figures(&self) -> impl Iterator<Item = (&str, Spread)> {
        self.values
            .keys()
            .filter_map(|name| Some((name.as_str(), self.figure(name)?)))
    }
}

impl Table {
    pub fn new(runs: &[Run]) -> Self {
        let mut table = Self::default();
        for run in runs {
            let peer = table.case_mut(run).peer_mut(&run.peer);
            for (name, value) in &run.figures {
                peer.values
                    .entry(name.clone())
                    .or_default()
                    .push((run.round, *value));
            }
        }
        table
    }

    pub fn scenarios(&self) -> Vec<&str> {
        let mut names: Vec<&str> = Vec::new();
        for case in &self.cases {
            if !names.contains(&case.scenario.as_str()) {
                names.push(&case.scenario);
            }
        }
        names
    }

    pub fn cases<'a>(&'a self, scenario: &'a str) -> impl Iterator<Item = &'a Case> {
        self.cases
            .iter()
            .filter(move |case| case.scenario == scenario)
    }

    pub fn figure(&self, scenario: &str, case: &str, peer: &str, figure: &str) -> Option<Spread> {
        self.peer(scenario, case, peer)?.figure(figure)
    }

    /// A figure of `peer`, divided by that of `base` in the same round.
    pub fn ratio(
        &self,
        scenario: &str,
        case: &str,
        (peer, base): (&str, &str),
        figure: &str,
    ) -> Option<Spread> {
        Spread::of(self.round_ratios(scenario, case, (peer, figure), (base, figure)))
    }

    /// One ratio for each round that has both values. Dividend and divisor are each a peer and its figure. A ratio of
    /// medians would compare different rounds, between which the machine's speed changes.
    pub fn round_ratios(
        &self,
        scenario: &str,
        case: &str,
        dividend: (&str, &str),
        divisor: (&str, &str),
    ) -> Vec<f64> {
        let values = |(peer, figure): (&str, &str)| {
            let peer = self.peer(scenario, case, peer);
            peer.and_then(|peer| peer.values.get(figure))
                .into_iter()
                .flatten()
        };
        let ratios = values(dividend).filter_map(|(round, value)| {
            let (_, base) = values(divisor).find(|(other, _)| other == round)?;
            (*base > 0.0).then(|| value / base)
        });
        ratios.collect()
    }

    fn peer(&self, scenario: &str, case: &str, peer: &str) -> Option<&Peer> {
        let mut cases = self.cases.iter();
        let case = cases.find(|one| one.scenario == scenario && one.name == case)?;
        case.peers.iter().find(|one| one.name == peer)
    }

    fn case_mut(&mut self, run: &Run) -> &mut Case {
        let known = |case: &Case| case.scenario == run.scenario && case.name == run.case;
        let place = self.cases.iter().position(known).unwrap_or_else(|| {
            self.cases.push(Case {
                scenario: run.scenario.clone(),
                name: run.case.clone(),
                x: run.x,
                peers: Vec::new(),
            });
            self.cases.len() - 1
        });
        &mut self.cases[place]
    }
}

impl Case {
    fn peer_mut(&mut self, name: &str) -> &mut Peer {
        let known = self.peers.iter().position(|peer| peer.name == name);
        let place = known.unwrap_or_else(|| {
            self.peers.push(Peer {
                name: name.to_owned(),
                values: BTreeMap::new(),
            });
            self.peers.len() - 1
        });
        &mut self.peers[place]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(case: &str, peer: &str, round: usize, rate: f64) -> Run {
        Run {
            round,
            scenario: "pairs".to_owned(),
            case: case.to_owned(),
            peer: peer.to_owned(),
            figures: BTreeMap::from([("pairs_per_s".to_owned(), rate)]),
            ..Run::default()
        }
    }

    #[test]
    fn medians_have_their_least_and_greatest() {
        assert_eq!(Spread::of(vec![]), None);
        let odd = Spread::of(vec![3.0, 1.0, 9.0]).expect("three values");
        assert_eq!((odd.min, odd.median, odd.max), (1.0, 3.0, 9.0));
        let even = Spread::of(vec![4.0, 1.0, 2.0, 9.0]).expect("four values");
        assert!((even.median - 3.0).abs() < 1e-12);
    }

    #[test]
    fn rounds_of_one_case_come_together_and_ratios_stay_within_a_round() {
        let runs = [
            run("1 worker", "etcd", 0, 10.0),
            run("64 workers", "sidelock", 0, 900.0),
            run("64 workers", "etcd", 0, 100.0),
            run("64 workers", "sidelock", 1, 500.0),
            run("64 workers", "etcd", 1, 200.0),
            run("64 workers", "sidelock", 2, 50.0),
            run("64 workers", "sidelock", 3, 600.0),
            run("64 workers", "etcd", 3, 120.0),
        ];
        let table = Table::new(&runs);
        assert_eq!(table.scenarios(), ["pairs"]);
        let names: Vec<_> = table
            .cases("pairs")
            .map(|case| case.name.as_str())
            .collect();
        assert_eq!(names, ["1 worker", "64 workers"]);
        let ratio = |base| table.ratio("pairs", "64 workers", ("sidelock", base), "pairs_per_s");
        let Spread { min, median, max } = ratio("etcd").unwrap();
        assert_eq!((min, median, max), (2.5, 5.0, 9.0));
        assert_eq!(ratio("consul"), None);
    }
}
