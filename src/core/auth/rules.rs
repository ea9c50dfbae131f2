//! Access rules from a YAML file: which rights an identity has for which locks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use sidelock_config::prefix;
use sidelock_config::yaml::Document;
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
    may: Vec<Right>,
}

impl Rule {
    fn check(&self) -> Result<(), &'static str> {
        if self.identities.iter().any(String::is_empty) {
            return Err("an identity is empty");
        }
        let is_about_locks = self.may.iter().any(|right| *right != Right::Admin);
        if is_about_locks && self.prefixes.is_empty() {
            return Err("a rule about locks needs `prefixes`; use [\"\"] for all locks");
        }
        Ok(())
    }

    /// Why a valid rule can hardly mean what its author intended.
    fn warning(&self) -> Option<&'static str> {
        let is_limited = !self.prefixes.is_empty() && !self.prefixes.contains(&String::new());
        let mut texts = self.identities.iter().chain(&self.prefixes);
        if self.may.contains(&Right::Admin) && is_limited {
            Some("`prefixes` does not limit the right `admin`")
        } else if let Some(mistake) = self.prefixes.iter().find_map(|it| prefix::mistake(it)) {
            Some(mistake)
        } else if self
            .identities
            .iter()
            .any(|it| it.trim_end_matches('*').contains('*'))
        {
            Some("`*` is a wildcard only at the end of an identity")
        } else if texts.any(|it| it.contains(", ") || it.contains(" - ")) {
            Some("one list item looks like several; check its quotes and indentation")
        } else {
            None
        }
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
        self.prefixes(identity, right)
            .any(|prefixes| prefixes.is_none_or(|all| all.iter().any(|it| name.starts_with(it))))
    }

    /// Whether the identity has this right for at least some of the locks whose names start with `prefix`.
    pub fn allows_some(&self, identity: &str, right: Right, prefix: &str) -> bool {
        self.allows(identity, right, prefix)
            || self
                .prefixes(identity, right)
                .flatten()
                .any(|all| all.iter().any(|it| it.starts_with(prefix)))
    }

    pub(crate) fn readable(&self, identity: &str) -> NameFilter {
        let prefixes = self.prefixes(identity, Right::Read).flatten().flatten();
        NameFilter::new(prefixes.map(String::as_str))
    }

    /// Each rule in a form that does not depend on how the file was written.
    pub(crate) fn canonical_rules(&self) -> impl Iterator<Item = String> {
        self.rules.iter().filter_map(|rule| {
            let identities = BTreeSet::from_iter(&rule.identities);
            let prefixes = BTreeSet::from_iter(&rule.prefixes);
            let rights = BTreeSet::from_iter(&rule.may);
            serde_json::to_string(&(identities, prefixes, rights)).ok()
        })
    }

    /// The prefixes of each rule that gives the identity this right; `None` if names do not matter for it.
    fn prefixes<'a>(
        &'a self,
        identity: &'a str,
        right: Right,
    ) -> impl Iterator<Item = Option<&'a [String]>> {
        let rules = self.rules.iter().filter(move |rule| {
            let mut patterns = rule.identities.iter();
            rule.may.contains(&right) && patterns.any(|it| identity_matches(it, identity))
        });
        rules.map(move |rule| (right != Right::Admin).then_some(rule.prefixes.as_slice()))
    }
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
        ] {
            assert!(warning(identity, prefix, right).unwrap().contains(words));
        }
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
