//! Policies in requests, responses and files, with the bounds of each field.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::policy_numbers::{count, millis, optional_count, optional_millis};
use sidelock_config::limits;
use sidelock_config::prefix::warning as prefix_warning;
use sidelock_table::apply::policy_set;
use sidelock_table::command::{ConsentRule, Policy, PolicySet};
use sidelock_table::id::LOCK_NAME_BYTES_MAX;

const DESCRIPTION_BYTES_MAX: usize = 512;
const OWNER_BYTES_MAX: usize = 128;
const AFTER_MAX: usize = 16;
const HOUR_MS: u32 = 3_600_000;
const WEEK_MS: u32 = 7 * 24 * HOUR_MS;
const VALIDATORS_MAX: usize = 64;
const IDENTITY_BYTES_MAX: usize = 1_024;
const WAITERS_MAX: u32 = 100_000;
const CLAIMS_MAX: u32 = 2_000_000;

/// The rules for all locks whose names start with a prefix. The longest matching prefix applies, as a whole. Absent fields set
/// no rule. In a request, a number of milliseconds can also be a text with a unit, such as `"1h"`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = Policy)]
#[serde(
    deny_unknown_fields,
    expecting = "a policy such as {\"prefix\": \"jobs/\", \"max_hold_ms\": \"1h\"}"
)]
pub struct PolicyBody {
    /// The start of the lock names. Empty: all locks without a policy of their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, max_length = 512)]
    pub prefix: Option<String>,
    /// What the locks are for. Shown to those who wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, max_length = 512)]
    pub description: Option<String>,
    /// Who answers questions about the locks. Shown to those who wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, max_length = 128)]
    pub owner: Option<String>,
    /// Bounds of `ttl_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub ttl_ms: Option<TtlRule>,
    /// How long a claim may hold, however often it is renewed. Then it is revoked.
    #[serde(default, deserialize_with = "optional_millis")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 500, maximum = 2592000000_i64)]
    pub max_hold_ms: Option<u32>,
    /// The longest `wait_ms`.
    #[serde(default, deserialize_with = "optional_millis")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, maximum = 3600000)]
    pub max_wait_ms: Option<u32>,
    /// How many claims may wait for one lock.
    #[serde(default, deserialize_with = "optional_count")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, maximum = 100000)]
    pub max_waiters: Option<u32>,
    /// How many live claims one identity may have.
    #[serde(default, deserialize_with = "optional_count")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 1, maximum = 2000000)]
    pub max_claims: Option<u32>,
    /// Waits beyond this time count in the metric `sidelock_wait_budget_exceeded_total`.
    #[serde(default, deserialize_with = "optional_millis")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 1, maximum = 3600000)]
    pub wait_budget_ms: Option<u32>,
    /// How long a lock stays closed after its holder died.
    #[serde(default, deserialize_with = "optional_millis")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, maximum = 3600000)]
    pub lock_delay_ms: Option<u32>,
    /// The limit of semaphores.
    #[serde(default, deserialize_with = "optional_count")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 1, maximum = 1000000)]
    pub limit: Option<u32>,
    /// Whether sidecars may keep the locks after a release, to grant them without the cluster. True if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub delegate: Option<bool>,
    /// Prefixes of locks that must be taken before these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 16)]
    pub after: Vec<String>,
    /// What happens to a claim that contradicts `after`. `warn` if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub order: Option<OrderRule>,
    /// Who must agree before a claim queues. Such claims must be durable.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub consent: Option<ConsentRuleBody>,
}

/// Who must agree before a claim queues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ConsentRule)]
#[serde(
    deny_unknown_fields,
    expecting = "the keys `validators`, `needed` and `within_ms`"
)]
pub struct ConsentRuleBody {
    /// Identities, or prefixes of identities that end with `*`.
    #[schema(min_items = 1, max_items = 64)]
    pub validators: Vec<String>,
    /// How many of them must agree.
    #[schema(minimum = 1, maximum = 64)]
    #[serde(deserialize_with = "count")]
    pub needed: u32,
    /// How long they have.
    #[schema(minimum = 1000, maximum = 604800000)]
    #[serde(deserialize_with = "millis")]
    pub within_ms: u32,
}

