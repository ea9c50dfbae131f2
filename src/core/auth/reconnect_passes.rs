//! Remembers the tokens of sidecars that this node has asked to reconnect.
//!
//! A sidecar before 0.4.0 shows a renewed token only on a new connection. If it has none, it comes back with the same token,
//! and must get a stream again: otherwise the question would cost its holders their locks.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::jwt::{TokenDigest, VerifiedToken, digest};
use sidelock_platform::clock::Instant;

/// Several times the default TTL of a session.
const PASS_LIFETIME: Duration = Duration::from_secs(60);

/// Clones share the passes. Each stream that ends adds at most one.
#[derive(Clone, Default)]
pub struct ReconnectPasses(Arc<Mutex<PassList>>);

#[derive(Default)]
struct PassList {
    by_digest: BTreeMap<TokenDigest, (Instant, VerifiedToken)>,
    expiries: VecDeque<(Instant, TokenDigest)>,
}

impl ReconnectPasses {
    pub(super) fn issue(&self, now: Instant, token: &VerifiedToken) {
        let mut passes = self.lock();
        // More than are added, so that the list shrinks, but not all at once.
        for _ in 0..4 {
            passes.forget_oldest_if_expired(now);
        }
        let expires_at = now + PASS_LIFETIME;
        passes.expiries.push_back((expires_at, token.digest));
        passes
            .by_digest
            .insert(token.digest, (expires_at, token.clone()));
    }

    pub(super) fn find(&self, now: Instant, token: &str) -> Option<VerifiedToken> {
        let passes = self.lock();
        let (expires_at, token) = passes.by_digest.get(&digest(token))?;
        (now < *expires_at).then(|| token.clone())
    }

    fn lock(&self) -> MutexGuard<'_, PassList> {
        self.0.lock()
    }
}

impl PassList {
    fn forget_oldest_if_expired(&mut self, now: Instant) {
        let Some(&(_, digest)) = self.expiries.front().filter(|(at, _)| *at <= now) else {
            return;
        };
        self.expiries.pop_front();
        // The same token may have a later pass.
        if self
            .by_digest
            .get(&digest)
            .is_some_and(|(at, _)| *at <= now)
        {
            self.by_digest.remove(&digest);
        }
    }
}

impl fmt::Debug for ReconnectPasses {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ReconnectPasses(..)")
    }
}
