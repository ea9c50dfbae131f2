//! Access rules from a YAML file: which rights an identity has for which locks.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use sidelock_config::yaml::Document;
use sidelock_config::{identity, prefix};
use sidelock_table::views::name_filter::NameFilter;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// See locks, their holders, queues and history.
    Read,
    /// Take locks.
    Claim,
    /// Free locks that other identities hold.
    Break,
    /// Change the cluster. Lock names do not matter for this right.
    Admin,
}

/// Something is allowed if one of the rules allows it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping with the key `rules`")]
pub struct AccessRules {
    rules: Vec<Rule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    /// Complete identities, or prefixes that end with `*`.
    identities: Vec<String>,
    /// Prefixes of lock names. The empty prefix stands for all locks.
    #[serde(default)]
    prefixes: Vec<String>,
    /// Adds the prefix `NAMESPACE/` for each identity that has a namespace.
    #[serde(default)]
    own_namespace: bool,
    may: Vec<Right>,
}

impl Rule {
    fn check(&self) -> Result<(), &'static str> {
        if self.identities.iter().any(String::is_empty) {
            return Err("an identity is empty");
        }
        let is_about_locks = self.may.iter().any(|right| *right != Right::Admin);
        if is_about_locks && self.prefixes.is_empty() && !self.own_namespace {
            return Err(
                "a rule about locks needs `prefixes` or `own_namespace`; use [\"\"] for all locks",
            );
        }
        Ok(())
    }

    /// Why a valid rule can hardly mean what its author intended.
    fn warning(&self) -> Option<String> {
        let mut of_identities = self
            .identities
            .iter()
            .filter_map(|it| Some(format!("identity {it:?}: {}", identity::mistake(it)?)));
        let mut of_prefixes = self
            .prefixes
            .iter()
            .filter_map(|it| prefix::warning_in_file(it));
        let of_texts = of_identities.next().or_else(|| of_prefixes.next());
        of_texts.or_else(|| self.contradiction().map(str::to_owned))
    }

    /// Which fields do not go together.
    fn contradiction(&self) -> Option<&'static str> {
        let is_limited = !self.has_all_locks() && (self.own_namespace || !self.prefixes.is_empty());
        let mut patterns = self.identities.iter();
        if self.identities.is_empty() || self.may.is_empty() {
            Some("the rule allows nothing, because `identities` or `may` is empty")
        } else if self.may.contains(&Right::Admin) && is_limited {
            Some("`prefixes` or `own_namespace` does not limit the right `admin`")
        } else if self.own_namespace && self.has_all_locks() {
            Some("`own_namespace` limits nothing beside the prefix \"\"")
        } else if self.own_namespace && !patterns.any(|it| identity::may_have_namespace(it)) {
            Some("`own_namespace` needs service accounts, or SPIFFE ids with /ns/NAMESPACE/sa/")
        } else {
            None
        }
    }

    fn has_all_locks(&self) -> bool {
        self.prefixes.iter().any(String::is_empty)
    }

    /// Whether the rule is for all identities and all locks.
    fn is_open(&self) -> bool {
        self.has_all_locks() && self.identities.iter().any(|it| it == "*")
    }

    /// Whether the rule is for a lock, or for all locks whose names start with `name`.
    fn covers(&self, identity: &str, name: &str) -> bool {
        self.prefixes.iter().any(|it| name.starts_with(it))
            || (self.own_namespace && is_in_own_namespace(identity, name))
    }

    fn prefixes_for(&self, identity: &str) -> impl Iterator<Item = Cow<'_, str>> {
        let namespace = identity::namespace(identity).filter(|_| self.own_namespace);
        let own = namespace.map(|namespace| Cow::Owned(format!("{namespace}/")));
        self.prefixes.iter().map(Cow::from).chain(own)
    }
}

