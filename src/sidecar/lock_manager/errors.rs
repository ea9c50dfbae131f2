//! Builds the errors that apps get, with their own lock names and a time for the next try.

use std::sync::Arc;
use std::time::Duration;

use super::retry_estimator::RetryEstimator;
use crate::cluster_client::frame::NodeRefusal;
use crate::service::{ClaimError, Denial, LockContention, Unavailable};
use crate::session::cluster_session::ClusterSession;
use sidelock_queries::NamePrefix;
use sidelock_table::claim::ClaimSummary;
use sidelock_table::fleet::placement::MovedSlot;
use sidelock_table::id::LockName;
use sidelock_table::reply::Refusal;

/// The error if, for example, the node runs an earlier release.
const NOT_UNDERSTOOD: Unavailable = Unavailable::UnusableReply {
    why: "one of the two does not understand the other",
};

#[derive(Debug)]
pub struct AppErrors {
    name_prefix: NamePrefix,
    /// The identity that the access rules see, as a node has last reported it.
    identity: Option<Arc<str>>,
    retries: RetryEstimator,
}

impl AppErrors {
    pub fn new(name_prefix: NamePrefix, retries: RetryEstimator) -> Self {
        Self {
            name_prefix,
            identity: None,
            retries,
        }
    }

    pub fn set_identity(&mut self, identity: Arc<str>) {
        self.identity = Some(identity);
    }

    /// See [`RetryEstimator::record_hold`].
    pub fn record_hold(&mut self, held: Duration) {
        self.retries.record_hold(held);
    }

    /// For requests that need the cluster while it cannot decide.
    pub fn outage(&mut self, session: &ClusterSession) -> Unavailable {
        let (cause, retry_after) = (session.outage(), self.retries.for_missing_quorum());
        Unavailable::Outage { cause, retry_after }
    }

    pub fn overloaded(&mut self, session: &ClusterSession) -> Unavailable {
        let retry_after = self.retries.for_overload(session.average_delay());
        Unavailable::Overloaded { retry_after }
    }

    pub fn session_lost(&mut self) -> Unavailable {
        let retry_after = self.retries.for_missing_quorum();
        Unavailable::SessionLost { retry_after }
    }

    pub fn jeopardy(&mut self) -> Unavailable {
        let retry_after = self.retries.for_missing_quorum();
        Unavailable::Jeopardy { retry_after }
    }

    pub fn delegate_unreachable(&mut self) -> Unavailable {
        let retry_after = self.retries.for_missing_quorum();
        Unavailable::DelegateUnreachable { retry_after }
    }

    pub fn moved(&mut self, slot: MovedSlot) -> Unavailable {
        let retry_after = self.retries.for_held_lock(0);
        Unavailable::Moved { slot, retry_after }
    }

    /// `lock` is the app's name of the lock.
    pub fn contention(
        &mut self,
        lock: LockName,
        holder: Option<Box<ClaimSummary>>,
        waiters: u32,
    ) -> LockContention {
        LockContention {
            lock,
            holder,
            is_holder_waiting: false,
            waiters,
            retry_after: self.retries.for_held_lock(waiters),
            policy: None,
            lease_left: None,
            blame: None,
            is_own_lock: false,
        }
    }

    /// Nodes deny a sidecar with a lapsed credential as they deny one without a rule. The app learns the real cause.
    pub fn explain_denial(&mut self, session: &ClusterSession, error: Unavailable) -> Unavailable {
        match error {
            Unavailable::Forbidden(_) => self.lapsed_credential(session).unwrap_or(error),
            other => other,
        }
    }

    fn lapsed_credential(&mut self, session: &ClusterSession) -> Option<Unavailable> {
        Some(Unavailable::Outage {
            cause: session.node_reports().lapsed_credential()?,
            retry_after: self.retries.for_missing_quorum(),
        })
    }

    /// `verb` and the whole `names` describe the request that a node has not answered.
    pub fn of_node(
        &mut self,
        session: &ClusterSession,
        refusal: NodeRefusal,
        (verb, names): (&str, Vec<&str>),
    ) -> Unavailable {
        match refusal {
            NodeRefusal::NotLeader | NodeRefusal::NoQuorum => self.outage(session),
            NodeRefusal::Forbidden => {
                Unavailable::Forbidden(Denial::new(self.identity.as_ref(), verb, names))
            }
            NodeRefusal::DelegateUnreachable => self.delegate_unreachable(),
            NodeRefusal::Overloaded => self.overloaded(session),
            NodeRefusal::Moved(slot) => self.moved(slot),
            NodeRefusal::TooLarge => Unavailable::UnusableReply {
                why: "it has more bytes than a message may have",
            },
            NodeRefusal::Invalid => NOT_UNDERSTOOD,
            NodeRefusal::WrongReply => Unavailable::WRONG_REPLY,
        }
    }

    /// For a claim that the cluster has refused.
    pub fn of_refusal(&mut self, session: &ClusterSession, refusal: Refusal) -> ClaimError {
        if let Refusal::Denied { .. } = refusal
            && let Some(error) = self.lapsed_credential(session)
        {
            return error.into();
        }
        let name_prefix = &self.name_prefix;
        match refusal {
            Refusal::Held {
                lock,
                holder,
                holder_count,
                waiter_count,
                lease_left_ms,
            } => {
                let lock = name_prefix.strip(&lock);
                ClaimError::Held(LockContention {
                    is_holder_waiting: holder_count == 0,
                    lease_left: lease_left_ms.map(|ms| Duration::from_millis(ms.into())),
                    ..self.contention(lock, Some(holder), waiter_count)
                })
            }
            Refusal::LockDelay { lock, delay_ms } => ClaimError::LockDelay {
                lock: name_prefix.strip(&lock),
                delay: Duration::from_millis(u64::from(delay_ms)),
            },
            Refusal::Deadlock(cycle) => ClaimError::Deadlock(name_prefix.strip_cycle(cycle)),
            Refusal::SemaphoreLimit { lock, limit } => ClaimError::SemaphoreLimit {
                lock: name_prefix.strip(&lock),
                limit,
            },
            Refusal::QueueFull {
                lock,
                waiters_max,
                policy_prefix,
            } => ClaimError::QueueFull {
                lock: name_prefix.strip(&lock),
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
                lock: name_prefix.strip(&lock),
                prefix,
                reason,
            },
            Refusal::Moved { lock: _, slot } => self.moved(slot).into(),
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
                lock: name_prefix.strip(&lock),
                consents_max,
            },
            Refusal::LockOrder {
                lock,
                held,
                policy_prefix,
            } => ClaimError::LockOrder {
                lock: name_prefix.strip(&lock),
                held: name_prefix.strip(&held),
                policy: policy_prefix,
            },
            Refusal::Invalid(text) => ClaimError::Invalid(text.to_string()),
            Refusal::Denied { lock } => ClaimError::Denied {
                denial: Denial::new(self.identity.as_ref(), "claim", [lock.as_str()]),
                lock: name_prefix.strip(&lock),
            },
        }
    }
}