/// The lease of a claim that states none, and the longest lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(
    deny_unknown_fields,
    expecting = "the keys `default` and `max`, as in {\"max\": \"10m\"}"
)]
pub struct TtlRule {
    /// If a claim has no `ttl_ms`.
    #[serde(default, deserialize_with = "optional_millis")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 500, maximum = 86400000)]
    pub default: Option<u32>,
    /// The greatest `ttl_ms`.
    #[serde(default, deserialize_with = "optional_millis")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, minimum = 500, maximum = 86400000)]
    pub max: Option<u32>,
}

/// What happens to a claim in the wrong order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum OrderRule {
    /// The claim is refused.
    Enforce,
    /// The order is only reported.
    Warn,
}

/// The body of `PUT /v1/policies`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyReplacement {
    /// All policies that the cluster is to have, each with its `prefix`.
    pub items: Vec<PolicyBody>,
}

/// All policies.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PolicyList {
    /// The policies, by prefix.
    pub items: Vec<PolicyBody>,
}

impl PolicyList {
    pub fn new(policies: &BTreeMap<Arc<str>, Policy>) -> Self {
        let items = policies.iter();
        let items = items.map(|(prefix, policy)| PolicyBody::new(prefix, policy));
        Self {
            items: items.collect(),
        }
    }

    /// Checks each policy, and the set as a whole.
    ///
    /// # Errors
    /// A text that names the first mistake.
    pub fn to_set(&self) -> Result<PolicySet, String> {
        let mut policies = PolicySet::new();
        for (index, body) in self.items.iter().enumerate() {
            let prefix = body.prefix.as_deref();
            let prefix = prefix.ok_or_else(|| format!("items[{index}] has no `prefix`"))?;
            if policies
                .insert(prefix.into(), body.to_policy(prefix)?)
                .is_some()
            {
                return Err(format!("two policies have the prefix {prefix:?}"));
            }
        }
        policy_set::check(&policies).map_err(|error| error.to_string())?;
        Ok(policies)
    }

    /// The policies that a cluster has listed. They are not checked: an earlier release may have accepted more.
    pub fn to_unchecked_set(&self) -> PolicySet {
        let policies = self
            .items
            .iter()
            .filter_map(|body| Some((body.prefix.as_deref()?.into(), body.to_unchecked_policy())));
        policies.collect()
    }
}

impl PolicyBody {
    pub fn new(prefix: &str, policy: &Policy) -> Self {
        let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        let ttl = TtlRule {
            default: policy.ttl_default_ms,
            max: policy.ttl_max_ms,
        };
        Self {
            prefix: Some(prefix.to_owned()),
            description: text(&policy.description),
            owner: text(&policy.owner),
            ttl_ms: (ttl != TtlRule::default()).then_some(ttl),
            max_hold_ms: policy.hold_max_ms,
            max_wait_ms: policy.wait_max_ms,
            max_waiters: policy.waiters_max,
            max_claims: policy.claims_max,
            wait_budget_ms: policy.wait_budget_ms,
            lock_delay_ms: (policy.lock_delay_ms > 0).then_some(policy.lock_delay_ms),
            limit: policy.semaphore_limit,
            delegate: policy.delegation_disabled.then_some(false),
            after: policy.after.iter().map(ToString::to_string).collect(),
            order: policy.order_enforced.then_some(OrderRule::Enforce),
            consent: policy.consent.as_ref().map(|rule| ConsentRuleBody {
                validators: rule.validators.iter().map(ToString::to_string).collect(),
                needed: rule.needed,
                within_ms: rule.within_ms,
            }),
        }
    }

