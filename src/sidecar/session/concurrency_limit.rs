//! Limits the requests that the cluster gets at the same time, so that it answers all of them quickly. The limit grows
//! by addition and shrinks by a factor (AIMD: Chiu and Jain, 1989).

use std::collections::VecDeque;
use std::time::Duration;

use sidelock_platform::clock::Instant;

/// The smallest limit: so many requests are one small frame.
pub const LIMIT_MIN: usize = 64;
/// The largest limit, because requests need memory.
pub const LIMIT_MAX: usize = 100_000;
/// The first limit: what a small cluster does in half a second.
const LIMIT_INITIAL: usize = 4_096;
/// Slower replies mean that requests queue at the cluster. Even a commit between regions takes less.
const SLOW_REPLY: Duration = Duration::from_millis(250);
/// With slow disks, replies come in batches with long silences, and a request waits for two of them however few there are. Only a
/// longer wait means that requests queue.
const SLOW_REPLY_SILENCES: u32 = 3;
/// Silences that are remembered.
const SILENCES_MAX: usize = 32;
/// A slow reply reduces the limit to this share, in percent.
const DECREASE_PERCENT: usize = 90;
/// By how much the limit grows while as many requests are answered as it allows.
const INCREASE: f64 = 16.0;

/// The present limit.
#[derive(Debug)]
pub struct ConcurrencyLimit {
    limit: f64,
    last_decrease: Option<Instant>,
    last_halving: Option<Instant>,
    last_reply: Instant,
    /// Long times without a reply although a request waited, each with its end. Oldest first.
    silences: VecDeque<(Instant, Duration)>,
    /// Moving average over about ten replies.
    average_delay: Duration,
    /// Requests from before this time were delayed by an outage.
    outage_ended: Option<Instant>,
}

impl Default for ConcurrencyLimit {
    fn default() -> Self {
        Self {
            limit: LIMIT_INITIAL as f64,
            last_decrease: None,
            last_halving: None,
            last_reply: Instant::default(),
            silences: VecDeque::new(),
            average_delay: Duration::ZERO,
            outage_ended: None,
        }
    }
}

