//! Files of access rules and policies with random edits.

use serde::Deserialize;
use sidelock::config::text_file;
use sidelock::config::yaml::Document;
use sidelock::core::auth::rules::AccessRules;
use sidelock::views::policies::PolicyBody;

use crate::dice::Dice;
use crate::fuzz;

const RULES: &str = "\
x-base: &base {may: [read, claim]}
rules:
  - <<: *base
    identities: ['system:serviceaccount:*'] # all pods
    own_namespace: true
    prefixes: [\"shared/\"]
";
const POLICIES: &str = "\
policies:
  - prefix: a/
    description: |
      Some [text
    ttl_ms: {default: 2000, max: 5000}
    lock_delay_ms: 1000
  - {prefix: b/, ttl_ms: 3000}
";
const WORDS: &[&str] = &[
    "\n", "\r\n", "\r", "\t", "  ", "- ", ": ", "? ", ", ", "[", "]", "{", "}", "'", "\"", "\\",
    " #", "|", ">", "&a ", "*a", "<<: ", "!!int ", "!a ", "---\n", "...\n", "null", "~", "-1",
    "1e9", "0x1", "5s", "99999999", "\u{feff}", "\u{2028}", "\u{85}", "é",
];

#[derive(Deserialize)]
struct PolicyFile {
    policies: Vec<PolicyBody>,
}

#[test]
fn any_yaml_is_read_or_refused_with_a_message() {
    assert_eq!(read_rules(RULES.as_bytes()), Ok(()));
    assert_eq!(read_policies(POLICIES.as_bytes()), Ok(()));
    fuzz!(20_000, |mut dice: Dice| {
        let sample = dice.pick(&[RULES, POLICIES, "a: b"]);
        let read = if sample == RULES {
            read_rules
        } else {
            read_policies
        };
        if let Ok(bytes) = text_file::read_from(&*dice.edited(sample, WORDS)) {
            assert_ne!(read(&bytes), Err(String::new()));
        }
    });
}

fn read_rules(bytes: &[u8]) -> Result<(), String> {
    AccessRules::parse(bytes).map(drop)
}

fn read_policies(bytes: &[u8]) -> Result<(), String> {
    let mut document = Document::parse(bytes, "the key `policies`")?;
    document.expand_short_form("ttl_ms", "default");
    let PolicyFile { policies } = document.deserialize()?;
    for (policy, node) in policies.iter().zip(document.items("policies")) {
        let prefix = policy.prefix.as_ref().ok_or("no prefix")?;
        policy
            .to_policy(prefix)
            .map_err(|problem| document.error_at(node, &problem))?;
    }
    Ok(())
}
