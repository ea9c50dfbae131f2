//! Warns of policies that are valid, but hardly do what their author means.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::admin_client::{Client, parse};
use crate::cli::print;
use crate::config::identity;
use crate::views::policies::{OrderRule, PolicyBody};
use crate::views::sessions::{SessionBody, SessionList};

/// Warns of the mistakes within each policy.
pub(super) fn warn_of_mistakes(policies: &[PolicyBody]) {
    for policy in policies {
        for warning in policy.warnings(prefix_of(policy)) {
            print::note(&format!("warning: {warning}"));
        }
    }
}

/// Warns of each policy that lacks a guard of the next wider one, because nothing is inherited.
pub(super) fn warn_of_dropped_guards(policies: &[PolicyBody]) {
    let by_prefix: BTreeMap<&str, &PolicyBody> =
        policies.iter().map(|it| (prefix_of(it), it)).collect();
    for (prefix, policy) in &by_prefix {
        let mut shorter = prefix.char_indices().rev().map(|(end, _)| &prefix[..end]);
        let Some(wider) = shorter.find_map(|it| by_prefix.get(it)) else {
            continue;
        };
        let dropped = dropped_guards(wider, policy);
        if !dropped.is_empty() {
            print::note(&format!(
                "warning: policy {prefix:?} switches off `{}` of policy {:?} for its locks: nothing is inherited, so repeat what must apply",
                dropped.join("`, `"),
                prefix_of(wider),
            ));
        }
    }
}

/// The fields with which `wider` restricts claims, and which `narrower` does not mention. Another value is a decision.
fn dropped_guards(wider: &PolicyBody, narrower: &PolicyBody) -> Vec<&'static str> {
    // No `..`, so that a new field does not compile without a decision here.
    let PolicyBody {
        prefix: _,
        description: _,
        owner: _,
        wait_budget_ms: _,
        group_waiters: _,
        ttl_ms,
        max_hold_ms,
        max_wait_ms,
        max_waiters,
        max_claims,
        lock_delay_ms,
        limit,
        delegate,
        after,
        order,
        consent,
    } = wider;
    let drops = |wide: &Option<u32>, narrow: Option<u32>| wide.is_some() && narrow.is_none();
    let ttl_max = ttl_ms.and_then(|it| it.max);
    let lock_delay_ms = lock_delay_ms.filter(|delay| *delay > 0);
    let is_enforced = *order == Some(OrderRule::Enforce) && !after.is_empty();
    let guards = [
        ("consent", consent.is_some() && narrower.consent.is_none()),
        (
            "ttl_ms.max",
            drops(&ttl_max, narrower.ttl_ms.and_then(|it| it.max)),
        ),
        ("max_hold_ms", drops(max_hold_ms, narrower.max_hold_ms)),
        ("max_wait_ms", drops(max_wait_ms, narrower.max_wait_ms)),
        ("max_waiters", drops(max_waiters, narrower.max_waiters)),
        ("max_claims", drops(max_claims, narrower.max_claims)),
        (
            "lock_delay_ms",
            drops(&lock_delay_ms, narrower.lock_delay_ms),
        ),
        ("limit", drops(limit, narrower.limit)),
        (
            "delegate",
            *delegate == Some(false) && narrower.delegate.is_none(),
        ),
        ("after", !after.is_empty() && narrower.after.is_empty()),
        ("order", is_enforced && narrower.order.is_none()),
    ];
    let dropped = guards.into_iter().filter(|(_, is_dropped)| *is_dropped);
    dropped.map(|(field, _)| field).collect()
}

/// Warns of consent for `deploy/` if all sidecars turn that name into `NAMESPACE/deploy/`. Such a policy guards nothing, and
/// no claim fails to show it. Without a complete list of sessions, there is no warning.
pub(super) async fn warn_of_missing_namespaces(node: &Client, policies: &[PolicyBody]) {
    let guarded = policies.iter().filter(|it| it.consent.is_some());
    let guarded: Vec<&str> = guarded.map(prefix_of).collect();
    if guarded.is_empty() {
        return;
    }
    let sessions = node.get("/v1/sessions").await.unwrap_or_default();
    let name_prefixes = injected_name_prefixes(&sessions).unwrap_or_default();
    let Some(example) = name_prefixes.first() else {
        return;
    };
    for prefix in guarded {
        let overlaps = |it: &String| it.starts_with(prefix) || prefix.starts_with(it);
        if !name_prefixes.iter().any(overlaps) {
            print::note(&format!(
                "warning: policy {prefix:?} guards no lock of a running pod, unless it is under a shared prefix: names begin with the pod's namespace, as in {:?}",
                format!("{example}{prefix}"),
            ));
        }
    }
}

/// `None` unless the injector has made every sidecar. These are listed as `NAMESPACE/POD (IDENTITY)`.
fn injected_name_prefixes(sessions: &Value) -> Option<BTreeSet<String>> {
    let sessions: SessionList = parse(sessions).ok()?;
    let items = (!sessions.truncated).then_some(sessions.items)?;
    let name_prefix = |session: &SessionBody| {
        let (name, verified) = session.identity.rsplit_once(" (")?;
        let prefix = format!("{}/", identity::namespace(verified.strip_suffix(')')?)?);
        name.starts_with(&prefix).then_some(prefix)
    };
    items.iter().map(name_prefix).collect()
}

fn prefix_of(policy: &PolicyBody) -> &str {
    policy.prefix.as_deref().unwrap_or_default()
}
