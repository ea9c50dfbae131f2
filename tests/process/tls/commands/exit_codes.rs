//! The exit code of each command when its reader has gone, and when there is no quorum.

use futures::{StreamExt, stream};
use serde_json::json;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::wait::{in_time, until};
use sidelock_testkit::retries::report_retry;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::site::{Site, claim, finish};

/// A command, its exit code without a reader, and that without a quorum. `@both` runs it at a node and at a pod.
const CASES: &[(&str, i32, i32)] = &[
    ("drill", 0, 0),
    ("run -n free true", 0, 69),
    ("acquire -n unprinted", 1, 69),
    ("renew a-durable-claim-of-the-test --json", 0, 69),
    ("release an-unknown-claim-of-the-test", 1, 69),
    ("locks list @both", 0, 0),
    ("locks get held @both", 0, 0),
    ("locks why held @both", 0, 0),
    ("locks verify shop/held 1 @node", 1, 69),
    ("locks verify held 1 @pod", 1, 69),
    ("locks break shop/broken --reason test @node", 0, 69),
    ("locks close old/ --reason test", 0, 69),
    ("locks open old/", 0, 69),
    ("history @both", 0, 0),
    ("deadlocks @both", 0, 0),
    ("contention @both", 0, 0),
    ("lock-order @both", 0, 0),
    ("sessions @both", 0, 0),
    ("claims list", 0, 0),
    ("consents list", 0, 69),
    ("consents approve 1-1", 1, 69),
    ("consents deny 1-1", 1, 69),
    ("policies list @both", 0, 0),
    ("policies get none/ @both", 1, 1),
    ("policies apply policies.yaml", 0, 69),
    ("policies delete shop/jobs/", 0, 69),
    ("cluster status", 0, 69),
    ("cluster status --json", 0, 69),
    ("cluster usage", 0, 0),
    ("cluster add 9", 1, 69),
    ("cluster promote 9", 1, 69),
    ("cluster remove 9", 1, 69),
    ("cluster replace 9", 1, 69),
    ("cluster transfer 9", 1, 69),
    ("cluster finalize", 0, 69),
    ("fleet status", 0, 69),
    ("fleet add eu=@address", 64, 69),
    ("fleet rebalance", 64, 69),
    ("fleet move 1 --to eu", 64, 69),
    ("fleet remove eu", 64, 69),
    ("backup --out confirmed", 0, 69),
    ("backup --out -", 1, 0),
    ("backup verify confirmed", 0, 0),
    ("replay confirmed", 0, 0),
    ("healthcheck --ready https://@address", 0, 1),
    ("certs --out certificates --host localhost", 0, 0),
    ("drain --no-wait --url @spare", 0, 0),
    ("completion bash", 0, 0),
    ("version", 0, 0),
    ("openapi", 0, 0),
];
/// These outlast outages.
const SERVERS: [&str; 6] = ["dev", "core", "sidecar", "injector", "keeper", "ui"];

#[test]
fn every_command_has_a_case() {
    let sidelock = sidelock::cli::clap_command();
    for command in sidelock
        .get_subcommands()
        .filter(|it| !SERVERS.contains(&it.get_name()))
    {
        let below = command
            .get_subcommands()
            .map(|it| format!("{command} {it}"));
        for name in below.chain([command.to_string()]) {
            assert!(CASES.iter().any(|case| case.0.starts_with(&name)), "{name}");
        }
    }
}

/// Creates what the cases need, and fills in their placeholders. The pod is the one to drain.
async fn prepare(site: &Site) -> (Vec<(String, i32, i32)>, Pod) {
    let spare = site.cluster.pod().tcp().certificate("bank").start().await;
    let policies = "policies: [{prefix: shop/jobs/, max_waiters: 1}]";
    std::fs::write(site.dir.path().join("policies.yaml"), policies).expect("written");
    claim(&site.shop, "c", json!({ "lock": "broken" })).await;
    claim(
        &site.shop,
        "a-durable-claim-of-the-test",
        json!({ "lock": "held", "durable": true }),
    )
    .await;
    site.stdout("backup --out confirmed").await;
    let mut cases = Vec::new();
    for &(line, unread, no_quorum) in CASES {
        let line = line
            .replace("@address", &site.cluster.http(1))
            .replace("@spare", &spare.url(""));
        cases.extend(["@node", "@pod"].map(|it| (line.replace("@both", it), unread, no_quorum)));
    }
    cases.dedup();
    (cases, spare)
}

async fn assert_code(site: &Site, line: &str, has_reader: bool, expected: i32) {
    let answered = async || {
        let mut command = site.command(line);
        if !has_reader {
            command.stdout(std::io::pipe().expect("a pipe").1);
        }
        finish(&mut command).await
    };
    let mut outcome = answered().await;
    // On a busy machine, a request can time out.
    if outcome.code == Some(69) && expected != 69 {
        report_retry(&format!("`{line}` exited with 69"));
        outcome = answered().await;
    }
    assert_eq!(outcome.code, Some(expected), "{line}: {outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_without_a_reader_end_as_the_reference_says() {
    let site = Site::start(1).await;
    let (cases, _spare) = prepare(&site).await;
    // A drill takes long, so the next test checks both of its cases at once.
    for (line, expected, _) in cases.iter().filter(|case| case.0 != "drill") {
        assert_code(&site, line, false, *expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_without_a_quorum_end_as_the_reference_says() {
    let mut site = Site::start(3).await;
    let (cases, _spare) = prepare(&site).await;
    // A leader would refuse changes of unknown nodes by itself.
    site.make_follower().await;
    site.cluster.kill(3);
    site.cluster.kill(2);
    let has_no_leader = async || {
        finish(&mut site.command("cluster status"))
            .await
            .stdout
            .find("no known leader")
    };
    until("the end of the leadership", has_no_leader).await;
    let check = async |(line, _, expected): (String, i32, i32)| {
        assert_code(&site, &line, line != "drill", expected).await;
    };
    stream::iter(cases).for_each_concurrent(12, check).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn following_ends_with_its_reader_although_no_record_follows() {
    let site = Site::start(1).await;
    claim(&site.shop, "c", json!({ "lock": "a" })).await;
    for line in ["history --follow @pod", "history --follow --json @node"] {
        let mut child = site.command(line).spawn().expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let first = in_time(lines.next_line()).await.expect("text");
        assert!(first.is_some_and(|it| it.contains("granted")), "{line}");
        drop(lines);
        assert_eq!(
            in_time(child.wait()).await.expect("it ends").code(),
            Some(0)
        );
    }
}
