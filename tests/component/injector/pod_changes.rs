//! Tests of the changes besides the sidecar itself: variables, mounts and annotations. Also tests what happens when the API
//! server calls the webhook again for the same pod.

use serde_json::{Value, json};
use sidelock::injector::decision::InjectionOutcome;

use crate::support::{
    SAFE_TO_EVICT, annotated_pod, env_value, injected, injected_with, named, names, option, pod,
    review, settings, sidecar, submit,
};

#[test]
fn all_containers_get_the_address_of_the_sidecar() {
    let mut original = pod(Some("true"));
    original["spec"]["initContainers"] = json!([{"name": "migrate"}, {"name": "warm", "env": []}]);
    original["spec"]["containers"] = json!([
        {"name": "app", "env": [{"name": "A", "value": "$(SIDELOCK_URL)/v1"}]},
        {"name": "cron", "env": null},
    ]);
    let pod = injected(&original);
    for (list, name) in [
        ("initContainers", "migrate"),
        ("initContainers", "warm"),
        ("containers", "app"),
        ("containers", "cron"),
    ] {
        let container = named(&pod["spec"][list], name);
        assert_eq!(
            env_value(container, "SIDELOCK_URL"),
            Some("http://127.0.0.1:5625")
        );
    }
    // Kubernetes replaces $(SIDELOCK_URL) only in later variables.
    assert_eq!(pod["spec"]["containers"][0]["env"][1]["name"], "A");
    assert_eq!(env_value(sidecar(&pod), "SIDELOCK_URL"), None);
}

#[test]
fn existing_variables_of_a_container_stay_unchanged() {
    let mut original = annotated_pod("sidelock.dev/socket", "true");
    let url = json!({"name": "SIDELOCK_URL", "value": "http://elsewhere"});
    let secret = json!({"name": "SIDELOCK_SOCKET", "valueFrom": {"secretKeyRef": {}}});
    original["spec"]["containers"] = json!([{"name": "app", "env": [url, secret]}]);
    let pod = injected(&original);
    assert_eq!(pod["spec"]["containers"][0]["env"], json!([url, secret]));
}

#[test]
fn the_socket_is_mounted_in_all_containers() {
    let mut original = annotated_pod("sidelock.dev/socket", "true");
    original["spec"]["initContainers"] = json!([{"name": "migrate"}]);
    original["spec"]["containers"] = json!([
        {"name": "app", "volumeMounts": [{"name": "data", "mountPath": "/data"}]},
        {"name": "own", "volumeMounts": [{"name": "data", "mountPath": "/run/sidelock/"}]},
    ]);
    original["spec"]["volumes"] = json!([{"name": "data", "emptyDir": {}}]);
    let pod = injected(&original);
    let path = option(&pod, "--socket").expect("an option");
    // The containers may run as different users.
    assert_eq!(option(&pod, "--socket-mode"), Some("0666"));
    let containers = &pod["spec"]["containers"];
    for container in [
        named(&pod["spec"]["initContainers"], "migrate"),
        named(containers, "app"),
        sidecar(&pod),
    ] {
        let mount = named(&container["volumeMounts"], "sidelock-socket");
        let folder = mount["mountPath"].as_str().expect("a path");
        assert_eq!(path.rsplit_once('/').expect("a path").0, folder);
    }
    let app = named(containers, "app");
    assert_eq!(
        env_value(app, "SIDELOCK_URL"),
        Some(&*format!("unix:{path}"))
    );
    assert_eq!(env_value(app, "SIDELOCK_SOCKET"), Some(path));
    // The API server rejects two mounts with the same path.
    assert_eq!(names(&named(containers, "own")["volumeMounts"]), ["data"]);
    assert_eq!(
        named(&pod["spec"]["volumes"], "sidelock-socket")["emptyDir"],
        json!({"medium": "Memory", "sizeLimit": "1Mi"})
    );
}

#[test]
fn the_autoscaler_may_evict_the_pod() {
    let listed = |pod: &Value| pod["metadata"]["annotations"][SAFE_TO_EVICT].clone();
    assert_eq!(listed(&injected(&pod(Some("true")))), "sidelock-state");
    let own = injected(&annotated_pod(SAFE_TO_EVICT, "cache, tmp"));
    assert_eq!(listed(&own), "cache, tmp,sidelock-state");
    let mut both = annotated_pod(SAFE_TO_EVICT, "sidelock-state");
    both["metadata"]["annotations"]["sidelock.dev/socket"] = json!("true");
    assert_eq!(listed(&injected(&both)), "sidelock-state,sidelock-socket");
}

#[test]
fn a_second_call_changes_nothing() {
    for original in [
        pod(Some("true")),
        pod(None),
        annotated_pod("sidelock.dev/socket", "true"),
        annotated_pod("sidelock.dev/ttl", "soon"),
    ] {
        let first = submit(&review(&original, "shop"), &settings());
        assert_eq!(first.outcome, InjectionOutcome::Injected);
        let second = submit(&review(&first.pod, "shop"), &settings());
        assert_eq!(second.outcome, InjectionOutcome::Unchanged);
        assert_eq!(second.patch, [json!(null); 0]);
        assert_eq!(second.warnings, [""; 0]);
    }
}

/// The injector may be upgraded between two calls, or somebody may copy a pod together with its sidecar.
#[test]
fn an_existing_sidecar_stays_unchanged() {
    let first = injected(&pod(Some("true")));
    let mut newer = settings();
    newer.image = "registry.example/sidelock:9".to_owned();
    newer.ca_source = None;
    let second = submit(&review(&first, "shop"), &newer);
    assert_eq!(second.patch, [json!(null); 0]);
}

#[test]
fn containers_added_later_get_the_address_too() {
    let mut pod = injected(&annotated_pod("sidelock.dev/socket", "true"));
    let containers = pod["spec"]["containers"].as_array_mut().expect("a list");
    containers.push(json!({"name": "late"}));
    let updated = submit(&review(&pod, "shop"), &settings());
    assert_eq!(updated.outcome, InjectionOutcome::Updated);
    let late = named(&updated.pod["spec"]["containers"], "late");
    assert_eq!(
        env_value(late, "SIDELOCK_URL"),
        Some("unix:/run/sidelock/sidelock.sock")
    );
    named(&late["volumeMounts"], "sidelock-socket");
    let again = submit(&review(&updated.pod, "shop"), &settings());
    assert_eq!(again.outcome, InjectionOutcome::Unchanged);
}

/// The pod has no volume for the socket, so no container may mount it.
#[test]
fn a_socket_requested_after_the_injection_is_ignored() {
    let mut pod = injected(&pod(Some("true")));
    pod["metadata"]["annotations"]["sidelock.dev/socket"] = json!("true");
    let again = submit(&review(&pod, "shop"), &settings());
    assert_eq!(again.outcome, InjectionOutcome::Unchanged);
}

#[test]
fn missing_pull_secrets_follow_those_of_the_pod() {
    let mut settings = settings();
    settings.pull_secrets = vec!["mirror".to_owned(), "both".to_owned()];
    let mut pod = pod(None);
    pod["spec"]["imagePullSecrets"] = json!([{"name": "both"}, {}]);
    assert_eq!(
        injected_with(&pod, &settings)["spec"]["imagePullSecrets"],
        json!([{"name": "both"}, {}, {"name": "mirror"}])
    );
}
