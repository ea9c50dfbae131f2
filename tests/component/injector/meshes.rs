//! Tests of pods that are also in a service mesh, for both orders of the two webhooks.

use serde_json::{Value, json};
use sidelock::injector::decision::InjectionOutcome;
use sidelock::injector::settings::DefaultPortExclusions;

use crate::support::{
    annotated_pod, env_value, injected, injected_with, names, pod, review, settings, submit,
};

const ISTIO_OUT: &str = "traffic.sidecar.istio.io/excludeOutboundPorts";
const ISTIO_IN: &str = "traffic.sidecar.istio.io/excludeInboundPorts";
const LINKERD_OUT: &str = "config.linkerd.io/skip-outbound-ports";
const LINKERD_IN: &str = "config.linkerd.io/skip-inbound-ports";
const KUMA_OUT: &str = "traffic.kuma.io/exclude-outbound-ports";
const KUMA_IN: &str = "traffic.kuma.io/exclude-inbound-ports";

fn pod_with_init_containers(names: &[&str]) -> Value {
    let mut pod = pod(Some("true"));
    pod["spec"]["initContainers"] = names.iter().map(|name| json!({"name": name})).collect();
    pod
}

#[test]
fn the_sidecar_starts_after_the_mesh_and_before_all_others() {
    for (names_before, expected) in [
        (vec![], vec!["sidelock"]),
        (
            vec!["istio-init", "istio-proxy", "migrate"],
            vec!["istio-init", "istio-proxy", "sidelock", "migrate"],
        ),
        (
            vec!["istio-validation", "istio-proxy", "migrate"],
            vec!["istio-validation", "istio-proxy", "sidelock", "migrate"],
        ),
        (
            vec!["linkerd-init", "linkerd-proxy", "migrate"],
            vec!["linkerd-init", "linkerd-proxy", "sidelock", "migrate"],
        ),
        (
            vec!["linkerd-network-validator", "linkerd-proxy"],
            vec!["linkerd-network-validator", "linkerd-proxy", "sidelock"],
        ),
        (
            vec!["kuma-init", "kuma-sidecar", "migrate"],
            vec!["kuma-init", "kuma-sidecar", "sidelock", "migrate"],
        ),
        // Istio and Linkerd without native sidecars redirect the traffic after the pod's own init containers.
        (
            vec!["migrate", "istio-init"],
            vec!["sidelock", "migrate", "istio-init"],
        ),
        (
            vec!["istio-validation", "migrate", "linkerd-init"],
            vec!["istio-validation", "sidelock", "migrate", "linkerd-init"],
        ),
    ] {
        let pod = injected(&pod_with_init_containers(&names_before));
        assert_eq!(names(&pod["spec"]["initContainers"]), expected);
    }
}

#[test]
fn containers_that_start_before_the_sidecar_do_not_get_its_address() {
    let pod = injected(&pod_with_init_containers(&[
        "istio-init",
        "istio-proxy",
        "migrate",
    ]));
    let init_containers = &pod["spec"]["initContainers"];
    assert!(init_containers[0].get("env").is_none());
    assert!(init_containers[1].get("env").is_none());
    assert!(env_value(&init_containers[3], "SIDELOCK_URL").is_some());
}

#[test]
fn the_ports_are_excluded_from_istio_linkerd_and_kuma() {
    let pod = injected(&pod(Some("true")));
    let annotations = &pod["metadata"]["annotations"];
    assert_eq!(annotations[ISTIO_OUT], "5626");
    assert_eq!(annotations[ISTIO_IN], "5628");
    assert_eq!(annotations[LINKERD_OUT], "5626");
    assert_eq!(annotations[LINKERD_IN], "5628");
    assert_eq!(annotations[KUMA_OUT], "5626");
    assert_eq!(annotations[KUMA_IN], "5628");
}

#[test]
fn ports_are_appended_to_existing_lists() {
    for (name, own, longer) in [
        (ISTIO_OUT, "3306", "3306,5626"),
        (ISTIO_OUT, "3306, 6379", "3306, 6379,5626"),
        (ISTIO_OUT, "5626,3306", "5626,3306"),
        (ISTIO_OUT, "", "5626"),
        (ISTIO_IN, "15020,", "15020,5628"),
        (LINKERD_OUT, "4567,5600-5700", "4567,5600-5700"),
        (LINKERD_IN, "1-5627", "1-5627,5628"),
        (KUMA_OUT, "3306", "3306,5626"),
        (KUMA_IN, "8081", "8081,5628"),
    ] {
        let pod = injected(&annotated_pod(name, own));
        assert_eq!(pod["metadata"]["annotations"][name], longer, "{own}");
    }
}

