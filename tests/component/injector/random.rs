//! Property tests: the rules in `check_properties` hold for valid pods, invalid pods and random bytes.

use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use serde_json::{Map, Value, json};
use sidelock::injector::admission::AdmissionRequest;
use sidelock::injector::decision::InjectionOutcome;
use sidelock::injector::settings::{CaSource, DefaultPortExclusions, Settings};

use crate::support::{PEM, Reviewed, SAFE_TO_EVICT, review, settings, submit, version};

/// Cases per property. `PROPTEST_CASES` overrides it.
const CASES: u32 = 2_000;

/// The annotations with lists to which the injector appends.
const LISTS: [&str; 7] = [
    SAFE_TO_EVICT,
    "traffic.sidecar.istio.io/excludeOutboundPorts",
    "traffic.sidecar.istio.io/excludeInboundPorts",
    "config.linkerd.io/skip-outbound-ports",
    "config.linkerd.io/skip-inbound-ports",
    "traffic.kuma.io/exclude-outbound-ports",
    "traffic.kuma.io/exclude-inbound-ports",
];

/// Each run has the same cases, unless `PROPTEST_RNG_SEED` chooses others.
fn config() -> ProptestConfig {
    let mut config = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = CASES;
    }
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    // A failure prints the whole case, so no files are needed.
    config.failure_persistence = None;
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn properties_hold_for_valid_pods(pod in pod(), settings in any_settings(), namespace in namespace()) {
        check_properties(&review(&pod, &namespace), &settings);
    }

    /// An API server sends no such pods, but another client may.
    #[test]
    fn properties_hold_for_mangled_pods(
        pod in pod(),
        mangled in vec((any::<prop::sample::Index>(), any_json()), 1..4),
        settings in any_settings(),
    ) {
        let mut pod = pod;
        for (index, value) in mangled {
            let mut pointers = Vec::new();
            collect_pointers(&pod, String::new(), &mut pointers);
            let pointer = index.get(&pointers);
            *pod.pointer_mut(pointer).expect("a value") = value;
        }
        check_properties(&review(&pod, "shop"), &settings);
    }

    #[test]
    fn properties_hold_for_any_json_instead_of_a_pod(thing in any_json()) {
        check_properties(&review(&thing, "shop"), &settings());
    }

    #[test]
    fn a_mangled_review_is_rejected_or_gets_a_response(
        pod in pod(),
        index in any::<prop::sample::Index>(),
        value in any_json(),
    ) {
        let mut review = review(&pod, "shop");
        let mut pointers = Vec::new();
        collect_pointers(&review, String::new(), &mut pointers);
        let pointer = index.get(&pointers);
        *review.pointer_mut(pointer).expect("a value") = value;
        if AdmissionRequest::parse(review.to_string().as_bytes()).is_ok() {
            check_properties(&review, &settings());
        }
    }

    #[test]
    fn random_bytes_are_rejected(bytes in vec(any::<u8>(), 0..200)) {
        prop_assert!(AdmissionRequest::parse(&bytes).is_err());
    }
}

/// The injector removes nothing from the pod, and a second call changes nothing. `submit` checks that the response belongs to
/// the review, admits the pod, and has a valid patch.
fn check_properties(review: &Value, settings: &Settings) {
    let original = &review["request"]["object"];
    let first = submit(review, settings);
    assert!(
        extends(&first.pod, original, ""),
        "{:#}\n{:#}",
        original,
        first.pod
    );
    for operation in &first.patch {
        assert_ne!(operation["op"], "remove");
    }
    let sum: usize = first.warnings.iter().map(String::len).sum();
    assert!(sum <= 4_096, "{sum} bytes of warnings");
    if first.outcome != InjectionOutcome::Injected && first.outcome != InjectionOutcome::Updated {
        assert_eq!(first.pod, *original);
        return;
    }
    let mut again = review.clone();
    again["request"]["object"] = first.pod.clone();
    let second = submit(&again, settings);
    assert_eq!(second.patch, [Value::Null; 0], "{:#}", first.pod);
    if first.outcome == InjectionOutcome::Injected {
        check_no_duplicates(&first);
    }
}

/// The API server rejects duplicate names.
fn check_no_duplicates(reviewed: &Reviewed) {
    let spec = &reviewed.pod["spec"];
    let sidecars = |list: &str| {
        let list = spec[list].as_array().into_iter().flatten();
        list.filter(|it| it["name"] == "sidelock").count()
    };
    assert_eq!(sidecars("initContainers") + sidecars("containers"), 1);
    for name in ["sidelock-state", "sidelock-socket", "sidelock-identity"] {
        let volumes = spec["volumes"].as_array().into_iter().flatten();
        assert!(volumes.filter(|it| it["name"] == name).count() <= 1);
    }
}

