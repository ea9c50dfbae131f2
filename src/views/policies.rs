//! Policies in requests, responses and files, with the bounds of each field.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::policy_numbers::{count, millis, optional_count, optional_millis};
use sidelock_config::prefix::warning_in_file;
use sidelock_config::{identity, limits};
use sidelock_table::apply::policy_set;
use sidelock_table::command::{ConsentRule, Policy, PolicySet};
use sidelock_table::id::LOCK_NAME_BYTES_MAX;

const DESCRIPTION_BYTES_MAX: usize = 512;
const OWNER_BYTES_MAX: usize = 128;
const AFTER_MAX: usize = 16;
const HOUR_MS: u64 = 3_600_000;
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
const VALIDATORS_MAX: usize = 64;
const IDENTITY_BYTES_MAX: usize = 1_024;
const WAITERS_MAX: u64 = 100_000;
const CLAIMS_MAX: u64 = 2_000_000;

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
    /// Whether the waiters of one pod may overtake those of other pods, so that they share one hand-over by the cluster. False if
    /// absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub group_waiters: Option<bool>,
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

/// Makes both conversions and the checks from one list, which does not compile if it lacks a field of either struct.
///
/// A row has a field of [`PolicyBody`] and its fields in [`Policy`]. If their types differ, `show` converts to the body and
/// `store` to the policy. `check` gets the name of the field, its value and the further arguments.
macro_rules! policy_fields {
    ($(
        $field:ident <=> $stored:ident $(+ $more:ident)*
        $(, show: $show:expr, store: $store:expr)?
        $(, check: $check:ident($($argument:expr),*))?;
    )+) => {
        impl PolicyBody {
            pub fn new(prefix: &str, policy: &Policy) -> Self {
                let policy = policy.clone();
                $(
                    let $field = (policy.$stored $(, policy.$more)*);
                    $(let $field = $show($field);)?
                )+
                Self { prefix: Some(prefix.to_owned()), $($field),+ }
            }

            #[allow(unused_parens, reason = "most rows have one field of the policy")]
            fn to_unchecked_policy(&self) -> Policy {
                let body = self.clone();
                $(
                    let value = body.$field;
                    $(let value = $store(value);)?
                    let ($stored $(, $more)*) = value;
                )+
                Policy { $($stored, $($more,)*)+ }
            }

            fn check_fields(&self) -> Result<(), String> {
                $($($check(stringify!($field), &self.$field, $($argument),*)?;)?)+
                Ok(())
            }
        }
    };
}

policy_fields! {
    description <=> description, show: show_text, store: store_text,
        check: check_text(DESCRIPTION_BYTES_MAX);
    owner <=> owner, show: show_text, store: store_text, check: check_text(OWNER_BYTES_MAX);
    ttl_ms <=> ttl_default_ms + ttl_max_ms,
        show: |(default, max)| unless_default(TtlRule { default, max }),
        store: |ttl: Option<TtlRule>| ttl.map_or((None, None), |ttl| (ttl.default, ttl.max)),
        check: check_ttl();
    max_hold_ms <=> hold_max_ms, check: check_number(limits::TTL_MS_MIN, limits::MAX_HOLD_MS_MAX);
    max_wait_ms <=> wait_max_ms, check: check_number(0, HOUR_MS);
    max_waiters <=> waiters_max, check: check_number(0, WAITERS_MAX);
    max_claims <=> claims_max, check: check_number(1, CLAIMS_MAX);
    wait_budget_ms <=> wait_budget_ms, check: check_number(1, HOUR_MS);
    lock_delay_ms <=> lock_delay_ms, show: unless_default, store: Option::unwrap_or_default,
        check: check_number(0, HOUR_MS);
    limit <=> semaphore_limit, check: check_number(1, limits::PERMITS_MAX);
    delegate <=> delegation_disabled,
        show: |is_disabled: bool| is_disabled.then_some(false),
        store: |delegate| delegate == Some(false);
    group_waiters <=> groups_waiters, show: unless_default, store: Option::unwrap_or_default;
    consent <=> consent, show: show_consent, store: store_consent, check: check_consent();
    after <=> after, show: show_texts, store: store_texts, check: check_after();
    order <=> order_enforced,
        show: |is_enforced: bool| is_enforced.then_some(OrderRule::Enforce),
        store: |order| order == Some(OrderRule::Enforce);
}

