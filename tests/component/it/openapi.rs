//! The OpenAPI document: the file is up to date, and the responses are as documented.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::Value;

use crate::refuser::Refuser;
use crate::support::{Answer, Cluster, Served};

fn document() -> Value {
    serde_json::from_str(&sidelock::api::openapi_text()).expect("JSON")
}

#[test]
fn the_file_is_up_to_date() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/openapi/sidelock.json");
    let file = std::fs::read_to_string(file).expect("openapi/sidelock.json is there");
    assert!(
        file == sidelock::api::openapi_text(),
        "openapi/sidelock.json is out of date: run `make openapi`"
    );
}

#[tokio::test]
async fn the_sidecar_serves_the_same_document() {
    let served = Served::start(Arc::new(Refuser::default())).await;
    let answer = served.send("GET", "/openapi.json", "").await;
    assert_eq!(answer.json(), document());
}

#[test]
fn every_operation_has_a_name_and_documented_errors() {
    let document = document();
    assert!(
        document["openapi"]
            .as_str()
            .expect("a version")
            .starts_with("3.1")
    );
    let mut names = Vec::new();
    for (path, item) in document["paths"].as_object().expect("paths") {
        for (method, operation) in item.as_object().expect("operations") {
            names.push(
                operation["operationId"]
                    .as_str()
                    .expect("a name")
                    .to_owned(),
            );
            let responses = operation["responses"].as_object().expect("responses");
            for status in ["400", "403", "406", "408", "431", "500", "503"] {
                assert!(
                    responses.contains_key(status),
                    "{method} {path} lacks {status}"
                );
            }
            let body = operation.get("requestBody").is_some();
            assert_eq!(responses.contains_key("415"), body, "{method} {path}");
        }
    }
    for name in [
        "createClaim",
        "putClaim",
        "getClaim",
        "renewClaim",
        "releaseClaim",
        "streamClaimEvents",
        "listClaims",
        "listLocks",
        "getLock",
        "streamLockEvents",
        "getLockHistory",
        "listHistory",
        "verifyToken",
        "breakLock",
        "getMode",
        "getStatus",
    ] {
        assert!(names.iter().any(|known| known == name), "{name} is missing");
    }
}

#[test]
fn there_is_no_one_of_and_no_null() {
    fn check(value: &Value, path: &str) {
        match value {
            Value::Null => panic!("null at {path}"),
            Value::String(text) => assert_ne!(text, "null", "at {path}"),
            Value::Array(items) => {
                for (place, item) in items.iter().enumerate() {
                    check(item, &format!("{path}/{place}"));
                }
            }
            Value::Object(fields) => {
                for (name, field) in fields {
                    assert!(
                        !matches!(name.as_str(), "oneOf" | "anyOf" | "nullable"),
                        "{path}/{name}"
                    );
                    check(field, &format!("{path}/{name}"));
                }
            }
            Value::Bool(_) | Value::Number(_) => {}
        }
    }
    check(&document(), "");
}

#[test]
fn tokens_are_64_bit_integers() {
    let document = document();
    let token = &document["components"]["schemas"]["Claim"]["properties"]["token"];
    assert_eq!(token["type"], "integer");
    assert_eq!(token["format"], "int64");
}

/// The response headers that have to be documented.
fn documented_headers(answer: &Answer) -> BTreeSet<String> {
    let names = answer.head.lines().filter_map(|line| line.split_once(": "));
    let names = names.map(|(name, _)| name.to_owned());
    let ours = ["age", "location", "retry-after", "www-authenticate"];
    names
        .filter(|name| name.starts_with("sidelock-") || ours.contains(&name.as_str()))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn response_headers_are_as_documented() {
    let cluster = Cluster::start().await;
    let served = cluster.serve().await;
    let document = document();
    let check = async |method: &str, template: &str, path: &str, body: &str, status: u16| {
        let answer = served.send(method, path, body).await;
        assert_eq!(answer.status, status, "{path}: {}", answer.body);
        let operation = &document["paths"][template][method.to_lowercase()];
        let mut response = &operation["responses"][status.to_string()];
        if let Some(shared) = response["$ref"].as_str() {
            let pointer = shared.trim_start_matches('#');
            response = document.pointer(pointer).expect("the shared response");
        }
        let documented = response["headers"].as_object().expect("headers").keys();
        let documented: BTreeSet<_> = documented.map(|name| name.to_lowercase()).collect();
        let sent = documented_headers(&answer);
        let rare = BTreeSet::from(["retry-after".to_owned()]);
        assert!(
            sent.is_subset(&documented),
            "{path}: {sent:?}, not {documented:?}"
        );
        let missing: BTreeSet<_> = documented.difference(&sent).cloned().collect();
        assert!(
            missing.is_subset(&rare),
            "{path}: {missing:?} are documented only"
        );
    };
    let (claims, claim) = ("/v1/claims", "/v1/claims/{claim_id}");
    let body = r#"{"lock":"a"}"#;
    check("PUT", claim, "/v1/claims/c", body, 201).await;
    check("PUT", claim, "/v1/claims/c", body, 200).await;
    check("GET", claim, "/v1/claims/c", "", 200).await;
    check("GET", claim, "/v1/claims/d", "", 404).await;
    check(
        "POST",
        "/v1/claims/{claim_id}/renew",
        "/v1/claims/c/renew",
        "",
        200,
    )
    .await;
    check("POST", claims, claims, r#"{"lock":"b"}"#, 201).await;
    check("POST", claims, claims, body, 409).await;
    check("POST", claims, claims, "{}", 400).await;
    check("GET", claims, claims, "", 200).await;
    for (template, path) in [
        ("/v1/locks/{name}", "/v1/locks/a"),
        ("/v1/locks/{name}/why", "/v1/locks/a/why"),
        ("/v1/locks/{name}/history", "/v1/locks/a/history"),
        ("/v1/contention", "/v1/contention"),
        ("/v1/contention", "/v1/contention?scope=cluster"),
    ] {
        check("GET", template, path, "", 200).await;
    }
    for path in [
        "locks",
        "deadlocks",
        "lock-order",
        "waits",
        "sessions",
        "mode",
        "status",
    ] {
        let path = format!("/v1/{path}");
        check("GET", &path, &path, "", 200).await;
    }
    let verify = "/v1/locks/{name}/verify";
    check("POST", verify, "/v1/locks/a/verify", r#"{"token":1}"#, 200).await;
    check("DELETE", claim, "/v1/claims/c", "", 204).await;
}
