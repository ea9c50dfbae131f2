//! Limits how often one line of code logs, so that an outage does not hide its own cause under thousands of equal lines.
//!
//! Existing crates distinguish events by their fields, but a thousand sidecars that fail in the same way have a thousand
//! different values. So each line of code has a token bucket of its own.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Filter};

use super::audit;
use crate::token_bucket::TokenBucket;
use sidelock_platform::clock::{Instant, SharedClock};

/// After a burst, one line for each interval.
const REFILL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval for warnings and errors: a problem that lasts need not be repeated often.
const WARNING_REFILL_INTERVAL: Duration = Duration::from_secs(10);
/// The pause between two notices about the suppressed events of one line of code.
const NOTICE_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct LogRateLimit {
    clock: SharedClock,
    callsites: Mutex<HashMap<Identifier, CallsiteLimit>>,
}

struct CallsiteLimit {
    bucket: TokenBucket,
    /// Suppressed events that no notice has counted yet.
    unreported: u64,
    next_notice: Instant,
}

impl LogRateLimit {
    pub(crate) fn new(clock: SharedClock) -> Self {
        Self {
            clock,
            callsites: Mutex::default(),
        }
    }

    /// Returns `None` if the event must not be written, else the number of suppressed events to report with it.
    fn admit(&self, metadata: &Metadata<'_>) -> Option<u64> {
        let now = self.clock.now();
        let interval = match *metadata.level() {
            Level::ERROR | Level::WARN => WARNING_REFILL_INTERVAL,
            _ => REFILL_INTERVAL,
        };
        let mut callsites = self.callsites.lock();
        let limit = callsites
            .entry(metadata.callsite())
            .or_insert(CallsiteLimit {
                bucket: TokenBucket::full(now),
                unreported: 0,
                next_notice: now,
            });
        limit.unreported += limit.bucket.admit(now, interval)?;
        if limit.unreported == 0 || now < limit.next_notice {
            return Some(0);
        }
        limit.next_notice = now + NOTICE_INTERVAL;
        Some(std::mem::take(&mut limit.unreported))
    }
}

impl<S: Subscriber> Filter<S> for LogRateLimit {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        let metadata = event.metadata();
        // The warning below has a limit of its own. The audit trail must be complete.
        if [module_path!(), audit::TARGET].contains(&metadata.target()) {
            return true;
        }
        match self.admit(metadata) {
            None => false,
            Some(0) => true,
            Some(suppressed) => {
                let (file, line) = (metadata.file().unwrap_or(""), metadata.line().unwrap_or(0));
                tracing::warn!(suppressed, file, line, "log lines were suppressed");
                true
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::token_bucket::BURST;
    use sidelock_platform::clock::Clock;

    #[derive(Default)]
    struct ManualClock(AtomicU64);

    impl Clock for ManualClock {
        fn now(&self) -> Instant {
            Instant::from_boot(Duration::from_millis(self.0.load(Ordering::Relaxed)))
        }
    }

    #[test]
    fn a_line_of_code_may_log_a_burst_and_then_one_event_per_interval() {
        let clock = Arc::new(ManualClock::default());
        let limit = LogRateLimit::new(clock.clone());
        static INFO: TestCallsite = TestCallsite(0);
        static WARNING: TestCallsite = TestCallsite(1);
        let info = tracing::metadata! {
            name: "info", target: "t", level: Level::INFO, fields: &[],
            callsite: &INFO, kind: tracing::metadata::Kind::EVENT
        };
        let warning = tracing::metadata! {
            name: "warning", target: "t", level: Level::WARN, fields: &[],
            callsite: &WARNING, kind: tracing::metadata::Kind::EVENT
        };
        for (metadata, interval_ms) in [(&info, 200), (&warning, 10_000)] {
            clock.0.store(0, Ordering::Relaxed);
            let admitted = (0..1_000).filter(|_| limit.admit(metadata).is_some());
            assert_eq!(admitted.count(), BURST as usize);
            clock.0.store(interval_ms - 1, Ordering::Relaxed);
            assert_eq!(limit.admit(metadata), None);
            clock.0.store(2 * interval_ms, Ordering::Relaxed);
            assert_eq!(limit.admit(metadata), Some(951), "suppressed events");
            assert_eq!(limit.admit(metadata), Some(0));
            assert_eq!(limit.admit(metadata), None);
        }
    }

    #[test]
    fn a_lasting_flood_gets_one_notice_a_minute_that_counts_all_suppressed_events() {
        let clock = Arc::new(ManualClock::default());
        let limit = LogRateLimit::new(clock.clone());
        static FLOOD: TestCallsite = TestCallsite(0);
        let flood = tracing::metadata! {
            name: "flood", target: "t", level: Level::INFO, fields: &[],
            callsite: &FLOOD, kind: tracing::metadata::Kind::EVENT
        };
        let (mut suppressed, mut notices) = (0, 0);
        for now_ms in (0..150_000).step_by(10) {
            clock.0.store(now_ms, Ordering::Relaxed);
            match limit.admit(&flood) {
                None => suppressed += 1,
                Some(0) => {}
                Some(reported) => {
                    assert_eq!(reported, std::mem::take(&mut suppressed));
                    notices += 1;
                }
            }
        }
        assert_eq!(notices, 3);
    }

    /// Has a field, because values without a size may share one address.
    struct TestCallsite(u8);

    impl tracing::Callsite for TestCallsite {
        fn set_interest(&self, _: tracing::subscriber::Interest) {
            assert!(self.0 < 2);
        }

        fn metadata(&self) -> &Metadata<'_> {
            unreachable!("only the identity of the callsite is needed")
        }
    }
}
