//! Finds the mistakes that people make in a prefix of lock names. Such a prefix is valid, because a name may contain a `*`
//! or a space, but it hardly matches the locks that its author means.

use sidelock_table::id::LockName;

/// Why a prefix hardly means what its author intended. The chart and the web page have the same rules.
pub fn mistake(prefix: &str) -> Option<&'static str> {
    if prefix.contains('*') {
        Some("`*` is no wildcard in a prefix")
    } else if prefix.trim() != prefix {
        Some("a space at either end is part of a prefix")
    } else {
        None
    }
}

/// [`mistake`] for the prefix that a sidecar puts before each name. Without a separator, the prefixes `shop` and `shop2` share locks.
pub fn name_prefix_warning(prefix: &str) -> Option<String> {
    let joined = || {
        format!(
            "the prefix ends without a separator, so the lock `orders` becomes `{prefix}orders`: write `{prefix}/`"
        )
    };
    let mistake = mistake(prefix).map(str::to_owned);
    mistake.or_else(|| prefix.ends_with(char::is_alphanumeric).then(joined))
}

/// [`mistake`] for a prefix in an access rule or a policy, where no empty result shows that it matches nothing.
fn mistake_in_file(prefix: &str) -> Option<&'static str> {
    let slash = (prefix == "/").then_some("the prefix of all locks is \"\", not `/`");
    mistake(prefix).or(syntax_mistake(prefix)).or(slash)
}

/// Signs that were meant as YAML, and have become a part of a text.
pub(crate) fn syntax_mistake(text: &str) -> Option<&'static str> {
    if text.starts_with(['“', '”', '„', '‘', '’', '«']) {
        Some("typographic quotes are part of the text")
    } else if [", ", " - ", "/ ", "/,"].iter().any(|it| text.contains(it)) {
        Some("one list item looks like several")
    } else {
        None
    }
}

/// A text that names the prefix, its mistake, and what it matches.
pub fn warning(prefix: &str) -> Option<String> {
    Some(describe(prefix, mistake(prefix)?))
}

/// [`warning`] for a prefix in an access rule or a policy.
pub fn warning_in_file(prefix: &str) -> Option<String> {
    Some(describe(prefix, mistake_in_file(prefix)?))
}

fn describe(prefix: &str, mistake: &str) -> String {
    format!("{mistake}, so only names that start with exactly {prefix:?} match")
}

/// # Errors
/// If no lock name can follow this prefix.
pub fn parse_name_prefix(prefix: &str) -> Result<String, String> {
    match LockName::parse(&format!("{prefix}a")) {
        Ok(_) => Ok(prefix.to_owned()),
        Err(error) => Err(format!("a lock name with this prefix {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_prefix_leaves_room_for_a_name() {
        for prefix in ["", "shop/", &"p".repeat(511)] {
            assert_eq!(parse_name_prefix(prefix).as_deref(), Ok(prefix));
        }
        for prefix in ["shop\n", &"p".repeat(512)] {
            assert!(parse_name_prefix(prefix).is_err(), "{prefix}");
        }
    }

    #[test]
    fn stars_and_outer_spaces_are_mistakes() {
        for prefix in ["deploy/*", "*", "a/*/b", " a/", "a/ ", "a/\u{a0}"] {
            assert!(mistake(prefix).is_some(), "{prefix:?}");
        }
        for prefix in ["", "deploy/", "my jobs/", "{eu}"] {
            assert_eq!(mistake_in_file(prefix), None, "{prefix:?}");
        }
    }
}
