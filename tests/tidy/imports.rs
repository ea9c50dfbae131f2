//! Which files and folders may use each other.

use crate::import_graph::ImportGraph;
use crate::{package_files, root, rust_files};

/// The packages in `src/`, each with those that it may depend on, besides `table` and `mutants`. `core` and `sidecar` have
/// only the messages in `wire` and the `queries` in common.
const LAYERS: &[(&str, &str)] = &[
    ("admin-client", "config platform tls views"),
    (
        "api",
        "config http platform queries sidecar telemetry ui views",
    ),
    ("config", ""),
    (
        "core",
        "admin-client config http leader platform queries telemetry timers tls ui views wire",
    ),
    ("fleet", "views"),
    ("http", "config platform queries tls views"),
    ("injector", "config http platform telemetry tls views"),
    ("keeper", "admin-client config injector platform tls views"),
    ("leader", "config platform timers wire"),
    ("mutants", ""),
    ("platform", ""),
    ("queries", "wire"),
    ("redis", "config platform queries sidecar telemetry views"),
    (
        "sidecar",
        "config platform queries telemetry timers tls views wire",
    ),
    ("table", ""),
    ("telemetry", "config platform tls"),
    ("timers", "config platform"),
    ("tls", "config platform"),
    ("ui", "config platform"),
    ("views", "config queries"),
    ("wire", ""),
];

fn packages() -> Vec<String> {
    let files = rust_files("src").into_iter();
    files
        .filter_map(|(file, _)| Some(file.strip_suffix("/lib.rs")?.to_owned()))
        .collect()
}

#[test]
fn packages_depend_only_on_the_layers_below_them() {
    for package in packages() {
        let manifest = root().join("src").join(&package).join("Cargo.toml");
        let manifest = std::fs::read_to_string(manifest).expect("a package has a manifest");
        let section = manifest
            .split("\n[")
            .find(|section| section.starts_with("dependencies]"));
        let layer = LAYERS.iter().find(|(name, _)| *name == package);
        let (_, allowed) = layer.unwrap_or_else(|| panic!("LAYERS lacks {package}"));
        let lines = section.unwrap_or_default().lines();
        for used in
            lines.filter_map(|line| line.strip_prefix("sidelock-")?.split(['.', ' ']).next())
        {
            let mut allowed = allowed.split(' ').chain(["table", "mutants"]);
            assert!(allowed.any(|name| name == used), "{package} uses {used}");
        }
    }
}

#[test]
fn files_do_not_import_each_other_in_a_cycle() {
    let packages = packages().into_iter().map(|name| format!("src/{name}"));
    for package in packages.chain(["src", "loadtest/src"].map(str::to_owned)) {
        let graph = ImportGraph::new(&package_files(&package));
        let cycle = graph.shortest_cycle("").map(|files| files.join(" -> "));
        assert_eq!(cycle, None, "an import cycle in {package}");
    }
}

#[test]
fn only_core_uses_the_raft_library() {
    // The log filter names a module of the library, but its package does not depend on it.
    assert_used_only_in(
        &["telemetry/logging/logs.rs", "core/"],
        "src",
        &["openraft::"],
    );
}

/// Elsewhere errors are typed. Clients may read statuses, and `json.rs` has those of successful responses.
#[test]
fn one_file_of_each_server_gives_errors_their_http_status() {
    let files = [
        "problem.rs",
        "api/metrics.rs",
        "http/json.rs",
        "admin-client/",
        "cli/",
        "telemetry/otlp/otlp_failure.rs",
        "tls/",
    ];
    assert_used_only_in(&files, "src", &["StatusCode"]);
}

/// All nodes must compute the same table from the same log.
#[test]
fn the_lock_table_has_no_clock_no_io_and_no_random_order() {
    let clocks = ["Instant", "SystemTime"];
    let io = ["std::fs", "std::io", "std::net", "std::thread"];
    let random_order = ["HashMap", "HashSet"];
    let words = [&clocks[..], &io, &random_order].concat();
    assert_used_only_in(&[], "src/table", &words);
}

/// Simulations can repeat a decision only if it depends on nothing but its arguments.
#[test]
fn the_leader_neither_waits_nor_reads_a_clock() {
    let words = [
        "async ",
        "Mutex",
        ".now()",
        "std::fs",
        "std::thread",
        "HashMap",
        "HashSet",
    ];
    assert_used_only_in(&[], "src/leader", &words);
    assert_used_only_in(&[], "src/timers", &words);
}

/// Searches the code of a folder for words. Files with one of `exceptions` in their path may use them.
fn assert_used_only_in(exceptions: &[&str], folder: &str, words: &[&str]) {
    for (file, text) in rust_files(folder) {
        if exceptions.iter().any(|exception| file.contains(exception)) {
            continue;
        }
        let mut code = text.lines().filter(|line| !line.trim().starts_with("//"));
        let found = code.find(|line| words.iter().any(|word| line.contains(word)));
        assert_eq!(found, None, "{folder}/{file} must not use {words:?}");
    }
}
