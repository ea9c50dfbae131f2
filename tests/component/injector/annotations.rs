//! Tests of the annotations for authors of pods. An invalid one causes a warning, and the default applies.

use serde_json::json;
use sidelock::injector::decision::InjectionOutcome;

use crate::support::{
    annotated_pod, env_value, injected, option, pod, review, settings, sidecar, submit,
};

#[test]
fn annotations_set_ttl_log_level_and_socket() {
    let pod_with_ttl = injected(&annotated_pod("sidelock.dev/ttl", "30s"));
    assert_eq!(option(&pod_with_ttl, "--session-ttl"), Some("30s"));
    let pod_with_log = injected(&annotated_pod("sidelock.dev/log-level", "debug"));
    assert_eq!(
        env_value(sidecar(&pod_with_log), "SIDELOCK_LOG"),
        Some("debug")
    );
    let pod_with_socket = injected(&annotated_pod(
        "sidelock.dev/socket",
        "/srv/sidelock/api.sock",
    ));
    assert_eq!(
        option(&pod_with_socket, "--socket"),
        Some("/srv/sidelock/api.sock")
    );
    for (value, address) in [("true", "127.0.0.1:6379"), ("7000", "127.0.0.1:7000")] {
        let pod_with_redis = injected(&annotated_pod("sidelock.dev/redis", value));
        assert_eq!(option(&pod_with_redis, "--redis"), Some(address));
    }
    let plain = injected(&pod(Some("true")));
    assert_eq!(option(&plain, "--redis"), None);
    assert_eq!(option(&plain, "--session-ttl"), None);
    assert_eq!(option(&plain, "--socket"), None);
    assert_eq!(env_value(sidecar(&plain), "SIDELOCK_LOG"), None);
    let without_socket = injected(&annotated_pod("sidelock.dev/socket", "false"));
    assert_eq!(option(&without_socket, "--socket"), None);
}

#[test]
fn a_redis_port_that_the_sidecar_cannot_have_causes_a_warning() {
    let with_port = |port| json!([{"name": "cache", "ports": [{"containerPort": port}]}]);
    for (value, field, content, words) in [
        (
            "true",
            "containers",
            with_port(6379),
            "the pod uses port 6379",
        ),
        (
            "7000",
            "initContainers",
            with_port(7000),
            "the pod uses port 7000",
        ),
        (
            "5625",
            "containers",
            with_port(80),
            "the sidecar needs port 5625",
        ),
        (
            "5628",
            "containers",
            with_port(80),
            "the sidecar needs port 5628",
        ),
        ("true", "hostNetwork", json!(true), "with hostNetwork"),
    ] {
        let mut original = annotated_pod("sidelock.dev/redis", value);
        original["metadata"]["annotations"]["sidelock.dev/socket"] = json!("true");
        original["spec"]["dnsPolicy"] = json!("ClusterFirstWithHostNet");
        original["spec"][field] = content;
        let reviewed = submit(&review(&original, "shop"), &settings());
        assert_eq!(reviewed.outcome, InjectionOutcome::Injected, "{words}");
        assert_eq!(option(&reviewed.pod, "--redis"), None, "{words}");
        let [warning] = &reviewed.warnings[..] else {
            panic!("{words}: {:?}", reviewed.warnings);
        };
        assert!(
            warning.contains("sidelock.dev/redis ignored") && warning.contains(words),
            "{warning}"
        );
    }
}

#[test]
fn annotations_set_resources() {
    let plain = injected(&pod(Some("true")));
    assert_eq!(
        sidecar(&plain)["resources"],
        json!({"requests": {"cpu": "10m", "memory": "32Mi"}, "limits": {"memory": "128Mi"}})
    );
    let mut original = pod(Some("true"));
    original["metadata"]["annotations"] = json!({
        "sidelock.dev/cpu-request": "50m",
        "sidelock.dev/cpu-limit": "0.5",
        "sidelock.dev/memory-request": "64Mi",
        "sidelock.dev/memory-limit": "1Gi",
    });
    assert_eq!(
        sidecar(&injected(&original))["resources"],
        json!({"requests": {"cpu": "50m", "memory": "64Mi"},
               "limits": {"cpu": "0.5", "memory": "1Gi"}})
    );
}

#[test]
fn an_invalid_annotation_causes_a_warning_and_is_ignored() {
    for (name, value) in [
        ("redis", "80"),
        ("ttl", "soon"),
        ("ttl", "10ms"),
        ("ttl", "1h"),
        ("ttl", ""),
        ("socket", "yes"),
        ("socket", "sidelock.sock"),
        ("socket", "/etc/passwd"),
        ("socket", "/run/sidelock/../../etc/x"),
        ("log-level", "loud"),
        ("log-level", "info $(cat /etc/passwd)"),
        ("cpu-request", "-1"),
        ("cpu-limit", "many"),
        ("cpu-limit", "0"),
        ("memory-request", "400m"),
        ("memory-limit", "64"),
        ("memory-limit", "64MB"),
        ("memory-limit", "1000Ti"),
        ("name-prefix", "other/"),
        ("tl", "10s"),
    ] {
        let name = format!("sidelock.dev/{name}");
        let original = annotated_pod(&name, value);
        let reviewed = submit(&review(&original, "shop"), &settings());
        assert_eq!(
            reviewed.outcome,
            InjectionOutcome::Injected,
            "{name}: {value}"
        );
        let [warning] = &reviewed.warnings[..] else {
            panic!("{name}: {value}: {:?}", reviewed.warnings);
        };
        assert!(
            warning.contains(&name) && warning.contains("ignored"),
            "{warning}"
        );
        let mut expected = injected(&pod(Some("true")));
        expected["metadata"]["annotations"][&name] = json!(value);
        assert_eq!(reviewed.pod, expected, "{name}: {value}");
    }
}

#[test]
fn each_invalid_annotation_causes_a_warning() {
    let mut original = pod(Some("maybe"));
    original["metadata"]["annotations"] = json!({
        "sidelock.dev/ttl": "x",
        "sidelock.dev/inject": "true",
        "sidelock.dev/memory-request": "1Gi",
        "sidelock.dev/memory-limit": "512Mi",
    });
    let reviewed = submit(&review(&original, "shop"), &settings());
    assert_eq!(reviewed.outcome, InjectionOutcome::Injected);
    let warnings = reviewed.warnings.join("\n");
    for words in [
        "label sidelock.dev/inject ignored: \"maybe\"",
        "annotation sidelock.dev/inject ignored: use a label",
        "sidelock.dev/ttl",
        "the request is above the limit",
    ] {
        assert!(warnings.contains(words), "{words}: {warnings}");
    }
    assert_eq!(reviewed.warnings.len(), 4, "{warnings}");
}

#[test]
fn the_length_of_warnings_is_limited() {
    let mut original = pod(Some("true"));
    let mut annotations = serde_json::Map::new();
    for n in 0..200 {
        annotations.insert(format!("sidelock.dev/{n}\n"), json!("\u{7}".repeat(10_000)));
    }
    annotations.insert("sidelock.dev/ttl".to_owned(), json!("ü".repeat(10_000)));
    original["metadata"]["annotations"] = json!(annotations);
    let reviewed = submit(&review(&original, "shop"), &settings());
    assert_eq!(reviewed.outcome, InjectionOutcome::Injected);
    let sum: usize = reviewed.warnings.iter().map(String::len).sum();
    assert!(sum <= 4096, "{sum} bytes");
    for warning in &reviewed.warnings {
        assert!(!warning.contains(char::is_control), "{warning:?}");
    }
}
