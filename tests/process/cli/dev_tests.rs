//! What `sidelock dev` offers to people who test and debug their apps.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::{Value, json};

use crate::operate::Dev;

/// Returns the body of a successful response.
fn send(dev: &Dev, request: &str, headers: &str, body: &str) -> String {
    let address = dev.url.strip_prefix("http://").expect("a URL");
    let mut socket = TcpStream::connect(address).expect("it listens");
    let length = body.len();
    write!(
        socket,
        "{request} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n{headers}\
         content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
    .expect("it reads");
    let mut response = String::new();
    socket.read_to_string(&mut response).expect("it responds");
    assert!(response.starts_with("HTTP/1.1 20"), "{response}");
    response
        .split_once("\r\n\r\n")
        .expect("a head")
        .1
        .to_owned()
}

#[test]
fn a_long_session_ttl_lets_a_lock_outlast_a_breakpoint() {
    let dev = Dev::start(&["--session-ttl", "5m"]);
    let claim = send(
        &dev,
        "POST /v1/claims",
        "",
        r#"{"lock": "a", "ttl_ms": 300000}"#,
    );
    let claim: Value = serde_json::from_str(&claim).expect("JSON");
    assert!(claim["safe_for_ms"].as_u64() > Some(120_000), "{claim}");
}

#[test]
fn the_kits_learn_of_waits_except_those_of_standbys() {
    let dev = Dev::start(&[]);
    for (lock, owner, headers) in [
        ("held", "app-1", ""),
        ("wanted", "somebody-else", ""),
        ("wanted", "app-2", ""),
        ("leader", "somebody-else", ""),
        ("leader", "app-3", "prefer: candidate\r\n"),
    ] {
        let body = json!({"lock": lock, "owner": owner, "queue": true, "ttl_ms": 600_000});
        send(&dev, "POST /v1/claims", headers, &body.to_string());
    }
    assert_eq!(
        send(&dev, "GET /dev/held", "", ""),
        "held, wanted (waiting)"
    );
}
