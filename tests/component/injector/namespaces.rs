//! A pod has the locks of its own namespace, and those under the shared prefixes.

use serde_json::{Value, json};
use sidelock::injector::decision::InjectionOutcome;

use crate::support::{
    env_value, injected, injected_with, option, pod, review, settings, sidecar, submit,
};

#[test]
fn a_copied_pod_equals_one_that_was_created_in_its_namespace() {
    let mut settings = settings();
    let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318");
    settings.telemetry.variables = [(endpoint.0.to_owned(), endpoint.1.to_owned())].into();
    let create = |pod: &Value, namespace| submit(&review(pod, namespace), &settings);
    let template = pod(Some("true"));
    let original = create(&template, "prod").pod;
    assert!(env_value(sidecar(&original), "OTEL_RESOURCE_ATTRIBUTES").is_some());

    let copy = create(&original, "staging");
    assert_eq!(copy.outcome, InjectionOutcome::Updated);
    assert_eq!(option(&copy.pod, "--name-prefix"), Some("staging/"));
    assert_eq!(copy.pod, create(&template, "staging").pod);
    assert_eq!(
        copy.warnings,
        [
            "sidelock: the pod's sidecar was made for the namespace \"prod\"; it now uses the locks of staging"
        ]
    );
    assert_eq!(
        create(&copy.pod, "staging").outcome,
        InjectionOutcome::Unchanged
    );
}

/// The pod of `shop` after somebody has replaced a text in it.
fn edited(from: &str, to: &str) -> Value {
    let text = injected(&pod(Some("true"))).to_string();
    let (from, to) = (json!(from).to_string(), json!(to).to_string());
    assert!(text.contains(&from));
    serde_json::from_str(&text.replace(&from, &to)).expect("JSON")
}

#[test]
fn a_changed_prefix_stays_only_in_its_namespace() {
    let pod = edited("shop/", "legacy/");
    for (namespace, prefix) in [("shop", "legacy/"), ("staging", "staging/")] {
        let created = submit(&review(&pod, namespace), &settings()).pod;
        assert_eq!(option(&created, "--name-prefix"), Some(prefix));
    }
}

#[test]
fn a_copy_with_a_changed_identity_gets_its_prefix() {
    let pod = edited("shop/$(POD_NAME)", "billing");
    let copy = submit(&review(&pod, "staging"), &settings()).pod;
    assert_eq!(option(&copy, "--name-prefix"), Some("staging/"));
    assert_eq!(
        env_value(sidecar(&copy), "SIDELOCK_IDENTITY"),
        Some("billing")
    );
}

#[test]
fn sidecars_get_the_shared_prefixes_if_there_are_any() {
    for (prefixes, expected) in [
        (&[][..], None),
        (&["shared/", "db/"], Some("shared/,db/")),
        (&["$(POD_NAME)/"], Some("$$(POD_NAME)/")),
    ] {
        let mut settings = settings();
        settings.shared_prefixes = prefixes.iter().map(ToString::to_string).collect();
        let pod = injected_with(&pod(Some("true")), &settings);
        assert_eq!(
            env_value(sidecar(&pod), "SIDELOCK_SHARED_PREFIXES"),
            expected
        );
    }
}
