//! The parts of the simulation that an app can use.

use rand::RngExt;
use rand::rngs::StdRng;
use sidelock::table::id::{LockName, Token};

use crate::connections::Connections;
use crate::coverage::Coverage;
use crate::guarded_data::GuardedData;
use crate::invariants::answers::Answer;
use crate::model::{ClaimNumber, Model};
use crate::pod::Pod;

pub trait App {
    /// Takes a response or sends a request, if one is due. Returns false when the app has ended.
    fn step(&mut self, context: &mut Context<'_>) -> bool;
}

/// What a reader asks about.
pub enum Interest {
    Anything,
    Lock(LockName),
    Token(LockName, Token),
    Waiters,
}

pub struct Context<'a> {
    pub now_us: u64,
    pub pods: &'a mut [Pod],
    pub model: &'a mut Model,
    pub data: &'a mut GuardedData,
    pub answers: &'a mut Vec<Answer>,
    pub connections: &'a Connections,
    pub rng: &'a mut StdRng,
    pub coverage: &'a mut Coverage,
    pub clocks_in_bounds: bool,
    /// Reads that start in the next step, with their pods. Random reads rarely meet a change that has just happened.
    pub next_reads: Vec<(usize, Interest)>,
}

impl Context<'_> {
    pub fn count(&mut self, event: &str, has_happened: bool) {
        self.coverage.add(event, has_happened.into());
    }

    pub fn is_paused(&self, pod: usize) -> bool {
        self.pods[pod].paused_until > self.now_us
    }

    /// A running pod of the same team, which may be `home` itself.
    pub fn pod_of_team(&mut self, home: usize) -> usize {
        let other = self.rng.random_range(0..self.pods.len());
        let is_usable = self.pods[other].team() == self.pods[home].team() && !self.is_paused(other);
        if is_usable { other } else { home }
    }

    /// Panics with all that is known about the claim, if the guarantees apply to it.
    pub fn check(&self, number: ClaimNumber, checked: Result<(), String>) {
        let claim = &self.model[number];
        if let Err(broken) = checked
            && self.clocks_in_bounds
            && claim.is_known(self.now_us)
        {
            panic!("at {}: {broken}\n{claim:?}", self.now_us);
        }
    }

    pub fn acknowledge_value(&mut self, number: ClaimNumber) {
        self.model[number].acknowledge_value(self.now_us);
        let claim = &self.model[number];
        self.next_reads
            .push((claim.pod, Interest::Lock(claim.locks[0].name.clone())));
    }

    /// An app was told that its claim is safe until then, and starts to work under it.
    pub fn rely_on(&mut self, number: ClaimNumber, tokens: &[Token], safe_until: u64) {
        let claim = &self.model[number];
        if safe_until <= self.now_us || !claim.is_known(self.now_us) {
            return;
        }
        if claim.tokens.is_empty() {
            self.data
                .plan_updates(self.now_us, &claim.locks, tokens, self.rng);
            self.coverage.add_grant(claim);
        }
        let checked = self
            .model
            .record_promise(self.now_us, number, tokens, safe_until);
        // If clocks drift too much, two apps may believe that they hold the same lock. Fencing tokens still protect the data.
        self.count("incompatible_grants", checked.is_err());
        self.check(number, checked);
    }
}
