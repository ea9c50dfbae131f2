//! `policies apply` warns of policies that are valid, but hardly do what their author means.

use sidelock_testkit::cluster::child::TimedCommand;

use crate::fake_sidecar::sidelock;

const CONSENT: &str = "consent: {validators: [ann], needed: 1, within_ms: 1h}";

/// These warnings come before the first request, so no node has to run.
fn warnings(policies: &str) -> Vec<String> {
    let dir = tempfile::tempdir().expect("a folder");
    let file = dir.path().join("policies.yaml");
    std::fs::write(&file, format!("policies: [{policies}]")).expect("it is writable");
    let url = format!("unix:{}/none.sock", dir.path().display());
    let mut command = sidelock();
    command.args(["policies", "apply", "--dry-run", "--core-url", &url]);
    let output = command.arg(&file).output_in_time().expect("runs");
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(
        !text.contains("policies.yaml"),
        "the file is refused: {text}"
    );
    let lines = text
        .lines()
        .filter_map(|it| it.strip_prefix("sidelock: warning: "));
    lines.map(str::to_owned).collect()
}

#[track_caller]
fn assert_one_warning(policies: &str, words: &str) {
    let found = warnings(policies);
    assert!(
        matches!(&found[..], [only] if only.contains(words)),
        "{policies}: {found:?}"
    );
}

#[test]
fn a_narrower_policy_drops_no_guard_silently() {
    for (guard, field) in [
        (CONSENT, "`consent`"),
        ("ttl_ms: {max: 1m}", "`ttl_ms.max`"),
        (
            "max_hold_ms: 1h, max_wait_ms: 1m",
            "`max_hold_ms`, `max_wait_ms`",
        ),
        (
            "max_waiters: 1, max_claims: 1",
            "`max_waiters`, `max_claims`",
        ),
        ("lock_delay_ms: 1s, limit: 2", "`lock_delay_ms`, `limit`"),
        ("delegate: false", "`delegate`"),
        ("after: [db/], order: enforce", "`after`, `order`"),
    ] {
        let wider = format!("{{prefix: é/, {guard}}}");
        let words = format!("policy \"é/web\" switches off {field} of policy \"é/\"");
        assert_one_warning(&format!("{{prefix: é/web, owner: web}}, {wider}"), &words);
        assert_eq!(
            warnings(&format!(
                "{wider}, {{prefix: é/web, {guard}}}, {{prefix: other/}}"
            )),
            [""; 0]
        );
    }
    let decided = "{prefix: '', delegate: false, limit: 1}, {prefix: a/, delegate: true, limit: 9}, {prefix: a/b, limit: 9}";
    assert_eq!(warnings(decided), [""; 0]);
}

#[test]
fn consent_that_no_claim_can_get_is_reported() {
    let policy = |validators: &str, needed: u32| {
        format!(
            "{{prefix: a/, consent: {{validators: [{validators}], needed: {needed}, within_ms: 1h}}}}"
        )
    };
    for (validators, needed, words) in [
        ("ann, bob", 3, "has only 2"),
        ("ann, ann", 2, "has only 1"),
        ("'system:serviceaccount:*:approver'", 1, "only at the end"),
        ("'ann, bob'", 1, "like several"),
    ] {
        assert_one_warning(&policy(validators, needed), words);
    }
    assert_eq!(warnings(&policy("'ops-*'", 3)), [""; 0]);
}

#[test]
fn prefixes_that_match_no_lock_are_reported() {
    assert_one_warning("{prefix: /}", "the prefix of all locks");
    assert_one_warning("{prefix: “shop/”}", "typographic");
    assert_one_warning("{prefix: a/, after: [b/ c/]}", "like several");
}
