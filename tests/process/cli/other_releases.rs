//! Commands read the responses of the two previous releases, and of later ones that have more fields.

use std::path::Path;

use serde_json::{Map, Value, json};
use sidelock::admin_client::{ClientError, parse};
use sidelock::api::{ClaimBody, DrainBody, StatusBody};
use sidelock::http::closure_bodies::ClosureList;
use sidelock::http::json::HealthBody;
use sidelock::http::locks::action_bodies::{BreakResultBody, VerifyResultBody};
use sidelock::views::cluster::ClusterStatusBody;
use sidelock::views::consents::ConsentList;
use sidelock::views::contention::ContentionBody;
use sidelock::views::explanation::LockExplanationBody;
use sidelock::views::fleet::body::FleetBody;
use sidelock::views::fleet::directory::FleetDirectory;
use sidelock::views::fleet::moves::GiveAwayResult;
use sidelock::views::history::HistoryList;
use sidelock::views::lock_order::LockOrderBody;
use sidelock::views::locks::LockList;
use sidelock::views::policies::{PolicyBody, PolicyList};
use sidelock::views::sessions::SessionList;
use sidelock::views::waits::DeadlockList;

type Reader = fn(&Value) -> Option<ClientError>;

/// By the name of the schema.
const READERS: &[(&str, Reader)] = &[
    ("BreakResult", |it| parse::<BreakResultBody>(it).err()),
    ("Claim", |it| parse::<ClaimBody>(it).err()),
    ("ClosureList", |it| parse::<ClosureList>(it).err()),
    ("Cluster", |it| parse::<ClusterStatusBody>(it).err()),
    ("ConsentList", |it| parse::<ConsentList>(it).err()),
    ("Contention", |it| parse::<ContentionBody>(it).err()),
    ("DeadlockList", |it| parse::<DeadlockList>(it).err()),
    ("Drain", |it| parse::<DrainBody>(it).err()),
    ("Fleet", |it| parse::<FleetBody>(it).err()),
    ("FleetDirectory", |it| parse::<FleetDirectory>(it).err()),
    ("GiveAwayResult", |it| parse::<GiveAwayResult>(it).err()),
    ("Health", |it| parse::<HealthBody>(it).err()),
    ("HistoryList", |it| parse::<HistoryList>(it).err()),
    ("LockExplanation", |it| {
        parse::<LockExplanationBody>(it).err()
    }),
    ("LockList", |it| parse::<LockList>(it).err()),
    ("LockOrder", |it| parse::<LockOrderBody>(it).err()),
    ("PolicyList", |it| parse::<PolicyList>(it).err()),
    ("SessionList", |it| parse::<SessionList>(it).err()),
    ("Status", |it| parse::<StatusBody>(it).err()),
    ("TokenStatus", |it| parse::<VerifyResultBody>(it).err()),
];

fn read(path: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat");
    std::fs::read_to_string(folder.join(path)).expect(path)
}

/// The schemas of a release's sidecars and nodes.
fn schemas_of(commit: &str) -> Map<String, Value> {
    let schemas = ["sidelock", "node"].map(|server| {
        let text = read(&format!("releases/{}/{server}.json", &commit[..7]));
        let document: Value = serde_json::from_str(&text).expect("JSON");
        document["components"]["schemas"].as_object().cloned()
    });
    schemas.into_iter().flatten().flatten().collect()
}

/// A value that fits the schema. Objects have their optional fields down to `depth`, and one that no release knows.
fn sample(schemas: &Map<String, Value>, schema: &Value, depth: u32) -> Value {
    let of = |schema: &Value| sample(schemas, schema, depth);
    if let Some(path) = schema["$ref"].as_str() {
        return of(&schemas[path.trim_start_matches("#/components/schemas/")]);
    }
    if let Some(parts) = schema["allOf"].as_array() {
        let parts = parts.iter().filter_map(|it| of(it).as_object().cloned());
        return parts.flatten().collect();
    }
    if let Some(variants) = schema["oneOf"].as_array() {
        return of(&variants[depth as usize % variants.len()]);
    }
    if let Some(fields) = schema["properties"].as_object() {
        let required = schema["required"].as_array().cloned().unwrap_or_default();
        let mut object = json!({"of_a_later_release": [1]});
        for (name, field) in fields {
            if depth > 0 || required.contains(&json!(name)) {
                object[name] = sample(schemas, field, depth.saturating_sub(1));
            }
        }
        return object;
    }
    match schema["type"].as_str().or(schema["type"][0].as_str()) {
        _ if schema["enum"].is_array() => schema["enum"][0].clone(),
        Some("object") => json!({"key": of(&schema["additionalProperties"])}),
        Some("array") => json!([of(&schema["items"]), of(&schema["items"])]),
        Some("string") => json!("a \"text\"\n"),
        Some("integer" | "number") => json!(1),
        Some("boolean") => json!(true),
        _ => panic!("unexpected schema: {schema}"),
    }
}

#[test]
fn the_types_read_what_the_two_previous_releases_describe() {
    let list = read("releases.txt");
    let lines = list.lines().filter(|line| !line.starts_with('#'));
    let releases: Vec<_> = lines.filter_map(|line| line.split_once(' ')).collect();
    for (version, commit) in &releases[..2] {
        let schemas = schemas_of(commit.trim());
        for (name, reader) in READERS {
            for depth in 0..6 {
                let answer = sample(&schemas, &schemas[*name], depth);
                assert_eq!(reader(&answer), None, "{name} of {version}: {answer}");
            }
        }
    }
}

#[test]
fn a_lock_order_may_have_a_rule_of_a_later_release() {
    let schemas = schemas_of("142295c");
    let mut answer = sample(&schemas, &schemas["LockOrder"], 1);
    answer["declared"][0]["order"] = json!("delay");
    let read: LockOrderBody = parse(&answer).unwrap();
    assert_eq!(read.declared[0].order, "delay");
}

#[test]
fn only_responses_may_have_unknown_fields() {
    let policy = json!({"prefix": "a/", "ttl_ms": {"max": 500, "min": 1}});
    let read: PolicyBody = parse(&policy).unwrap();
    assert_eq!(json!(read), json!({"prefix": "a/", "ttl_ms": {"max": 500}}));
    assert!(serde_json::from_value::<PolicyBody>(policy).is_err());
    assert!(parse::<PolicyBody>(&json!({"prefix": 1})).is_err());
}
