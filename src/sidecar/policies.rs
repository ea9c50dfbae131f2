//! The policies of the cluster, as this sidecar knows them. The sidecar applies what concerns leases and waits; the cluster
//! applies the rest.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::service::{ClaimError, ClaimRequest, PolicyNote};
use sidelock_queries::NamePrefix;
use sidelock_table::apply::policy::longest_prefix;
use sidelock_table::command::Policy;
use sidelock_table::command::PolicySet;
use sidelock_table::id::LockName;

/// `None` until a leader has sent them.
#[derive(Debug, Default)]
pub struct Policies(watch::Sender<Option<Arc<PolicySet>>>);

impl Policies {
    /// A leader has sent the policies that concern this sidecar.
    pub fn replace(&self, policies: Arc<PolicySet>) {
        self.0.send_replace(Some(policies));
    }

    /// All policies, if they are known.
    pub fn all(&self) -> Option<Arc<PolicySet>> {
        self.0.borrow().clone()
    }

    /// Waits until they are known.
    pub async fn known(&self) -> Arc<PolicySet> {
        let mut changes = self.0.subscribe();
        let known = changes.wait_for(Option::is_some).await;
        let known = known.expect("the sender is in `self`");
        known.clone().expect("the wait is over")
    }

    /// Sets the lease and the longest hold as the policies of the locks demand.
    ///
    /// # Errors
    /// If a policy does not allow the lease or the wait of the request.
    pub fn apply(
        &self,
        request: &mut ClaimRequest,
        name_prefix: &NamePrefix,
    ) -> Result<(), ClaimError> {
        let Some(policies) = self.all().filter(|policies| !policies.is_empty()) else {
            return Ok(());
        };
        let (mut default_ttl, mut ttl_max) = (None, None);
        let is_default_wait = request.has_default_wait();
        for lock in &request.locks {
            let Ok(name) = name_prefix.add(&lock.name) else {
                continue;
            };
            // An enforced order is only for owners that the app has stated.
            if request.has_implicit_owner() && must_come_first(&policies, &name) {
                request.owner = None;
            }
            let Some((prefix, policy)) = longest_prefix(&policies, name.as_str()) else {
                continue;
            };
            default_ttl = shorter(default_ttl, policy.ttl_default_ms);
            ttl_max = shorter(ttl_max, policy.ttl_max_ms);
            request.hold_max = shorter(request.hold_max, policy.hold_max_ms);
            request.waiters_max = policy.waiters_max;
            if let Some(max) = policy.ttl_max_ms {
                request.ttl = check("ttl_ms", request.ttl, max, request.is_default_ttl, prefix)?;
            }
            if let Some(max) = policy.wait_max_ms {
                request.wait = check("wait_ms", request.wait, max, is_default_wait, prefix)?;
            }
        }
        if request.is_default_ttl
            && let Some(ttl) = default_ttl
        {
            request.ttl = ttl.min(ttl_max.unwrap_or(ttl));
        }
        Ok(())
    }

    /// Checks the lease of a renewal.
    ///
    /// # Errors
    /// If it is longer than a policy allows.
    pub fn check_renewal(
        &self,
        ttl: Duration,
        locks: impl Iterator<Item = LockName>,
    ) -> Result<(), ClaimError> {
        let Some(policies) = self.all() else {
            return Ok(());
        };
        for name in locks {
            if let Some((prefix, policy)) = longest_prefix(&policies, name.as_str())
                && let Some(max) = policy.ttl_max_ms
            {
                check("ttl_ms", ttl, max, false, prefix)?;
            }
        }
        Ok(())
    }

    /// Tells somebody who waits for a lock what it is for, and whom to ask.
    pub fn add_note(&self, mut error: ClaimError, name_prefix: &NamePrefix) -> ClaimError {
        let note = |name: &LockName| {
            let (policies, name) = (self.all()?, name_prefix.add(name).ok()?);
            let (prefix, policy) = longest_prefix(&policies, name.as_str())?;
            note_of(prefix, policy)
        };
        if let ClaimError::Held(contention) | ClaimError::WaitTimeout { contention, .. } =
            &mut error
        {
            contention.policy = note(&contention.lock);
        }
        error
    }
}

/// Whether an enforced order can refuse a claim for this lock.
fn must_come_first(policies: &PolicySet, name: &LockName) -> bool {
    let enforced = policies.values().filter(|policy| policy.order_enforced);
    let mut prefixes = enforced.flat_map(|policy| &policy.after);
    prefixes.any(|prefix| name.as_str().starts_with(&**prefix))
}

fn note_of(prefix: &Arc<str>, policy: &Policy) -> Option<Arc<PolicyNote>> {
    let is_empty = policy.description.is_empty() && policy.owner.is_empty();
    (!is_empty).then(|| {
        Arc::new(PolicyNote {
            prefix: prefix.clone(),
            description: policy.description.clone(),
            owner: policy.owner.clone(),
        })
    })
}

fn shorter(one: Option<Duration>, other_ms: Option<u32>) -> Option<Duration> {
    let other = other_ms.map(|ms| Duration::from_millis(ms.into()));
    one.into_iter().chain(other).min()
}

/// The value, if it is at most `max_ms`. A value that the app has not stated is shortened instead.
fn check(
    field: &'static str,
    value: Duration,
    max_ms: u32,
    is_default: bool,
    prefix: &Arc<str>,
) -> Result<Duration, ClaimError> {
    let max = Duration::from_millis(max_ms.into());
    match value <= max || is_default {
        true => Ok(value.min(max)),
        false => Err(ClaimError::BeyondPolicy {
            field,
            max: max_ms,
            policy: prefix.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sidelock_table::claim::{LockRequest, Mode};

    fn request(ttl_ms: u64, is_default_ttl: bool) -> ClaimRequest {
        ClaimRequest {
            locks: vec![LockRequest {
                name: LockName::parse("a/b").expect("valid"),
                mode: Mode::Exclusive,
            }],
            ttl: Duration::from_millis(ttl_ms),
            is_default_ttl,
            ..ClaimRequest::default()
        }
    }

    fn policies() -> Policies {
        let policy = Policy {
            ttl_default_ms: Some(2_000),
            ttl_max_ms: Some(5_000),
            hold_max_ms: Some(60_000),
            ..Policy::default()
        };
        let policies = Policies::default();
        policies.replace(Arc::new([("a/".into(), policy)].into()));
        policies
    }

    #[test]
    fn a_policy_sets_the_lease_that_the_app_has_not_stated() {
        let prefix = NamePrefix::default();
        let mut claim = request(10_000, true);
        policies().apply(&mut claim, &prefix).expect("allowed");
        assert_eq!(claim.ttl, Duration::from_secs(2));
        assert_eq!(claim.hold_max, Some(Duration::from_secs(60)));
        let mut claim = request(4_000, false);
        policies().apply(&mut claim, &prefix).expect("allowed");
        assert_eq!(claim.ttl, Duration::from_secs(4));
    }

    #[test]
    fn a_lease_beyond_the_policy_is_an_error_that_names_the_bound() {
        let mut claim = request(5_001, false);
        let error = policies().apply(&mut claim, &NamePrefix::default());
        let policy = "a/".into();
        let max = 5_000;
        let field = "ttl_ms";
        assert_eq!(error, Err(ClaimError::BeyondPolicy { field, max, policy }));
    }
}