/// Whether `new` contains everything of `old` in the same place: members of objects, elements of lists in their order, and
/// texts. Only the texts in `LISTS` may be longer. `name` is the key of the two values.
fn extends(new: &Value, old: &Value, name: &str) -> bool {
    match (new, old) {
        (_, Value::Null) => true,
        (Value::Object(new), Value::Object(old)) => old.iter().all(|(key, old)| {
            let new = new.get(key);
            new.is_some_and(|new| extends(new, old, key))
        }),
        (Value::Array(new), Value::Array(old)) => {
            // The sidecar may move behind the containers of a mesh.
            let is_sidecar = |it: &&Value| it["name"] == "sidelock";
            let mut others = new.iter().filter(|it| !is_sidecar(it));
            let mut old_others = old.iter().filter(|it| !is_sidecar(it));
            let in_order = old_others
                .all(|old| others.any(|new| extends(new, old, name) && same_name(new, old)));
            let kept = |old: &Value| new.iter().any(|new| extends(new, old, name));
            in_order && old.iter().filter(is_sidecar).all(kept)
        }
        (Value::String(new), Value::String(old)) if LISTS.contains(&name) => {
            new.starts_with(old.trim_end_matches(','))
        }
        // Only the injector sets these annotations.
        (Value::String(_), Value::String(_))
            if ["sidelock.dev/injected", "sidelock.dev/ca"].contains(&name) =>
        {
            true
        }
        (new, old) => new == old,
    }
}

fn same_name(new: &Value, old: &Value) -> bool {
    new.get("name") == old.get("name")
}

fn any_settings() -> impl Strategy<Value = Settings> {
    let ca_source = select(vec![
        None,
        Some(CaSource::Inline(PEM.to_owned())),
        Some(CaSource::ConfigMap("trust".to_owned())),
    ]);
    let kubernetes = select(vec![
        None,
        Some("1.28"),
        Some("1.29"),
        Some("1.34"),
        Some("1.34"),
    ]);
    (ca_source, kubernetes, ports()).prop_map(|(ca_source, kubernetes, excluded)| Settings {
        ca_source,
        kubernetes_version: kubernetes.map(version),
        default_exclusions: DefaultPortExclusions {
            outbound: excluded.clone(),
            inbound: excluded,
        },
        ..settings()
    })
}

fn namespace() -> impl Strategy<Value = String> {
    select(vec!["shop", "shop", "shop", "", "kube-system", "sidelock"]).prop_map(str::to_owned)
}

fn ports() -> impl Strategy<Value = String> {
    let port = select(vec![
        "80",
        "5626",
        " 5628 ",
        "5000-6000",
        "*",
        "",
        "x",
        "70000",
    ]);
    vec(port, 0..4).prop_map(|ports| ports.join(","))
}

/// A valid pod, which may already contain parts of a sidecar or a mesh.
fn pod() -> impl Strategy<Value = Value> {
    let metadata = (option::of(labels()), option::of(annotations()));
    let lists = (
        option::of(vec(container(), 0..5)),
        vec(container(), 1..4),
        option::of(vec(
            name().prop_map(|name| json!({"name": name, "emptyDir": {}})),
            0..4,
        )),
    );
    let rest = (
        option::of(any::<bool>()),
        option::of(select(vec!["ClusterFirst", "ClusterFirstWithHostNet"])),
        option::of(select(vec!["linux", "windows"])),
        option::of(select(vec![0, 1000])),
        any::<bool>(),
    );
    (metadata, lists, rest).prop_map(|(metadata, lists, rest)| {
        let (labels, annotations) = metadata;
        let (init_containers, containers, volumes) = lists;
        let (host_network, dns_policy, os, user, bounded) = rest;
        let mut pod = json!({"metadata": {"name": "x"}, "spec": {"containers": containers}});
        let mut set = |at: &str, name: &str, value: Option<Value>| {
            if let Some(value) = value {
                pod[at][name] = value;
            }
        };
        set("metadata", "labels", labels);
        set("metadata", "annotations", annotations);
        set("spec", "initContainers", init_containers.map(Value::from));
        set("spec", "volumes", volumes.map(Value::from));
        set("spec", "hostNetwork", host_network.map(Value::from));
        set("spec", "dnsPolicy", dns_policy.map(Value::from));
        set("spec", "os", os.map(|os| json!({"name": os})));
        set(
            "spec",
            "securityContext",
            user.map(|user| json!({"runAsUser": user})),
        );
        let resources = json!({"requests": {"cpu": "1"}});
        set("spec", "resources", bounded.then_some(resources));
        pod
    })
}

