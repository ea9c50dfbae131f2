//! The span `lock.long_wait`, which a wait gets at its end whether or not its request was sampled.
//! See docs/internals/decisions/0023-sampled-traces.md.

use std::time::Duration;

use parking_lot::Mutex;

use super::traces::{PendingSpan, SpanHandle};
use crate::names;
use crate::token_bucket::TokenBucket;
use sidelock_platform::clock::Instant;

/// A shorter wait is long only if it exceeds the budget of a policy.
pub const LONG_WAIT: Duration = Duration::from_secs(1);
/// Each range of durations has its own limit, so that a flood of shorter waits does not hide the worst ones.
const RANGE_BOUNDS: [Duration; 2] = [LONG_WAIT, Duration::from_secs(10)];
const REFILL_INTERVAL: Duration = Duration::from_secs(1);

/// Shared by all clusters of a fleet.
static RATE_LIMIT: Mutex<WaitRateLimit> = Mutex::new(WaitRateLimit::UNUSED);

struct WaitRateLimit([Option<TokenBucket>; RANGE_BOUNDS.len() + 1]);

impl WaitRateLimit {
    const UNUSED: Self = Self([None; RANGE_BOUNDS.len() + 1]);

    fn admit(&mut self, now: Instant, waited: Duration) -> Option<u64> {
        let range = RANGE_BOUNDS.partition_point(|bound| *bound <= waited);
        let bucket = self.0[range].get_or_insert(TokenBucket::full(now));
        bucket.admit(now, REFILL_INTERVAL)
    }
}

/// The span of a wait that ends now. Without a `traceparent`, it is a root in the trace `trace_id`, and its rate is limited.
pub fn start_span(
    now: Instant,
    waited: Duration,
    trace_id: &str,
    traceparent: Option<&str>,
) -> Option<SpanHandle> {
    let pending = PendingSpan::in_retrospect(waited, trace_id, traceparent)?;
    let omitted = match traceparent {
        Some(_) => 0,
        None => {
            let mut limit = RATE_LIMIT.lock();
            limit.admit(now, waited)?
        }
    };
    let span = pending.start("lock.long_wait");
    span.set_attribute(names::LOCK_WAIT_DURATION, waited.as_secs_f64());
    if omitted > 0 {
        span.set_integer(names::LOCK_WAIT_OMITTED, omitted);
    }
    Some(span)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_waits_is_limited_and_does_not_hide_a_longer_one() {
        let (mut limit, now) = (WaitRateLimit::UNUSED, Instant::from_boot(Duration::ZERO));
        let admitted = (0..1_000).filter_map(|_| limit.admit(now, LONG_WAIT));
        assert_eq!(admitted.count(), 50);
        assert_eq!(limit.admit(now, Duration::from_secs(10)), Some(0));
        assert_eq!(limit.admit(now + REFILL_INTERVAL, LONG_WAIT), Some(950));
        assert_eq!(limit.admit(now + REFILL_INTERVAL, LONG_WAIT), None);
    }
}
