//! What the commands and the API show of contention, and of users' text.

use serde_json::{Value, json};
use sidelock_testkit::cluster::wait::{in_time, until};

use super::site::{SHOP, Site, claim, finish};

const ACTIVE: &str = "\u{1b}\r\u{7f}\u{9b}\u{61c}\u{200f}\u{2028}\u{2029}\u{202e}\u{2066}";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diagnostics_are_complete_and_fit_a_terminal() {
    let site = Site::start(1).await;
    let _bank = site.cluster.pod().certificate("bank").start().await;
    for round in 1..=2 {
        for (line, owner, class, status) in [
            (1, "ann", "stock", 201),
            (2, "bob", "carts", 201),
            (3, "ann", "carts", 202),
            (4, "bob", "stock", 409),
        ] {
            let body = json!({
                "lock": format!("{class}/{round}"), "owner": format!("{owner}{round}"), "queue": true, "wait_ms": 300_000,
                "value": "10.0.0.7", "metadata": { "ticket": "OPS-1" },
                "app": { "service": "checkout", "program": "worker.py", "call_site": format!("shop/jobs.py:{line}") },
            });
            assert_eq!(
                claim(&site.shop, &format!("{round}{line:031}"), body).await,
                status
            );
        }
    }
    for lock in ["mail/1", "news/1"] {
        claim(
            &site.shop,
            &lock[..4],
            json!({ "lock": lock, "owner": "eve" }),
        )
        .await;
    }
    for (server, lock, sessions) in [("@pod", "carts/2", 1), ("@node", "shop/carts/2", 2)] {
        let (why, get) = (format!("locks why {lock}"), format!("locks get {lock}"));
        let name = format!(" {lock}");
        for (line, parts) in [
            (
                "deadlocks",
                &[
                    "2 deadlocks, the last at 2",
                    &name,
                    "jobs.py:3",
                    "jobs.py:4",
                ][..],
            ),
            ("contention", &[&name, "WAITING NOW"]),
            ("sessions", &[SHOP, env!("CARGO_PKG_VERSION")]),
            ("lock-order", &["shop/mail", "shop/news"]),
            (
                &why,
                &[
                    "value: 10.0.0.7",
                    "ticket=OPS-1",
                    SHOP,
                    "jobs.py:2",
                    "jobs.py:3",
                ],
            ),
            (&get, &["value: 10.0.0.7", "ticket=OPS-1"]),
        ] {
            let is_complete = |text: &String| parts.iter().all(|part| text.contains(part));
            let text = until(line, async || {
                Some(site.stdout(&format!("{line} {server}")).await).filter(is_complete)
            })
            .await;
            // Scripts may read the columns of `get`.
            assert!(
                line == get || text.lines().all(|it| it.len() <= 120),
                "{text}"
            );
        }
        for (line, count) in [
            ("deadlocks", 1),
            ("contention --limit 1", 1),
            ("sessions", sessions),
        ] {
            let answer = site.json(&format!("{line} {server}")).await;
            assert_eq!(
                answer["items"].as_array().map(Vec::len),
                Some(count),
                "{answer}"
            );
        }
    }
}

fn assert_inert(source: &str, text: &str) {
    assert!(!text.contains(|c| ACTIVE.contains(c)), "{source}: {text:?}");
    assert!(text.contains("202e"), "{source}: {text:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn control_and_direction_characters_are_escaped_and_keep_their_value() {
    let site = Site::start(1).await;
    let (lock, path) = ("a\u{202e}", "/v1/locks/a%E2%80%AE");
    let value = format!("é\\{ACTIVE}\nforged");
    for (id, status) in [("holder", 201), ("waiter", 202)] {
        let body = json!({
            "lock": lock, "owner": format!("{id}\u{202e}"), "queue": true, "wait_ms": 300_000,
            "value": value, "metadata": { "note": value },
        });
        assert_eq!(claim(&site.shop, id, body).await, status);
    }
    for line in [
        "locks list",
        "locks get a\u{202e}",
        "locks why a\u{202e}",
        "history",
        "claims list",
        "contention",
        "acquire -s b\u{202e} --json",
    ] {
        for format in ["", "--json"]
            .into_iter()
            .filter(|it| it.is_empty() || !line.contains(it))
        {
            let text = site.stdout(&format!("{line} {format}")).await;
            assert_inert(line, &text);
            assert!(!text.contains("\nforged"), "{text}");
        }
    }
    assert_eq!(
        site.json(&format!("locks get {lock}")).await["holders"][0]["value"],
        value
    );
    for line in ["backup verify", "locks list --limit"] {
        let outcome = finish(
            site.command(line)
                .arg(format!("\u{202e}{ACTIVE}"))
                .env("CLICOLOR_FORCE", "1"),
        )
        .await;
        assert_inert(line, &outcome.stderr);
    }

    let (client, url) = (site.shop.client(), |path: &str| site.shop.url(path));
    let stream = |path: &str| client.get(url(path)).header("accept", "text/event-stream");
    for request in [
        client.get(url(path)),
        client
            .post(url("/v1/claims"))
            .json(&json!({ "lock": lock })),
        stream(&format!("{path}/events")),
        stream("/v1/claims/holder/events"),
        stream("/v1/history?after_revision=0"),
        stream("/ui/live"),
    ] {
        let mut response = request.send().await.expect("a response");
        let mut text = String::new();
        while !text.contains("\\u202e") && !text.contains('\u{202e}') {
            let chunk = in_time(response.chunk()).await.expect("a body");
            text += &String::from_utf8_lossy(&chunk.expect(&text));
        }
        assert_inert(response.url().path(), &text);
    }
    let body: Value = site.shop.get(path).await.body;
    assert_eq!(body["holders"][0]["metadata"]["note"], value);

    site.stdout(&format!(
        "locks break shop/{lock} --force --reason x\u{9b} @node"
    ))
    .await;
    assert_inert("history", &site.stdout("history --json @node").await);
    let pod = site.cluster.pod().certificate("bank");
    let _pod = pod.flags(&["--identity", "reversed\u{202e}"]).start().await;
    site.cluster.until_logged(1, "reversed").await;
    assert_inert("the log", &site.cluster.read_log(1));
}