    /// Checks each field. `prefix` is that of the policy.
    ///
    /// # Errors
    /// A text that names the policy, the field and its bounds.
    pub fn to_policy(&self, prefix: &str) -> Result<Policy, String> {
        let wrong = |text: String| format!("policy {prefix:?}: {text}");
        self.check(prefix).map_err(wrong)?;
        Ok(self.to_unchecked_policy())
    }

    /// A text for each prefix that hardly matches the locks that its author means. `prefix` is that of the policy.
    pub fn warnings(&self, prefix: &str) -> Vec<String> {
        let after = self.after.iter().map(|it| ("after", it.as_str()));
        let prefixes = [("prefix", prefix)].into_iter().chain(after);
        let warnings = prefixes.filter_map(|(field, typed)| {
            Some(format!(
                "policy {prefix:?}, `{field}`: {}",
                prefix_warning(typed)?
            ))
        });
        warnings.collect()
    }

    fn to_unchecked_policy(&self) -> Policy {
        let text = |text: &Option<String>| text.as_deref().unwrap_or_default().into();
        let ttl = self.ttl_ms.unwrap_or_default();
        Policy {
            description: text(&self.description),
            owner: text(&self.owner),
            ttl_default_ms: ttl.default,
            ttl_max_ms: ttl.max,
            hold_max_ms: self.max_hold_ms,
            wait_max_ms: self.max_wait_ms,
            waiters_max: self.max_waiters,
            claims_max: self.max_claims,
            wait_budget_ms: self.wait_budget_ms,
            lock_delay_ms: self.lock_delay_ms.unwrap_or(0),
            semaphore_limit: self.limit,
            delegation_disabled: self.delegate == Some(false),
            after: self
                .after
                .iter()
                .map(|prefix| prefix.as_str().into())
                .collect(),
            order_enforced: self.order == Some(OrderRule::Enforce),
            consent: self.consent.as_ref().map(|rule| ConsentRule {
                validators: rule
                    .validators
                    .iter()
                    .map(|it| it.as_str().into())
                    .collect(),
                needed: rule.needed,
                within_ms: rule.within_ms,
            }),
        }
    }

    fn check(&self, prefix: &str) -> Result<(), String> {
        if self.prefix.as_deref().is_some_and(|it| it != prefix) {
            return Err("`prefix` differs from the prefix in the path".to_owned());
        }
        check_prefix("prefix", prefix)?;
        check_text(
            "description",
            self.description.as_deref(),
            DESCRIPTION_BYTES_MAX,
        )?;
        check_text("owner", self.owner.as_deref(), OWNER_BYTES_MAX)?;
        let ttl = self.ttl_ms.unwrap_or_default();
        let bound = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
        let ttl_bounds = (bound(limits::TTL_MS_MIN), bound(limits::TTL_MS_MAX));
        for (field, value, (min, max)) in [
            ("ttl_ms.default", ttl.default, ttl_bounds),
            ("ttl_ms.max", ttl.max, ttl_bounds),
            (
                "max_hold_ms",
                self.max_hold_ms,
                (ttl_bounds.0, bound(limits::MAX_HOLD_MS_MAX)),
            ),
            ("max_wait_ms", self.max_wait_ms, (0, HOUR_MS)),
            ("max_waiters", self.max_waiters, (0, WAITERS_MAX)),
            ("max_claims", self.max_claims, (1, CLAIMS_MAX)),
            ("wait_budget_ms", self.wait_budget_ms, (1, HOUR_MS)),
            ("lock_delay_ms", self.lock_delay_ms, (0, HOUR_MS)),
            ("limit", self.limit, (1, bound(limits::PERMITS_MAX))),
        ] {
            if let Some(value) = value
                && !(min..=max).contains(&value)
            {
                return Err(format!(
                    "`{field}` must be between {min} and {max}, not {value}"
                ));
            }
        }
        if let (Some(default), Some(max)) = (ttl.default, ttl.max)
            && default > max
        {
            return Err(format!(
                "`ttl_ms.default` must be at most `ttl_ms.max`, which is {max}"
            ));
        }
        if let Some(rule) = &self.consent {
            check_consent(rule)?;
        }
        if self.after.len() > AFTER_MAX {
            return Err(format!("`after` must have at most {AFTER_MAX} prefixes"));
        }
        for earlier in &self.after {
            if earlier.is_empty() {
                return Err("`after` must not contain the empty prefix".to_owned());
            }
            check_prefix("after", earlier)?;
        }
        Ok(())
    }
}

