//! The file of `sidelock policies apply`.

use std::collections::BTreeSet;
use std::path::Path;

use serde::Deserialize;

use crate::cli::exit::Failure;
use crate::config::text_file;
use crate::config::yaml::{Document, Node, Value};
use crate::views::policies::PolicyBody;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a mapping with the key `policies`")]
struct PolicyFile {
    policies: Vec<PolicyBody>,
}

/// Reads a file, or the standard input for `-`. Each policy is valid, and has a prefix of its own.
pub(super) fn read(path: &Path) -> Result<Vec<PolicyBody>, Failure> {
    let bytes = match path.as_os_str() == "-" {
        true => text_file::read_from(std::io::stdin()),
        false => text_file::read(path),
    };
    let policies = bytes
        .map_err(|error| error.to_string())
        .and_then(|bytes| parse(&bytes));
    policies.map_err(|problem| Failure::usage(format_args!("{}: {problem}", path.display())))
}

fn parse(bytes: &[u8]) -> Result<Vec<PolicyBody>, String> {
    let mut document = Document::parse(bytes, "the key `policies`")?;
    document.expand_short_form("ttl_ms", "default");
    if let Some(blank) = find_blank(document.root()) {
        return Err(document.error_at(
            blank,
            "a value is missing (for none, write null, or [] for a list)",
        ));
    }
    let PolicyFile { policies } = document.deserialize()?;
    let mut prefixes = BTreeSet::new();
    for (policy, node) in policies.iter().zip(document.items("policies")) {
        let wrong = |problem: &str| document.error_at(node, problem);
        let prefix = policy
            .prefix
            .as_ref()
            .ok_or_else(|| wrong("the policy has no `prefix`"))?;
        policy
            .to_policy(prefix)
            .map_err(|problem| wrong(&problem))?;
        if !prefixes.insert(prefix) {
            return Err(wrong("two policies have the same `prefix`"));
        }
    }
    Ok(policies)
}

/// A blank `consent` would switch consent off, and a blank `policies` would delete all policies.
fn find_blank(node: &Node) -> Option<&Node> {
    let entries = node.entries().iter();
    let rules = entries.filter(|(key, _)| !matches!(key.text(), Some("description" | "owner")));
    let mut values = rules.map(|(_, value)| value).chain(node.items());
    values.find_map(|node| match node.value {
        Value::Blank => Some(node),
        _ => find_blank(node),
    })
}
