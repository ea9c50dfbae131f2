//! The forms of verified identities, and the mistakes that people make in a pattern for them. A pattern is a whole identity,
//! or a beginning that ends with `*`.

use crate::prefix;

/// The subject of a Kubernetes token continues with `NAMESPACE:NAME`.
const SERVICE_ACCOUNT: &str = "system:serviceaccount:";
const SPIFFE: &str = "spiffe://";

/// The Kubernetes namespace in `system:serviceaccount:NAMESPACE:NAME` or `spiffe://DOMAIN/ns/NAMESPACE/sa/NAME`. It is not
/// empty and has no `/`, so the prefix `NAMESPACE/` of one namespace never starts with that of another.
pub fn namespace(identity: &str) -> Option<&str> {
    let (namespace, account) = match identity.strip_prefix(SERVICE_ACCOUNT) {
        Some(rest) => rest.split_once(':')?,
        None => {
            let (_, rest) = identity.strip_prefix(SPIFFE)?.split_once("/ns/")?;
            let (namespace, rest) = rest.split_once('/')?;
            (namespace, rest.strip_prefix("sa/")?)
        }
    };
    let is_valid = !namespace.is_empty() && !namespace.contains('/') && !account.is_empty();
    is_valid.then_some(namespace)
}

/// Whether the pattern can match an identity that has a [`namespace`].
pub fn may_have_namespace(pattern: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => [SERVICE_ACCOUNT, SPIFFE]
            .iter()
            .any(|form| form.starts_with(start) || start.starts_with(form)),
        None => namespace(pattern).is_some(),
    }
}

/// Why a pattern hardly matches the identities that its author means.
pub fn mistake(pattern: &str) -> Option<&'static str> {
    let start = pattern.strip_suffix('*');
    if start.unwrap_or(pattern).contains('*') {
        Some("`*` is a wildcard only at the end of an identity")
    } else if pattern.trim() != pattern {
        Some("a space at either end is part of an identity")
    } else if let Some(mistake) = prefix::syntax_mistake(pattern) {
        Some(mistake)
    } else if pattern.starts_with("system:serviceaccounts") {
        Some("`system:serviceaccounts` is a group: write system:serviceaccount:NAMESPACE:*")
    } else if pattern
        .strip_prefix(SERVICE_ACCOUNT)
        .is_some_and(|rest| !can_match_account(rest))
    {
        Some("a service account is system:serviceaccount:NAMESPACE:NAME, where NAME may be *")
    } else {
        None
    }
}

/// Whether a pattern can match `NAMESPACE:NAME` with names that Kubernetes allows.
fn can_match_account(pattern: &str) -> bool {
    let is_name = |text: &str| {
        let is_allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-' | '.' | '*');
        !text.is_empty() && text.chars().all(is_allowed)
    };
    match pattern.split_once(':') {
        Some((namespace, account)) => is_name(namespace) && is_name(account),
        None => is_name(pattern) && pattern.ends_with('*'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_accounts_and_their_spiffe_ids_have_a_namespace() {
        for identity in [
            "system:serviceaccount:shop:cart",
            "spiffe://example.org/ns/shop/sa/cart",
            "spiffe://example.org/cluster/eu/ns/shop/sa/cart",
            "spiffe://ns/ns/shop/sa/cart/ns/bank/sa/teller",
        ] {
            assert_eq!(namespace(identity), Some("shop"), "{identity}");
        }
        for identity in [
            "shop",
            "a/ns/shop/sa/cart",
            "system:serviceaccount:shop",
            "system:serviceaccount:shop:",
            "system:serviceaccount::cart",
            "system:serviceaccount:bank/shop:cart",
            "system:serviceaccounts:shop:cart",
            "spiffe://ns/shop/sa/cart",
            "spiffe://example.org/ns/shop",
            "spiffe://example.org/ns//sa/cart",
            "spiffe://example.org/ns/bank/shop/sa/cart",
        ] {
            assert_eq!(namespace(identity), None, "{identity}");
        }
    }

    #[test]
    fn patterns_that_match_nobody_are_mistakes() {
        for (pattern, words) in [
            ("system:serviceaccount:*:approver", "only at the end"),
            ("shop**", "only at the end"),
            ("ann ", "a space"),
            ("ann, bob", "like several"),
            ("“ann”", "typographic"),
            ("system:serviceaccounts:shop", "a group"),
            ("system:serviceaccount:shop", "NAMESPACE:NAME"),
            ("system:serviceaccount:shop:", "NAMESPACE:NAME"),
            ("system:serviceaccount:shop/*", "NAMESPACE:NAME"),
            ("system:serviceaccount:shop:a,b", "NAMESPACE:NAME"),
        ] {
            assert!(mistake(pattern).unwrap().contains(words), "{pattern}");
        }
        for pattern in [
            "*",
            "Ann O’Neill",
            "system:serviceaccount:*",
            "system:serviceaccount:shop-*",
            "system:serviceaccount:shop:*",
            "system:serviceaccount:shop:cart.v2",
            "spiffe://example.org/ns/shop/*",
        ] {
            assert_eq!(mistake(pattern), None, "{pattern}");
        }
    }
}
