//! Which server a command asks, and what it says when something is missing.

use serde_json::json;
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use super::site::{Site, claim, finish};

const TLS_VARIABLES: [&str; 3] = ["SIDELOCK_TLS_CERT", "SIDELOCK_TLS_KEY", "SIDELOCK_TLS_CA"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_is_used_unless_names_would_change_their_meaning() {
    let site = Site::start(1).await;
    let bank = site.cluster.pod().tcp().certificate("bank").start().await;
    claim(&site.shop, "c", json!({ "lock": "cart" })).await;
    claim(&bank, "c", json!({ "lock": "bank/loan" })).await;
    let flags = site.cluster.certificates().flags("ops").join(" ");
    let all = "bank/loan shop/cart";
    for (pod, options, unset, expected, has_note) in [
        (&bank, "", &[][..], all, false),
        (&bank, "", &TLS_VARIABLES, "bank/loan", false),
        (&bank, "", &["SIDELOCK_CORE_URL"], "bank/loan", true),
        (&site.shop, "", &[], "cart", true),
        (&site.shop, "@pod", &[], "cart", false),
        (&site.shop, "@node", &[], all, false),
        (&site.shop, &flags, &TLS_VARIABLES, all, false),
    ] {
        let mut command = site.command(&format!("locks list {options}"));
        for name in unset {
            command.env_remove(name);
        }
        let outcome = finish(command.env("SIDELOCK_URL", pod.url(""))).await;
        let rows = outcome.stdout.lines().skip(1);
        let names: Vec<&str> = rows.filter_map(|it| it.split_whitespace().next()).collect();
        assert_eq!(names.join(" "), expected, "{command:?}: {outcome:?}");
        assert_eq!(
            outcome.stderr.contains("pass --core-url"),
            has_note,
            "{outcome:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_name_what_is_missing() {
    let site = Site::start(1).await;
    let plain = TestCluster::of(1).start_ready().await;
    let as_http = format!("--core-url http://{}", site.cluster.http(1));
    let as_https = format!("--core-url https://{}", plain.http(1));
    let strangers = Certificates::default();
    let other_ca = format!("@node --tls-ca {}", strangers.path("ca.pem").display());
    for (options, unset, code, words) in [
        (
            as_http.as_str(),
            3,
            69,
            "if the node uses TLS, pass https://",
        ),
        (&as_http, 0, 64, "must be https://"),
        (&as_https, 0, 69, "this port has no TLS"),
        ("@node", 3, 64, "needs --tls-ca"),
        ("@node", 2, 1, "pass --tls-cert and --tls-key"),
        (&other_ca, 0, 69, "--tls-ca must have the authority"),
    ] {
        for name in [
            "cluster status",
            "locks why a",
            "deadlocks",
            "backup --out b",
            "ui --no-browser",
        ] {
            let mut command = site.command(&format!("{name} {options}"));
            for variable in &TLS_VARIABLES[..unset] {
                command.env_remove(variable);
            }
            let outcome = finish(&mut command).await;
            assert!(
                outcome.code == Some(code) && outcome.stderr.contains(words),
                "{name} {options}: {outcome:?}"
            );
        }
    }
}
