//! A lock object without a server.

use std::sync::Arc;
use std::time::Instant;

use crate::hold::Hold;
use crate::Lock;

const SAFE_FOR_MS: u64 = 24 * 3_600_000;

/// Controls a [`Lock`] without a server, for mocks of a client. The lock is held until its release or [`Self::lose`].
#[derive(Debug, Clone)]
pub struct FakeLock(Arc<Hold>);

impl FakeLock {
    /// Takes the fencing token of each lock, by name. Also returns the lock for the mock.
    pub fn new<'a>(tokens: impl IntoIterator<Item = (&'a str, u64)>) -> (Self, Lock) {
        let hold = Arc::new(Hold::new("fake"));
        hold.extend(Instant::now(), &SAFE_FOR_MS.into());
        let tokens = tokens.into_iter().map(|(name, token)| (name.to_owned(), token));
        (Self(hold.clone()), Lock::without_session(hold, tokens.collect()))
    }

    /// Reports a loss with the reason `broken`.
    pub fn lose(&self) {
        self.0.lose("broken");
    }
}