impl AccessRules {
    /// # Errors
    /// A message for operators. It names the line.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        let document = Document::parse(text, "the key `rules`")?;
        // A blank list allows nothing. To refuse it would keep the rights that somebody has just commented out.
        let rules: Self = document.deserialize()?;
        for (index, (rule, node)) in rules.rules.iter().zip(document.items("rules")).enumerate() {
            rule.check()
                .map_err(|problem| document.error_at(node, problem))?;
            if let Some(warning) = rule.warning() {
                tracing::warn!(rule = index + 1, warning, "suspicious access rule");
            }
        }
        Ok(rules)
    }

    /// Whether the identity has this right for a lock, or for all locks whose names start with `name`.
    pub fn allows(&self, identity: &str, right: Right, name: &str) -> bool {
        self.rules_for(identity, right)
            .any(|rule| right == Right::Admin || rule.covers(identity, name))
    }

    /// Whether the identity has this right for at least some of the locks whose names start with `prefix`.
    pub fn allows_some(&self, identity: &str, right: Right, prefix: &str) -> bool {
        self.allows(identity, right, prefix)
            || self
                .prefixes(identity, right)
                .any(|it| it.starts_with(prefix))
    }

    /// Whether the identity would lose the right to claim `name` if `own_namespace` replaced the rules that are for all
    /// identities and all locks.
    pub(crate) fn needs_open_rule(&self, identity: &str, name: &str) -> bool {
        let rules = || self.rules_for(identity, Right::Claim);
        !is_in_own_namespace(identity, name)
            && rules().any(Rule::is_open)
            && !rules().any(|rule| !rule.is_open() && rule.covers(identity, name))
    }

    pub(crate) fn readable(&self, identity: &str) -> NameFilter {
        let prefixes: Vec<_> = self.prefixes(identity, Right::Read).collect();
        NameFilter::new(prefixes.iter().map(|it| &**it))
    }

    /// Each rule in a form that does not depend on how the file was written.
    pub(crate) fn canonical_rules(&self) -> impl Iterator<Item = String> {
        self.rules.iter().filter_map(|rule| {
            let identities = BTreeSet::from_iter(&rule.identities);
            let prefixes = BTreeSet::from_iter(&rule.prefixes);
            let rights = BTreeSet::from_iter(&rule.may);
            let form = serde_json::to_string(&(identities, prefixes, rights)).ok()?;
            // Other rules keep the form that nodes of earlier releases compute.
            Some(match rule.own_namespace {
                true => form + " own_namespace",
                false => form,
            })
        })
    }

    fn prefixes<'a>(
        &'a self,
        identity: &'a str,
        right: Right,
    ) -> impl Iterator<Item = Cow<'a, str>> {
        self.rules_for(identity, right)
            .flat_map(move |rule| rule.prefixes_for(identity))
    }

    /// The rules that give the identity this right on some locks.
    fn rules_for<'a>(&'a self, identity: &'a str, right: Right) -> impl Iterator<Item = &'a Rule> {
        self.rules.iter().filter(move |rule| {
            let mut patterns = rule.identities.iter();
            rule.may.contains(&right) && patterns.any(|it| identity_matches(it, identity))
        })
    }
}

/// Does not allocate, because every claim passes here.
fn is_in_own_namespace(identity: &str, name: &str) -> bool {
    let rest = identity::namespace(identity).and_then(|namespace| name.strip_prefix(namespace));
    rest.is_some_and(|rest| rest.starts_with('/'))
}

fn identity_matches(pattern: &str, identity: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => identity.starts_with(prefix),
        None => pattern == identity,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] = br#"
rules:
  - identities: ["spiffe://a/ns/shop/sa/*"]
    prefixes: ["shop/", "shared/"]
    may: [read, claim]
  - identities: [ops]
    prefixes: [""]
    may: [read, break]
  - identities: [ops]
    may: [admin]