fn check_consent(rule: &ConsentRuleBody) -> Result<(), String> {
    let validators = &rule.validators;
    let is_valid = |it: &String| (1..=IDENTITY_BYTES_MAX).contains(&it.len());
    if !(1..=VALIDATORS_MAX).contains(&validators.len()) || !validators.iter().all(is_valid) {
        return Err(format!(
            "`consent.validators` must have 1 to {VALIDATORS_MAX} identities of 1 to {IDENTITY_BYTES_MAX} bytes"
        ));
    }
    for (field, value, (min, max)) in [
        ("needed", rule.needed, (1, 64)),
        ("within_ms", rule.within_ms, (1_000, WEEK_MS)),
    ] {
        if !(min..=max).contains(&value) {
            return Err(format!(
                "`consent.{field}` must be between {min} and {max}, not {value}"
            ));
        }
    }
    Ok(())
}

fn check_prefix(field: &str, prefix: &str) -> Result<(), String> {
    if prefix.len() > LOCK_NAME_BYTES_MAX || prefix.chars().any(char::is_control) {
        return Err(format!(
            "`{field}` must have at most {LOCK_NAME_BYTES_MAX} bytes and no control characters"
        ));
    }
    Ok(())
}

fn check_text(field: &str, text: Option<&str>, bytes_max: usize) -> Result<(), String> {
    match text {
        Some(text) if text.len() > bytes_max => {
            Err(format!("`{field}` must have at most {bytes_max} bytes"))
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_field_survives_the_way_into_the_cluster_and_back() {
        let yaml = r#"
            prefix: "prod/migrations/"
            description: Schema migrations
            owner: team-db
            ttl_ms: {default: 60000, max: 600000}
            max_hold_ms: 3600000
            max_wait_ms: 600000
            max_waiters: 100
            max_claims: 1000
            wait_budget_ms: 5000
            lock_delay_ms: 5000
            limit: 3
            delegate: false
            after: ["prod/deploy/"]
            order: enforce
            consent: {validators: ["spiffe://example.org/ns/ops/*"], needed: 2, within_ms: 900000}
        "#;
        let body: PolicyBody = serde_yaml_ng::from_str(yaml).expect("valid YAML");
        let policy = body.to_policy("prod/migrations/").expect("valid");
        assert_eq!(PolicyBody::new("prod/migrations/", &policy), body);
    }

    #[test]
    fn each_time_can_have_a_unit() {
        let parse = |times: [&str; 7]| {
            let [default, max, hold, wait, budget, delay, within] = times;
            let yaml = format!(
                "{{ttl_ms: {{default: {default}, max: {max}}}, max_hold_ms: {hold}, max_wait_ms: {wait}, wait_budget_ms: {budget}, \
                 lock_delay_ms: {delay}, consent: {{validators: [a], needed: 1, within_ms: {within}}}}}"
            );
            serde_yaml_ng::from_str::<PolicyBody>(&yaml).expect("valid")
        };
        assert_eq!(
            parse(["1.1s", "10m", "30d", "1h", "57ms", "0s", "1h30m"]),
            parse([
                "1100",
                "600000",
                "2592000000",
                "3600000",
                "57",
                "0",
                "5400000"
            ])
        );
    }

    #[test]
    fn errors_name_policy_field_and_bounds() {
        let body = PolicyBody {
            max_claims: Some(0),
            ..PolicyBody::default()
        };
        assert_eq!(
            body.to_policy("a/"),
            Err("policy \"a/\": `max_claims` must be between 1 and 2000000, not 0".to_owned())
        );
    }
}
