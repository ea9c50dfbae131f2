//! Adds the sidecar's prefix to the lock names that its apps use, and removes it from what the cluster returns.

use std::sync::Arc;
use std::time::Duration;

use crate::service::{
    ClaimError, ClaimRequest, DiagnosticResult, HistoryView, LockContention, Unavailable,
};
use sidelock_table::claim::{LockRequest, WaitEdge};
use sidelock_table::id::LockName;
use sidelock_table::reply::Refusal;

/// The prefix; empty by default.
#[derive(Debug, Clone)]
pub struct NamePrefix(pub Arc<str>);

impl NamePrefix {
    /// The name of an app's lock in the cluster.
    ///
    /// # Errors
    /// A text for the app, if the name becomes too long.
    pub fn add(&self, name: &LockName) -> Result<LockName, String> {
        if self.0.is_empty() {
            return Ok(name.clone());
        }
        LockName::parse(&format!("{}{name}", self.0))
            .map_err(|error| format!("the lock name with this sidecar's prefix {error}"))
    }

    /// The app's name for a lock. Names without the prefix stay as they are.
    pub fn strip(&self, name: &LockName) -> LockName {
        let rest = name.as_str().strip_prefix(&*self.0);
        rest.filter(|_| !self.0.is_empty())
            .and_then(|rest| LockName::parse(rest).ok())
            .unwrap_or_else(|| name.clone())
    }

    /// The locks of a request, with the names that they have in the cluster.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn prefixed_locks(&self, request: &ClaimRequest) -> Result<Vec<LockRequest>, String> {
        let locks = request.locks.iter().map(|lock| {
            Ok(LockRequest {
                name: self.add(&lock.name)?,
                mode: lock.mode,
            })
        });
        locks.collect()
    }

    /// A deadlock, with the app's lock names.
    pub fn strip_cycle(&self, mut cycle: Vec<WaitEdge>) -> Vec<WaitEdge> {
        self.strip_edges(&mut cycle);
        cycle
    }

    /// History, with the app's lock names.
    pub fn strip_history(&self, records: &mut [HistoryView]) {
        for lock in records
            .iter_mut()
            .flat_map(|view| Arc::make_mut(&mut view.record.locks))
        {
            lock.name = self.strip(&lock.name);
        }
    }

    /// Diagnostics, with the app's lock names. Classes of locks keep the cluster's names: all locks under a prefix are
    /// one class.
    pub fn strip_diagnostics(&self, mut result: DiagnosticResult) -> DiagnosticResult {
        match &mut result {
            DiagnosticResult::Deadlocks(deadlocks) => {
                let deadlocks = deadlocks.iter_mut();
                deadlocks.for_each(|it| self.strip_edges(Arc::make_mut(&mut it.edges)));
            }
            DiagnosticResult::Waits(waits) => self.strip_edges(&mut waits.edges),
            DiagnosticResult::LockExplanation(explanation) => {
                explanation.name = self.strip(&explanation.name);
                for name in explanation
                    .queue
                    .iter_mut()
                    .flat_map(|it| &mut it.other_blocked_locks)
                {
                    *name = self.strip(name);
                }
                self.strip_history(&mut explanation.history);
            }
            DiagnosticResult::Contention(view) => {
                for lock in &mut view.locks {
                    lock.name = self.strip(&lock.name);
                }
            }
            DiagnosticResult::LockOrder(_) | DiagnosticResult::Sessions(_) => {}
        }
        result
    }

    /// The error for an app whose claim the cluster has refused. `retry_after` gets the number of waiting claims.
    pub fn refusal_error(
        &self,
        refusal: Refusal,
        retry_after: impl FnOnce(u32) -> Duration,
    ) -> ClaimError {
        match refusal {
            Refusal::Held {
                lock,
                holder,
                holder_count: _,
                waiter_count,
            } => ClaimError::Held(LockContention {
                lock: self.strip(&lock),
                holder: Some(Box::new(holder)),
                waiters: waiter_count,
                retry_after: retry_after(waiter_count),
                policy: None,
            }),
            Refusal::LockDelay { lock, delay_ms } => ClaimError::LockDelay {
                lock: self.strip(&lock),
                delay: Duration::from_millis(u64::from(delay_ms)),
            },
            Refusal::Deadlock(cycle) => ClaimError::Deadlock(self.strip_cycle(cycle)),
            Refusal::SemaphoreLimit { lock, limit } => ClaimError::SemaphoreLimit {
                lock: self.strip(&lock),
                limit,
            },
            Refusal::QueueFull {
                lock,
                waiters_max,
                policy_prefix,
            } => ClaimError::QueueFull {
                lock: self.strip(&lock),
                waiters_max,
                policy: policy_prefix,
            },
            Refusal::ConsentDenied { by, reason } => ClaimError::ConsentDenied { by, reason },
            Refusal::ConsentTimeout => ClaimError::ConsentTimeout,
            Refusal::Closed {
                lock,
                prefix,
                reason,
            } => ClaimError::Closed {
                lock: self.strip(&lock),
                prefix,
                reason,
            },
            Refusal::Moved { lock: _, slot } => {
                let retry_after = retry_after(0);
                Unavailable::Moved { slot, retry_after }.into()
            }
            Refusal::TooManyClaims {
                claims_max,
                policy_prefix,
            } => ClaimError::TooManyClaims {
                claims_max,
                policy: policy_prefix,
            },
            Refusal::TableFull {
                quota_bytes,
                own_bytes,
                own_claims,
            } => ClaimError::TableFull {
                quota_bytes,
                own_bytes,
                own_claims,
            },
            Refusal::TooManyConsents { lock, consents_max } => ClaimError::TooManyConsents {
                lock: self.strip(&lock),
                consents_max,
            },
            Refusal::LockOrder {
                lock,
                held,
                policy_prefix,
            } => ClaimError::LockOrder {
                lock: self.strip(&lock),
                held: self.strip(&held),
                policy: policy_prefix,
            },
            Refusal::Invalid(text) => ClaimError::Invalid(text.to_string()),
            Refusal::Denied { lock } => ClaimError::Denied {
                lock: self.strip(&lock),
            },
        }
    }

    fn strip_edges(&self, edges: &mut [WaitEdge]) {
        for edge in edges {
            edge.lock = self.strip(&edge.lock);
        }
    }
}
