//! When one party held one lock, in bounded memory. Recent holds are exact, and older ones are summed up in ever longer periods.

use std::time::Duration;

use sidelock_platform::clock::Instant;
use sidelock_table::claim::ClaimSummary;

/// Added to every age, so that periods are not spent on the last milliseconds.
const AGE_MIN: Duration = Duration::from_millis(100);

/// The time for which a claim held a lock. A hold that lasts ends now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hold {
    pub claim: ClaimSummary,
    pub is_shared: bool,
    pub start: Instant,
    pub end: Instant,
}

impl Hold {
    /// How much of the hold lies between these times.
    pub fn overlap(&self, from: Instant, to: Instant) -> Duration {
        self.end.min(to).since(self.start.max(from))
    }

    fn duration(&self) -> Duration {
        self.end.since(self.start)
    }
}

/// Oldest first. No two overlap.
#[derive(Debug, Default)]
pub(crate) struct HoldPeriods(Vec<Period>);

#[derive(Debug)]
struct Period {
    start: Instant,
    end: Instant,
    /// For how long the party had at least one hold.
    held: Duration,
    longest: Hold,
}

impl Period {
    /// Assumes that the holds besides the longest are spread evenly.
    fn held_between(&self, from: Instant, to: Instant) -> Duration {
        if from <= self.start && self.end <= to {
            return self.held;
        }
        let (longest, part) = (self.longest.duration(), self.longest.overlap(from, to));
        let covered = self
            .end
            .min(to)
            .since(self.start.max(from))
            .saturating_sub(part);
        if covered.is_zero() {
            return part;
        }
        let rest = self
            .end
            .since(self.start)
            .saturating_sub(longest)
            .max(covered);
        part + self
            .held
            .saturating_sub(longest)
            .mul_f64(covered.div_duration_f64(rest))
    }

    /// `in_both` is the time that both periods count as held.
    fn absorb(&mut self, other: Self, in_both: Duration) {
        (self.start, self.end) = (self.start.min(other.start), self.end.max(other.end));
        self.held += other.held.saturating_sub(in_both);
        if other.longest.duration() > self.longest.duration() {
            self.longest = other.longest;
        }
    }
}

impl HoldPeriods {
    /// The same hold may be added again, and holds may come in any order.
    pub(crate) fn add(&mut self, hold: Hold, periods_max: usize) {
        let (start, end) = (hold.start, hold.end);
        let mut new = Period {
            start,
            end,
            held: hold.duration(),
            longest: hold,
        };
        let first = self.0.partition_point(|it| it.end <= start);
        let last = self.0.partition_point(|it| it.start < end).max(first);
        for old in self.0.drain(first..last) {
            let in_both = old.held_between(start, end);
            new.absorb(old, in_both);
        }
        self.0.insert(first, new);
        while self.0.len() > periods_max
            && let Some(later) = self.closest_pair(end)
        {
            let removed = self.0.remove(later);
            self.0[later - 1].absorb(removed, Duration::ZERO);
        }
        self.0.shrink_to(periods_max + 1);
    }

    /// The index of the second of the two neighbours that are shortest for their age.
    fn closest_pair(&self, now: Instant) -> Option<usize> {
        let costs = self.0.windows(2).map(|pair| {
            let age = now.since(pair[0].start) + AGE_MIN;
            pair[1].end.since(pair[0].start).div_duration_f64(age)
        });
        Some(costs.zip(1..).min_by(|a, b| a.0.total_cmp(&b.0))?.1)
    }

    pub(crate) fn held_between(&self, from: Instant, to: Instant) -> Duration {
        self.since(from).map(|it| it.held_between(from, to)).sum()
    }

    /// The longest hold of each period that ends after this time.
    pub(crate) fn holds_since(&self, from: Instant) -> impl Iterator<Item = &Hold> {
        self.since(from).map(|it| &it.longest)
    }

    /// Any claim of the party.
    pub(crate) fn claim(&self) -> Option<&ClaimSummary> {
        Some(&self.0.last()?.longest.claim)
    }

    /// The greatest share that the party can have in a wait that ends now.
    pub(crate) fn greatest_share(&self, now: Instant) -> f64 {
        let mut held = Duration::ZERO;
        let shares = self.0.iter().rev().map(|it| {
            held += it.held;
            held.div_duration_f64(now.since(it.start) + AGE_MIN)
        });
        shares.fold(0.0, f64::max)
    }

    pub(crate) fn bytes(&self) -> usize {
        let claims = self.0.iter().map(|it| &it.longest.claim);
        let texts = claims.map(|it| it.info.text_bytes() + it.identity.len());
        self.0.capacity() * size_of::<Period>() + texts.sum::<usize>()
    }

    fn since(&self, from: Instant) -> impl Iterator<Item = &Period> {
        self.0.iter().rev().take_while(move |it| it.end > from)
    }
}