/// An annotation replaces the default list of the mesh, so it must repeat that list.
#[test]
fn the_default_list_of_a_mesh_is_kept() {
    let mut settings = settings();
    settings.default_exclusions = DefaultPortExclusions {
        outbound: "4567,4568".to_owned(),
        inbound: "4567".to_owned(),
    };
    let without_list = injected_with(&pod(Some("true")), &settings);
    let annotations = &without_list["metadata"]["annotations"];
    assert_eq!(annotations[LINKERD_OUT], "4567,4568,5626");
    assert_eq!(annotations[ISTIO_IN], "4567,5628");
    let with_list = injected_with(&annotated_pod(LINKERD_OUT, "25"), &settings);
    assert_eq!(with_list["metadata"]["annotations"][LINKERD_OUT], "25,5626");
}

#[test]
fn every_port_of_the_cluster_is_excluded() {
    let mut settings = settings();
    settings.core_addresses = vec![
        "a:5626".to_owned(),
        "b:7000".to_owned(),
        "[::1]:5626".to_owned(),
    ];
    let pod = injected_with(&pod(Some("true")), &settings);
    assert_eq!(pod["metadata"]["annotations"][ISTIO_OUT], "5626,7000");
}

/// The mesh's webhook ran after the injector, and the API server calls the injector again.
#[test]
fn the_sidecar_moves_behind_mesh_containers_added_later() {
    for (names_before, expected) in [
        (
            vec!["sidelock", "linkerd-init", "linkerd-proxy", "migrate"],
            vec!["linkerd-init", "linkerd-proxy", "sidelock", "migrate"],
        ),
        (
            vec!["istio-init", "sidelock", "istio-proxy"],
            vec!["istio-init", "istio-proxy", "sidelock"],
        ),
        (
            vec!["istio-init", "istio-proxy", "sidelock", "migrate"],
            vec!["istio-init", "istio-proxy", "sidelock", "migrate"],
        ),
        (
            vec!["sidelock", "migrate", "istio-init"],
            vec!["sidelock", "migrate", "istio-init"],
        ),
        (
            vec!["migrate", "sidelock", "warm"],
            vec!["sidelock", "migrate", "warm"],
        ),
    ] {
        let mut pod = injected(&pod(Some("true")));
        let sidecar = pod["spec"]["initContainers"][0].clone();
        let container = |name: &&str| match *name {
            "sidelock" => sidecar.clone(),
            name => json!({"name": name}),
        };
        pod["spec"]["initContainers"] = names_before.iter().map(container).collect();
        let updated = submit(&review(&pod, "shop"), &settings());
        let init_containers = &updated.pod["spec"]["initContainers"];
        assert_eq!(names(init_containers), expected);
        for (container, name) in init_containers
            .as_array()
            .expect("a list")
            .iter()
            .zip(&expected)
        {
            let starts_later = ["migrate", "warm"].contains(name)
                || (*name == "istio-init" && expected[0] == "sidelock");
            assert_eq!(
                env_value(container, "SIDELOCK_URL").is_some(),
                starts_later,
                "{name}"
            );
        }
        let second = submit(&review(&updated.pod, "shop"), &settings());
        assert_eq!(
            second.outcome,
            InjectionOutcome::Unchanged,
            "{:?}",
            second.patch
        );
    }
}

#[test]
fn the_lists_of_linkerd_can_be_left_to_the_namespace() {
    let mut settings = settings();
    settings.annotates_for_linkerd = false;
    let mut pod = pod(None);
    pod["metadata"]["annotations"] = json!({"config.linkerd.io/skip-inbound-ports": "25"});
    let pod = injected_with(&pod, &settings);
    let annotations = &pod["metadata"]["annotations"];
    assert_eq!(
        annotations.get("config.linkerd.io/skip-outbound-ports"),
        None
    );
    assert_eq!(
        annotations["config.linkerd.io/skip-inbound-ports"],
        "25,5628"
    );
    assert_eq!(
        annotations["traffic.sidecar.istio.io/excludeOutboundPorts"],
        "5626"
    );
}