impl ConcurrencyLimit {
    /// The limit.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "between LIMIT_MIN and LIMIT_MAX"
    )]
    pub fn in_flight_max(&self) -> usize {
        self.limit as usize
    }

    /// How long replies take at present.
    pub fn average_delay(&self) -> Duration {
        self.average_delay
    }

    /// An outage has ended. Requests from before do not count.
    pub fn record_outage_end(&mut self, now: Instant) {
        self.outage_ended = Some(now);
    }

    /// A request from `since` was answered, while this many requests were waiting.
    pub fn record_reply(&mut self, now: Instant, since: Instant, in_flight: usize) {
        if self.outage_ended.is_some_and(|ended| since < ended) {
            return;
        }
        let took = now.since(since);
        self.average_delay = (self.average_delay * 9 + took) / 10;
        self.record_silence(now, since);
        let slow_reply = SLOW_REPLY.max(self.longest_silence(since) * SLOW_REPLY_SILENCES);
        if took <= slow_reply {
            if in_flight * 2 >= self.in_flight_max() {
                self.limit = (self.limit + INCREASE / self.limit).min(LIMIT_MAX as f64);
            }
            return;
        }
        // With so few requests, this sidecar is not the cause, and keeps its room for a burst.
        if in_flight < LIMIT_MIN {
            return;
        }
        // Once for all requests that were sent under the same limit.
        let is_due = |last: Option<Instant>| last.is_none_or(|at| at <= since);
        if took > slow_reply * 2 && is_due(self.last_halving) {
            // Small steps would take so long that requests time out in the queue, and the cluster works for nothing.
            self.decrease(now, self.in_flight_max().min(in_flight) / 2);
            self.last_halving = Some(now);
        } else if is_due(self.last_decrease) {
            self.decrease(now, self.in_flight_max() * DECREASE_PERCENT / 100);
        }
    }

    fn decrease(&mut self, now: Instant, limit: usize) {
        self.limit = limit.max(LIMIT_MIN) as f64;
        self.last_decrease = Some(now);
    }

    fn record_silence(&mut self, now: Instant, since: Instant) {
        let silence = now.since(self.last_reply.max(since));
        self.last_reply = now;
        if silence * SLOW_REPLY_SILENCES > SLOW_REPLY {
            if self.silences.len() == SILENCES_MAX {
                self.silences.pop_front();
            }
            self.silences.push_back((now, silence));
        }
    }

    fn longest_silence(&self, since: Instant) -> Duration {
        let later = self
            .silences
            .iter()
            .rev()
            .take_while(|(end, _)| *end > since);
        later.map(|(_, length)| *length).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    /// The limit that results from a cluster that answers `per_s` requests a second and apps that always have more.
    fn settles_at(limit: &mut ConcurrencyLimit, per_s: u64, from_ms: u64) -> usize {
        let mut requests = std::collections::VecDeque::new();
        let mut now_us = from_ms * 1_000;
        for _ in 0..per_s * 60 {
            let now = Instant::from_boot(Duration::from_micros(now_us));
            while requests.len() < limit.in_flight_max() {
                requests.push_back(now);
            }
            now_us += 1_000_000 / per_s;
            let now = Instant::from_boot(Duration::from_micros(now_us));
            let since = requests.pop_front().expect("it was filled");
            limit.record_reply(now, since, requests.len() + 1);
        }
        limit.in_flight_max()
    }

    #[test]
    fn the_limit_fits_the_speed_of_the_cluster() {
        let mut limit = ConcurrencyLimit::default();
        // About as many as the cluster answers in a quarter of a second.
        let fast = settles_at(&mut limit, 8_000, 0);
        assert!((1_400..2_600).contains(&fast), "{fast}");
        let slow = settles_at(&mut limit, 800, 100_000);
        assert!((140..300).contains(&slow), "{slow}");
        let fast = settles_at(&mut limit, 8_000, 200_000);
        assert!((1_400..2_600).contains(&fast), "{fast}");
    }

    #[test]
    fn the_limit_does_not_grow_while_it_is_not_reached() {
        let mut limit = ConcurrencyLimit::default();
        let before = limit.in_flight_max();
        for ms in 0..10_000 {
            limit.record_reply(at(ms + 2), at(ms), 3);
        }
        assert_eq!(limit.in_flight_max(), before);
    }

    /// The limit after `count` entries, each of which takes `entry_ms` and answers at most `room` requests. So many apps
    /// always have a request. A request waits for the entry that is being written, and then for its own.
    fn after_entries(count: u64, entry_ms: u64, room: usize, apps: usize) -> usize {
        let (mut limit, mut requests) = (ConcurrencyLimit::default(), VecDeque::new());
        for entry in 0..count {
            let written = requests.len().min(room);
            while requests.len() < apps.min(limit.in_flight_max()) {
                requests.push_back(at(entry * entry_ms));
            }
            let in_flight = requests.len();
            for since in requests.drain(..written) {
                limit.record_reply(at((entry + 1) * entry_ms), since, in_flight);
            }
        }
        limit.in_flight_max()
    }

    #[test]
    fn slow_disks_do_not_lower_the_limit() {
        assert_eq!(after_entries(100, 2_000, 4_096, 1_500), LIMIT_INITIAL);
    }

    #[test]
    fn a_long_queue_lowers_the_limit_within_seconds() {
        let limit = after_entries(30, 200, 100, 1_500);
        assert!((100..500).contains(&limit), "{limit}");
    }

    #[test]
    fn slow_replies_do_not_lower_the_limit_of_a_quiet_sidecar() {
        assert_eq!(after_entries(100, 200, 1, 10), LIMIT_INITIAL);
    }

    #[test]
    fn replies_after_an_outage_do_not_change_the_limit() {
        let mut limit = ConcurrencyLimit::default();
        let before = limit.in_flight_max();
        limit.record_outage_end(at(3_000));
        for ms in 0..1_000 {
            limit.record_reply(at(3_000 + ms), at(10), before);
        }
        assert_eq!(limit.in_flight_max(), before);
    }
}