fn labels() -> impl Strategy<Value = Value> {
    let value = select(vec!["true", "true", "true", "false", "yes", ""]);
    option::of(value).prop_map(|value| match value {
        Some(value) => json!({"app": "x", "sidelock.dev/inject": value}),
        None => json!({"app": "x"}),
    })
}

fn annotations() -> impl Strategy<Value = Value> {
    let names = [
        "ttl",
        "socket",
        "log-level",
        "cpu-request",
        "cpu-limit",
        "memory-request",
        "memory-limit",
        "inject",
        "injected",
        "ca",
        "other",
    ];
    let name = select(names.map(|name| format!("sidelock.dev/{name}")).to_vec());
    let good = select(vec![
        "10s",
        "5m",
        "true",
        "false",
        "/run/sidelock/s.sock",
        "/tmp/s",
        "info",
        "a=debug",
        "10m",
        "2",
        "64Mi",
        "1Gi",
        "400m",
        "-1",
    ]);
    let value = prop_oneof![3 => good.prop_map(str::to_owned), 1 => ".{0,80}"];
    let lists = btree_map(
        select(LISTS.to_vec()).prop_map(str::to_owned),
        ports(),
        0..4,
    );
    let others = btree_map("[a-z./~]{1,20}", ".{0,20}", 0..3);
    (btree_map(name, value, 0..6), lists, others).prop_map(|(sidelock, lists, others)| {
        let all = others.into_iter().chain(lists).chain(sidelock);
        Value::Object(all.map(|(name, value)| (name, json!(value))).collect())
    })
}

fn name() -> impl Strategy<Value = String> {
    let known = select(vec![
        "app",
        "migrate",
        "sidelock",
        "istio-init",
        "istio-proxy",
        "istio-validation",
        "linkerd-init",
        "linkerd-proxy",
        "sidelock-state",
        "sidelock-socket",
    ]);
    prop_oneof![4 => "[a-z]{1,8}", 3 => known.prop_map(str::to_owned)]
}

fn container() -> impl Strategy<Value = Value> {
    let variable = select(vec!["A", "SIDELOCK_URL", "SIDELOCK_SOCKET", "PATH"]);
    let variable = variable.prop_map(|name| json!({"name": name, "value": "x"}));
    let mount = select(vec!["/data", "/run/sidelock", "/run/sidelock/", "/run"]);
    let mount = mount.prop_map(|path| json!({"name": "data", "mountPath": path}));
    let port = select(vec![80, 8080, 9090, 9091, 9092, 5625, 5628]);
    let port = port.prop_map(|port| json!({"containerPort": port}));
    let lists = (
        option::of(vec(variable, 0..3)),
        option::of(vec(mount, 0..3)),
        option::weighted(0.2, vec(port, 0..3)),
    );
    (name(), lists).prop_map(|(name, (env, mounts, ports))| {
        let mut container = json!({"name": name, "image": "x"});
        let lists = [("env", env), ("volumeMounts", mounts), ("ports", ports)];
        for (name, list) in lists {
            if let Some(list) = list {
                container[name] = Value::from(list);
            }
        }
        container
    })
}

/// Any JSON value.
fn any_json() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        ".{0,10}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 20, 4, |inner| {
        let key = select(vec![
            "metadata",
            "spec",
            "name",
            "containers",
            "env",
            "a/b",
            "~",
        ]);
        prop_oneof![
            vec(inner.clone(), 0..4).prop_map(Value::from),
            btree_map(key, inner, 0..4).prop_map(|members| {
                let members = members
                    .into_iter()
                    .map(|(key, value)| (key.to_owned(), value));
                Value::Object(members.collect::<Map<_, _>>())
            }),
        ]
    })
}

/// Collects the JSON pointers to all values in a document.
fn collect_pointers(value: &Value, at: String, found: &mut Vec<String>) {
    match value {
        Value::Object(members) => {
            for (key, value) in members {
                let key = key.replace('~', "~0").replace('/', "~1");
                collect_pointers(value, format!("{at}/{key}"), found);
            }
        }
        Value::Array(elements) => {
            for (index, value) in elements.iter().enumerate() {
                collect_pointers(value, format!("{at}/{index}"), found);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
    found.push(at);
}
