//! How long a sidecar waits before it pings a silent node or looks for a tunnel, while a node has all its sidecars to serve at once.
//!
//! After a failover, thousands of sidecars attach together, and replies take seconds. If each then sent pings and opened a tunnel,
//! the TLS handshakes would keep the leader overloaded until the sessions expire. With few sidecars, all these times are negligible.

use std::time::Duration;

use sidelock_platform::clock::Instant;

/// The time in which a node attaches one sidecar and renews its session, with a reserve for slow machines.
const TIME_PER_SIDECAR: Duration = Duration::from_micros(500);
const ATTACH_TIME_MAX: Duration = Duration::from_secs(8);
/// The other nodes report the death of a leader to all sidecars within this fraction of the time to attach them.
const REPORT_DIVISOR: u32 = 4;
/// A node answers one renewal of each sidecar within this fraction of the time to attach them.
const RENEWAL_DIVISOR: u32 = 5;
/// With a longer time, a sidecar would turn read-only before it has a tunnel around a broken link.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct PingDelay {
    /// How long a node needs to serve each of its sidecars once.
    attach_time: Duration,
    until: Instant,
}

impl PingDelay {
    /// `is_busy`: the node is overloaded, or reports a change of the leadership.
    pub fn record_frame(&mut self, now: Instant, sidecar_count: u32, is_busy: bool) {
        self.attach_time = TIME_PER_SIDECAR
            .saturating_mul(sidecar_count)
            .min(ATTACH_TIME_MAX);
        if is_busy {
            self.until = self.until.max(now + self.attach_time);
        }
    }

    /// A link has ended. If its node has died, the same has happened to all sidecars.
    pub fn record_link_end(&mut self, now: Instant) {
        self.until = self.until.max(now + self.attach_time / REPORT_DIVISOR);
    }

    /// The time until the sidecar may ping a node or look for a tunnel.
    pub fn time_left(&self, now: Instant) -> Duration {
        self.until.since(now)
    }

    /// How late a frame can be at a healthy node. Sidecars that have attached together also renew together, and the report of an
    /// overload waits in the same queue. A ping costs the node more than a renewal, so early pings would prolong that queue.
    pub fn queue_time(&self) -> Duration {
        (self.attach_time / RENEWAL_DIVISOR).min(QUEUE_TIME_MAX)
    }

    /// Attempts to reach a follower are spread over this time, so that it gets 1,000 a second.
    pub fn reconnect_spread(&self) -> Duration {
        self.attach_time * 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_node_with_many_sidecars_makes_them_wait_long() {
        let now = Instant::from_boot(Duration::from_secs(100));
        let left_ms = |sidecar_count, is_busy| {
            let mut delay = PingDelay::default();
            delay.record_frame(now, sidecar_count, is_busy);
            delay.time_left(now).as_millis()
        };
        assert_eq!(left_ms(10_000, false), 0);
        assert_eq!(left_ms(100, true), 50);
        assert_eq!(left_ms(10_000, true), 5_000);
        assert_eq!(left_ms(u32::MAX, true), 8_000);
    }

    #[test]
    fn the_queue_time_grows_with_the_sidecars_up_to_a_second() {
        let queue_ms = |sidecar_count| {
            let mut delay = PingDelay::default();
            delay.record_frame(Instant::default(), sidecar_count, false);
            delay.queue_time().as_millis()
        };
        assert_eq!(
            [1, 1_000, 10_000, u32::MAX].map(queue_ms),
            [0, 100, 1_000, 1_000]
        );
    }
}
