//! Turns regular measurements into a delay that a single slow moment does not change.

use std::collections::VecDeque;
use std::time::Duration;

use crate::timings::POLLS_PER_WINDOW as SAMPLES;

/// A shorter delay is not worth an election. TCP repeats a lost packet after 200 ms.
pub const LIMPING_MIN: Duration = Duration::from_millis(150);
/// The delay of a link on which calls fail, and the most that any link has.
pub const FAILED: Duration = Duration::from_secs(1);
/// A link has failed if Raft's calls broke before this many of the last samples. A single reset breaks them before one or two.
const BROKEN_SAMPLES_MIN: u32 = 3;
/// Growth of a link's usual round trip with each sample, so that a longer route counts as usual after some minutes.
const BASELINE_GROWTH: Duration = Duration::from_micros(100);

/// Two estimates of one delay. A leader is judged by the low one and its successor by the high one, so that neither noise nor
/// the age of a report makes equally slow nodes look different.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Delay {
    /// The median of the last samples, or the latest one if that is lower.
    pub low: Duration,
    /// The second highest sample.
    pub high: Duration,
}

/// The last samples of a delay. Missing ones count as zero.
#[derive(Debug, Default)]
pub struct SustainedDelay(VecDeque<Duration>);

impl SustainedDelay {
    pub fn record(&mut self, sample: Duration) {
        self.0.truncate(SAMPLES - 1);
        self.0.push_front(sample);
    }

    pub fn latest(&self) -> Duration {
        self.0.front().copied().unwrap_or_default()
    }

    pub fn estimate(&self) -> Delay {
        let mut samples = Vec::from(self.0.clone());
        samples.sort_unstable_by(|a, b| b.cmp(a));
        let highest = |rank: usize| samples.get(rank).copied().unwrap_or_default();
        Delay {
            low: highest(SAMPLES / 2).min(self.latest()),
            high: highest(1),
        }
    }
}

/// By how much calls to a node take longer than usual. Distance alone is no delay.
#[derive(Debug, Default)]
pub struct LinkDelay {
    /// The shortest round trip; `None` before the first reply.
    baseline: Option<Duration>,
    last_call: Duration,
    /// One bit for each sample, the latest lowest: whether a call of Raft broke since the one before.
    breaks: u16,
    pub excess: SustainedDelay,
}

impl LinkDelay {
    /// A call has ended after this time, or has failed.
    pub fn record_call(&mut self, round_trip: Option<Duration>) {
        self.last_call = round_trip.map_or(FAILED, |round_trip| {
            let baseline = self.baseline.map_or(round_trip, |it| it.min(round_trip));
            self.baseline = Some(baseline);
            round_trip - baseline
        });
    }

    pub fn estimate(&self) -> Delay {
        let is_recent = self.breaks & 0b11 != 0;
        match is_recent && self.breaks.count_ones() >= BROKEN_SAMPLES_MIN {
            true => Delay {
                low: FAILED,
                high: FAILED,
            },
            false => self.excess.estimate(),
        }
    }

    /// Takes a sample. `unanswered_for` is the age of the call that is under way.
    pub fn sample(&mut self, unanswered_for: Duration, has_broken_call: bool) {
        self.breaks = (self.breaks << 1 | u16::from(has_broken_call)) & ((1 << SAMPLES) - 1);
        let overdue = unanswered_for.saturating_sub(self.baseline.unwrap_or_default());
        self.excess.record(self.last_call.max(overdue).min(FAILED));
        self.baseline = self.baseline.map(|it| it + BASELINE_GROWTH);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timings::POLL_INTERVAL;

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn after_calls(link: &mut LinkDelay, count: usize, round_trip: Option<u64>) -> Duration {
        for _ in 0..count {
            link.record_call(round_trip.map(ms));
            link.sample(Duration::ZERO, false);
        }
        link.excess.estimate().low
    }

    #[test]
    fn a_delay_counts_when_most_samples_have_it() {
        let mut link = LinkDelay::default();
        assert_eq!(after_calls(&mut link, 5, None), Duration::ZERO);
        assert_eq!(after_calls(&mut link, 1, None), FAILED);
        assert_eq!(after_calls(&mut link, 9, Some(1)), Duration::ZERO);
        assert_eq!(link.excess.estimate().high, FAILED);
        after_calls(&mut link, 1, Some(1));
        assert_eq!(link.excess.estimate().high, Duration::ZERO);
    }

    #[test]
    fn a_link_fails_while_the_calls_of_raft_break_again_and_again() {
        for (breaks, expected) in [
            ("xx", Duration::ZERO),
            ("x..x...x", FAILED),
            ("xxxx.", FAILED),
            ("xxxx..", Duration::ZERO),
            ("xx..........x", Duration::ZERO),
        ] {
            let mut link = LinkDelay::default();
            for mark in breaks.chars() {
                link.record_call(Some(ms(1)));
                link.sample(Duration::ZERO, mark == 'x');
            }
            assert_eq!(link.estimate().low, expected, "{breaks}");
        }
    }

    #[test]
    fn distance_is_no_delay_and_a_longer_route_becomes_usual() {
        let mut link = LinkDelay::default();
        assert_eq!(after_calls(&mut link, 20, Some(200)), Duration::ZERO);
        assert!(after_calls(&mut link, 20, Some(500)) > ms(290));
        assert_eq!(after_calls(&mut link, 3_000, Some(500)), Duration::ZERO);
    }

    #[test]
    fn a_call_without_a_reply_counts_while_it_waits() {
        let mut link = LinkDelay::default();
        link.record_call(Some(ms(0)));
        (1..=8).for_each(|tick| link.sample(POLL_INTERVAL * tick, false));
        assert!(link.excess.estimate().low > ms(890));
    }
}