"#;

    #[test]
    fn rules_that_cannot_mean_what_they_say_get_a_warning() {
        let warning = |identity: &str, prefix: &str, right| {
            let (identities, prefixes) = (vec![identity.to_owned()], vec![prefix.to_owned()]);
            Rule {
                identities,
                prefixes,
                own_namespace: false,
                may: vec![right],
            }
            .warning()
        };
        assert_eq!(warning("shop-*", "shop/", Right::Claim), None);
        assert_eq!(warning("ops", "", Right::Admin), None);
        for (identity, prefix, right, words) in [
            ("ops", "shop/", Right::Admin, "does not limit"),
            ("shop", "shop/*", Right::Claim, "no wildcard"),
            ("shop", "shop/ ", Right::Claim, "a space"),
            ("*-shop", "shop/", Right::Claim, "only at the end"),
            ("shop, bank", "shop/", Right::Claim, "like several"),
            ("shop", "shop/ shared/", Right::Claim, "like several"),
            ("shop", "“shop/”", Right::Claim, "typographic"),
            ("shop", "/", Right::Claim, "all locks"),
            ("system:serviceaccount:shop", "shop/", Right::Claim, "NAME"),
        ] {
            assert!(warning(identity, prefix, right).unwrap().contains(words));
        }
    }

    fn parse(rules: &str) -> AccessRules {
        AccessRules::parse(format!("rules: [{rules}]").as_bytes()).expect("rules")
    }

    #[test]
    fn fields_that_do_not_go_together_get_a_warning() {
        let warning = |fields: &str| parse(&format!("{{{fields}}}")).rules[0].warning();
        for (fields, words) in [
            ("identities: [], may: [admin]", "allows nothing"),
            ("identities: [ops], may: []", "allows nothing"),
            (
                "identities: ['*'], own_namespace: true, may: [admin]",
                "does not limit",
            ),
            (
                "identities: ['*'], own_namespace: true, prefixes: [''], may: [read]",
                "limits nothing",
            ),
            (
                "identities: [ops, 'app-*'], own_namespace: true, may: [read]",
                "needs service accounts",
            ),
        ] {
            assert!(warning(fields).unwrap().contains(words), "{fields}");
        }
        for pattern in ["*", "system:serviceaccount:*", "spiffe://a/*", CART] {
            let fields = format!("identities: ['{pattern}'], own_namespace: true, may: [claim]");
            assert_eq!(warning(&fields), None);
        }
    }

    const CART: &str = "system:serviceaccount:shop:cart";

    #[test]
    fn one_rule_binds_each_namespace_to_its_own_prefix() {
        let rules = parse(
            "{identities: ['*'], own_namespace: true, prefixes: [shared/], may: [read, claim]}",
        );
        for (identity, name, allowed) in [
            (CART, "shop/1", true),
            (CART, "shop/", true),
            (CART, "shared/db", true),
            (CART, "shop", false),
            (CART, "shop-staging/1", false),
            (CART, "bank/shop/1", false),
            (CART, "", false),
            ("spiffe://a/ns/bank/sa/teller", "bank/1", true),
            ("spiffe://a/ns/bank/sa/teller", "shop/1", false),
            ("shop", "shop/1", false),
            ("shop", "/1", false),
            ("shop", "shared/db", true),
        ] {
            for right in [Right::Read, Right::Claim] {
                assert_eq!(
                    rules.allows(identity, right, name),
                    allowed,
                    "{identity} {name}"
                );
            }
        }
        assert!(!rules.allows(CART, Right::Break, "shop/1"));
        assert!(rules.allows_some(CART, Right::Read, "sho"));
        assert!(!rules.allows_some(CART, Right::Read, "bank/"));
        assert_eq!(rules.readable(CART), NameFilter::new(["shared/", "shop/"]));
    }

    #[test]
    fn only_claims_that_nothing_else_allows_need_the_open_rule() {
        let shared = "{identities: ['*'], prefixes: [shared/], may: [claim]}";
        let batch = "{identities: [batch], prefixes: [''], may: [claim]}";
        let open = "{identities: ['*'], prefixes: [''], may: [claim]}";
        let rules = parse(&format!("{open}, {shared}, {batch}"));
        for (identity, name, needs) in [
            (CART, "bank/1", true),
            ("vm", "shop/1", true),
            (CART, "shop/1", false),
            (CART, "shared/db", false),
            ("batch", "bank/1", false),
        ] {
            assert_eq!(
                rules.needs_open_rule(identity, name),
                needs,
                "{identity} {name}"
            );
        }
        assert!(!parse(shared).needs_open_rule(CART, "bank/1"));
    }

    #[test]
    fn rules_without_own_namespace_keep_the_form_of_earlier_releases() {
        let form = |more: &str| {
            let rules = parse(&format!(
                "{{identities: [a], prefixes: [b], may: [read]{more}}}"
            ));
            rules.canonical_rules().collect::<String>()
        };
        assert_eq!(form(""), r#"[["a"],["b"],["read"]]"#);
        assert_eq!(form(", own_namespace: false"), form(""));
        assert_ne!(form(", own_namespace: true"), form(""));
    }

    #[test]
    fn what_no_rule_allows_is_denied() {
        let rules = AccessRules::parse(FILE).expect("rules");
        let shop = "spiffe://a/ns/shop/sa/till";
        for (identity, right, name, allowed) in [
            (shop, Right::Claim, "shop/1", true),
            (shop, Right::Claim, "shared/x", true),
            (shop, Right::Read, "shop/", true),
            (shop, Right::Claim, "shop", false),
            (shop, Right::Claim, "shopping", false),
            (shop, Right::Read, "", false), // all locks
            (shop, Right::Break, "shop/1", false),
            (shop, Right::Admin, "", false),
            ("spiffe://a/ns/shop", Right::Claim, "shop/1", false),
            ("ops", Right::Break, "shop/1", true),
            ("ops", Right::Claim, "shop/1", false),
            ("ops", Right::Admin, "", true),
            ("ops2", Right::Admin, "", false),
            ("", Right::Read, "", false),
        ] {
            assert_eq!(
                rules.allows(identity, right, name),
                allowed,
                "{identity} {right:?} {name}"
            );
        }
    }

    #[test]
    fn a_right_for_a_part_of_a_prefix_is_found() {
        let rules = AccessRules::parse(FILE).expect("rules");
        let shop = "spiffe://a/ns/shop/sa/till";
        for (identity, prefix, allowed) in [
            (shop, "", true),
            (shop, "sh", true),
            (shop, "shop/1", true),
            (shop, "bank/", false),
            ("ops", "bank/", true),
            ("nobody", "", false),
        ] {
            let found = rules.allows_some(identity, Right::Read, prefix);
            assert_eq!(found, allowed, "{identity} {prefix}");
        }
    }

    #[test]
    fn an_empty_file_allows_nothing() {
        let rules = AccessRules::parse(b"rules: []").expect("rules");
        assert!(!rules.allows("ops", Right::Read, ""));
    }

    #[test]
    fn errors_name_the_mistake() {
        for (text, expected) in [
            ("rules: [{identities: [a], may: [claim]}]", "prefixes"),
            (
                "rules: [{identities: [a], prefixes: [\"\"], may: [own]}]",
                "own",
            ),
            (
                "rules: [{identity: [a], prefixes: [\"\"], may: [read]}]",
                "identity",
            ),
            (
                "rules: [{identities: [\"\"], prefixes: [\"\"], may: [read]}]",
                "empty",
            ),
            ("- a", "the key `rules`"),
        ] {
            let error = AccessRules::parse(text.as_bytes()).expect_err(text);
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