impl PolicyBody {
    /// Checks each field. `prefix` is that of the policy.
    ///
    /// # Errors
    /// A text that names the policy, the field and its bounds.
    pub fn to_policy(&self, prefix: &str) -> Result<Policy, String> {
        let wrong = |text: String| format!("policy {prefix:?}: {text}");
        self.check(prefix).map_err(wrong)?;
        Ok(self.to_unchecked_policy())
    }

    /// A text for each prefix or validator that hardly matches what its author means, for consent that no claim can get,
    /// and for grouping without delegations. `prefix` is that of the policy.
    pub fn warnings(&self, prefix: &str) -> Vec<String> {
        let after = self.after.iter().map(|it| ("after", it.as_str()));
        let prefixes = [("prefix", prefix)].into_iter().chain(after);
        let of_prefixes =
            prefixes.filter_map(|(field, typed)| Some((field, warning_in_file(typed)?)));
        let of_consent = self.consent.iter().flat_map(ConsentRuleBody::warnings);
        let is_undelegated = self.delegate == Some(false)
            || self.lock_delay_ms > Some(0)
            || self.max_claims.is_some()
            || self.consent.is_some()
            || self.order == Some(OrderRule::Enforce);
        let of_grouping = (self.group_waiters == Some(true) && is_undelegated).then(|| {
            "has no effect, because this policy keeps its locks from being delegated".to_owned()
        });
        let warnings = of_prefixes
            .chain(of_consent.map(|text| ("consent", text)))
            .chain(of_grouping.map(|text| ("group_waiters", text)));
        warnings
            .map(|(field, text)| format!("policy {prefix:?}, `{field}`: {text}"))
            .collect()
    }

    fn check(&self, prefix: &str) -> Result<(), String> {
        if self.prefix.as_deref().is_some_and(|it| it != prefix) {
            return Err("`prefix` differs from the prefix in the path".to_owned());
        }
        check_prefix("prefix", prefix)?;
        self.check_fields()
    }
}

impl ConsentRuleBody {
    fn warnings(&self) -> Vec<String> {
        let validators = BTreeSet::from_iter(&self.validators);
        let describe = |it: &&String| Some(format!("validator {it:?}: {}", identity::mistake(it)?));
        let mut warnings: Vec<String> = validators.iter().filter_map(describe).collect();
        let (needed, count) = (self.needed, validators.len());
        if needed as usize > count && !validators.iter().any(|it| it.ends_with('*')) {
            warnings.push(format!(
                "`needed` is {needed}, but `validators` has only {count}, so no claim can get consent"
            ));
        }
        warnings
    }
}

fn unless_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

fn show_text(text: Arc<str>) -> Option<String> {
    unless_default(text.to_string())
}

fn store_text(text: Option<String>) -> Arc<str> {
    text.unwrap_or_default().into()
}

fn show_texts(texts: Vec<Arc<str>>) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

fn store_texts(texts: Vec<String>) -> Vec<Arc<str>> {
    texts.into_iter().map(Into::into).collect()
}

fn show_consent(rule: Option<ConsentRule>) -> Option<ConsentRuleBody> {
    rule.map(|rule| ConsentRuleBody {
        validators: show_texts(rule.validators),
        needed: rule.needed,
        within_ms: rule.within_ms,
    })
}

fn store_consent(rule: Option<ConsentRuleBody>) -> Option<ConsentRule> {
    rule.map(|rule| ConsentRule {
        validators: store_texts(rule.validators),
        needed: rule.needed,
        within_ms: rule.within_ms,
    })
}

fn check_number(field: &str, value: &Option<u32>, min: u64, max: u64) -> Result<(), String> {
    match value.map(u64::from) {
        Some(value) if !(min..=max).contains(&value) => Err(format!(
            "`{field}` must be between {min} and {max}, not {value}"
        )),
        Some(_) | None => Ok(()),
    }
}

