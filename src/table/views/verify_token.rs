//! Checks whether a fencing token is still current, for resources that cannot compare tokens themselves.

use super::locks::TokenStatus;
use crate::claim::Mode;
use crate::id::{LockName, Token};
use crate::state::lock_table::{NewestTokens, Table};

/// How many free locks are kept for their newest tokens. They need about 2 MiB.
pub const FREE_LOCKS_MAX: usize = 10_000;

impl Table {
    /// Checks a token of a lock.
    ///
    /// An exclusive token is current until any other token is granted. A shared token is current until an exclusive or
    /// a semaphore token is granted. A semaphore token is current while its claim holds.
    ///
    /// A number between two tokens of the lock may look current although it was never granted on it. After locks were
    /// forgotten, an older token is current only while its claim holds, or as the newest exclusive token of a lock that
    /// is still kept.
    pub fn verify_token(&self, name: &LockName, token: Token) -> TokenStatus {
        let Some(lock) = self.lock(name) else {
            return TokenStatus {
                is_current: false,
                is_held: false,
                newest_token: None,
            };
        };
        let held = lock.holders.entries().any(|holder| holder.token == token);
        TokenStatus {
            is_current: held
                || lock
                    .newest_tokens
                    .is_current(token, self.counters.newest_forgotten_token),
            is_held: held,
            newest_token: lock.newest_tokens.any,
        }
    }
}

impl NewestTokens {
    /// Records a grant. A sidecar may have made it some time ago.
    pub(crate) fn record_grant(&mut self, mode: Mode, token: Token) {
        let token = Some(token);
        self.any = self.any.max(token);
        match mode {
            Mode::Exclusive => self.exclusive = self.exclusive.max(token),
            Mode::Shared => {}
            Mode::Semaphore { .. } => self.semaphore = self.semaphore.max(token),
        }
    }

    /// Whether no incompatible claim was granted after an ended claim with this token.
    fn is_current(&self, token: Token, forgotten: u64) -> bool {
        if self.exclusive == Some(token) {
            return self.any == Some(token);
        }
        // After a later exclusive or semaphore grant, a shared token is outdated, and a semaphore token is that of an
        // ended claim. If the token passes these checks, it is shared or older than the forgotten locks.
        token.get() > forgotten
            && Some(token) > self.exclusive
            && Some(token) > self.semaphore
            && Some(token) <= self.any
    }
}
