//! A renewal gets the lease that its app has last asked for, within the maximum hold time. A durable claim also keeps the rest
//! of a longer lease. A new leader has to overestimate that rest, so this holds only while one leader serves all pods.

use std::ops::Range;
use std::time::Duration;

use sidelock::sidecar::service::{ClaimRequest, ClaimView};

use crate::model::{ModelClaim, NEVER, at_least_us, at_most_us};

pub struct ExpectedLease {
    ttl: Duration,
    hold_max: Option<Duration>,
    /// Whether a renewal with another `ttl` is under way.
    is_changing: bool,
    /// Whether such a renewal got no response.
    is_in_doubt: bool,
    /// The latest end of the lease.
    end: u64,
}

impl ExpectedLease {
    pub fn new(request: &ClaimRequest) -> Self {
        Self {
            ttl: request.ttl,
            hold_max: request.hold_max,
            is_changing: false,
            is_in_doubt: false,
            end: NEVER,
        }
    }

    pub fn start(&mut self, now: u64, claim: &ModelClaim) {
        self.end = now + at_most_us(claim.longest_ttl);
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
    }

    pub fn check_renewal(
        &mut self,
        call: Range<u64>,
        claim: &ModelClaim,
        view: &ClaimView,
    ) -> Result<(), String> {
        let (now, took) = (call.end, call.end - call.start);
        // The leader measures the rest before the commit, and the lease begins after it.
        self.end = (self.end + took).max(now + at_most_us(self.ttl));
        let hold_end = self
            .hold_max
            .map_or(NEVER, |it| claim.granted_at + at_most_us(it) + took);
        let safe_until = now + view.safe_for.map_or(0, at_least_us);
        let expires_at = now + view.expires_in.map_or(0, at_most_us);
        let problem = if safe_until > hold_end.max(now) {
            "beyond the maximum hold time"
        } else if self.is_in_doubt {
            return Ok(());
        } else if safe_until > self.end {
            "too long"
        } else if self.hold_max.is_none() && expires_at < call.start + at_least_us(self.ttl) {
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
