//! A renewal gets the lease that its app has last asked for, within the maximum hold time. A durable claim also keeps the rest
//! of a longer lease. A new leader has to overestimate that rest, so this holds only while one leader serves all pods.

use std::ops::Range;
use std::time::Duration;

use sidelock::sidecar::service::{ClaimRequest, ClaimView};

use crate::model::{ModelClaim, NEVER, at_least_us, at_most_us};

/// The nodes round the age of a lease.
const ROUNDING_US: u64 = 20_000;

pub struct ExpectedLease {
    ttl: Duration,
    hold_max: Option<Duration>,
    /// Whether a renewal with another `ttl` is under way.
    is_changing: bool,
    /// Whether such a renewal got no response.
    is_in_doubt: bool,
    /// The last renewal, and the most that was left of the lease at its response.
    last: Option<(Range<u64>, u64)>,
}

impl ExpectedLease {
    pub fn new(request: &ClaimRequest) -> Self {
        Self {
            ttl: request.ttl,
            hold_max: request.hold_max,
            is_changing: false,
            is_in_doubt: false,
            last: None,
        }
    }

    pub fn request(&mut self, ttl: Duration) {
        (self.ttl, self.is_changing) = (ttl, true);
    }

    pub fn acknowledge(&mut self) {
        self.is_changing = false;
    }

    /// A request got no response.
    pub fn doubt(&mut self) {
        self.is_in_doubt |= self.is_changing;
        self.last = None;
    }

    pub fn check_renewal(
        &mut self,
        call: Range<u64>,
        served_since: u64,
        claim: &ModelClaim,
        view: &ClaimView,
    ) -> Result<(), String> {
        let (now, took) = (
            call.end,
            at_most_us(Duration::from_micros(call.end - call.start)) + ROUNDING_US,
        );
        let (ttl, left) = (
            self.ttl.as_micros() as u64,
            view.expires_in.unwrap_or_default().as_micros() as u64,
        );
        let last = self.last.replace((call.clone(), left + took));
        let rest =
            last.filter(|(last, _)| served_since <= last.start)
                .map_or(NEVER, |(last, left)| {
                    left.saturating_sub(at_least_us(Duration::from_micros(call.start - last.end)))
                });
        let hold_max = self.hold_max.filter(|_| served_since <= claim.requested_at);
        let hold_end = hold_max.map_or(NEVER, |it| claim.granted_at + at_most_us(it) + ROUNDING_US);
        let problem = if now + view.safe_for.map_or(0, at_least_us) > hold_end.max(now) {
            "beyond the maximum hold time"
        } else if self.hold_max.is_some() {
            // The last lease can be longer than its responses show.
            return Ok(());
        } else if self.is_in_doubt || served_since > claim.queued_at.min(call.start) {
            return Ok(());
        } else if left > ttl.max(rest) + ROUNDING_US {
            "too long"
        } else if left + took < ttl {
            "too short"
        } else {
            return Ok(());
        };
        Err(format!(
            "the lease of a renewal for {:?} is {problem}: {view:?}",
            self.ttl
        ))
    }
}