fn check_ttl(field: &str, ttl: &Option<TtlRule>) -> Result<(), String> {
    let TtlRule { default, max } = ttl.unwrap_or_default();
    for (part, value) in [("default", default), ("max", max)] {
        let field = format!("{field}.{part}");
        check_number(&field, &value, limits::TTL_MS_MIN, limits::TTL_MS_MAX)?;
    }
    match default.zip(max) {
        Some((default, max)) if default > max => Err(format!(
            "`{field}.default` must be at most `{field}.max`, which is {max}"
        )),
        Some(_) | None => Ok(()),
    }
}

fn check_after(field: &str, prefixes: &[String]) -> Result<(), String> {
    if prefixes.len() > AFTER_MAX {
        return Err(format!("`{field}` must have at most {AFTER_MAX} prefixes"));
    }
    for earlier in prefixes {
        if earlier.is_empty() {
            return Err(format!("`{field}` must not contain the empty prefix"));
        }
        check_prefix(field, earlier)?;
    }
    Ok(())
}

fn check_consent(field: &str, rule: &Option<ConsentRuleBody>) -> Result<(), String> {
    let Some(rule) = rule else {
        return Ok(());
    };
    let validators = &rule.validators;
    let is_valid = |it: &String| (1..=IDENTITY_BYTES_MAX).contains(&it.len());
    if !(1..=VALIDATORS_MAX).contains(&validators.len()) || !validators.iter().all(is_valid) {
        return Err(format!(
            "`{field}.validators` must have 1 to {VALIDATORS_MAX} identities of 1 to {IDENTITY_BYTES_MAX} bytes"
        ));
    }
    check_number(&format!("{field}.needed"), &Some(rule.needed), 1, 64)?;
    let within_ms = Some(rule.within_ms);
    check_number(&format!("{field}.within_ms"), &within_ms, 1_000, WEEK_MS)
}

fn check_prefix(field: &str, prefix: &str) -> Result<(), String> {
    if prefix.len() > LOCK_NAME_BYTES_MAX || prefix.chars().any(char::is_control) {
        return Err(format!(
            "`{field}` must have at most {LOCK_NAME_BYTES_MAX} bytes and no control characters"
        ));
    }
    Ok(())
}

fn check_text(field: &str, text: &Option<String>, bytes_max: usize) -> Result<(), String> {
    match text {
        Some(text) if text.len() > bytes_max => {
            Err(format!("`{field}` must have at most {bytes_max} bytes"))
        }
        Some(_) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use utoipa::PartialSchema;

    use super::*;

    /// The fields of an object's schema, each with its bounds.
    fn bounds(schema: &Value) -> BTreeMap<String, [Option<f64>; 5]> {
        let keywords = ["minimum", "maximum", "maxLength", "minItems", "maxItems"];
        let fields = schema["properties"].as_object().expect("an object");
        let bounds = |field: &Value| keywords.map(|keyword| field[keyword].as_f64());
        fields
            .iter()
            .map(|(name, field)| (name.clone(), bounds(field)))
            .collect()
    }

    #[test]
    fn the_chart_accepts_the_same_fields_and_bounds() {
        let package = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let chart = std::fs::read(package.join("../../helm/sidelock/values.schema.json")).unwrap();
        let chart: Value = serde_json::from_slice(&chart).expect("valid JSON");
        let policy = &chart["properties"]["policies"]["items"];
        for (in_chart, in_api) in [
            (policy, PolicyBody::schema()),
            (&policy["properties"]["ttl_ms"], TtlRule::schema()),
            (&policy["properties"]["consent"], ConsentRuleBody::schema()),
        ] {
            assert_eq!(bounds(in_chart), bounds(&json!(in_api)));
        }
    }

    #[test]
    fn each_number_is_checked_against_the_bounds_of_its_schema() {
        let mut checked = 0;
        for (field, bounds) in bounds(&json!(PolicyBody::schema())) {
            let [Some(min), Some(max), ..] = bounds else {
                continue;
            };
            let above = max as u64 + 1;
            let body: PolicyBody = serde_json::from_value(json!({ &field: above })).unwrap();
            let error = body.to_policy("a/").expect_err(&field);
            let expected = format!("`{field}` must be between {min} and {max}, not {above}");
            assert!(error.ends_with(&expected), "{error}");
            checked += 1;
        }
        assert!(checked > 0);
    }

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
