//! Computes when `run` has to renew its claim, and when the command must have ended.

use std::time::Duration;

use crate::platform::clock::Instant;

/// Most time between SIGTERM and SIGKILL.
const TERM_GRACE_MAX: Duration = Duration::from_secs(2);
/// Most time between SIGKILL and the deadline, for the kernel to end the processes and for late timers.
const KILL_MARGIN_MAX: Duration = Duration::from_millis(200);

/// The time for which one response guarantees the lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    sent_at: Instant,
    valid_for: Duration,
}

impl Lease {
    /// `sent_at` is the time just before the request was sent, so the lease ends rather too early than too late. The lock is
    /// safe until the claim or the session expires, whichever is first.
    pub fn new(sent_at: Instant, expires_in: Duration, safe_for: Duration) -> Self {
        Self {
            sent_at,
            valid_for: expires_in.min(safe_for),
        }
    }

    /// A lease of this length that begins with this one.
    pub fn with_length(self, valid_for: Duration) -> Self {
        Self { valid_for, ..self }
    }

    /// After a third of the time, so that two more attempts fit in.
    pub fn renew_at(self) -> Instant {
        self.sent_at + self.valid_for / 3
    }

    /// When to send SIGTERM. The command then has a quarter of the time to end by itself, at most 2 s.
    pub fn term_at(self) -> Instant {
        let kill_at = self.kill_at().since(self.sent_at);
        self.sent_at + kill_at.saturating_sub((self.valid_for / 4).min(TERM_GRACE_MAX))
    }

    /// When to send SIGKILL: before the deadline, by a tenth of the time, at most 200 ms.
    pub fn kill_at(self) -> Instant {
        self.sent_at
            + self
                .valid_for
                .saturating_sub((self.valid_for / 10).min(KILL_MARGIN_MAX))
    }

    /// The lease that ends later. Responses can arrive out of order.
    pub fn latest(self, other: Self) -> Self {
        if other.kill_at() > self.kill_at() {
            other
        } else {
            self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(ms))
    }

    #[test]
    fn renew_comes_before_term_and_term_before_kill() {
        // sent, expires_in, safe_for -> renew, term, kill
        for (sent, expires_in, safe_for, renew, term, kill) in [
            (0, 10_000, 9_800, 3_266, 7_600, 9_600),
            (1_000, 10_000, 6_000, 3_000, 5_300, 6_800),
            (0, 500, 9_000, 166, 325, 450),
            (0, 60_000, 0, 0, 0, 0),
        ] {
            let ms = Duration::from_millis;
            let lease = Lease::new(at(sent), ms(expires_in), ms(safe_for));
            let whole = |instant: Instant| instant.since_boot().as_millis();
            let got = (
                whole(lease.renew_at()),
                whole(lease.term_at()),
                whole(lease.kill_at()),
            );
            assert_eq!(got, (renew, term, kill), "{sent} {expires_in} {safe_for}");
            assert!(lease.kill_at() <= at(sent) + ms(expires_in.min(safe_for)));
        }
    }

    #[test]
    fn an_older_response_does_not_shorten_the_lease() {
        let newer = Lease::new(at(3_000), Duration::from_secs(10), Duration::from_secs(9));
        let older = Lease::new(at(0), Duration::from_secs(10), Duration::from_secs(9));
        assert_eq!(newer.latest(older), newer);
        assert_eq!(older.latest(newer), newer);
    }
}
