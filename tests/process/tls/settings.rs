//! Nodes whose settings differ: who may lead, what operators see, and changes of one node after the other.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};
use sidelock_testkit::cluster::certificates::Certificates;
use sidelock_testkit::cluster::child::TimedCommand;
use sidelock_testkit::cluster::http::send_to_node;
use sidelock_testkit::cluster::pod::Pod;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::until;
use sidelock_testkit::environment::clean_command;

use sidelock_testkit::cluster::token_signer::{ISSUER, Signer};

const RULES: &str = r#"
rules:
  - {identities: [cart], prefixes: [shop/], may: [read, claim]}
  - {identities: [ops], prefixes: [""], may: [read, admin]}
"#;
const NO_RULES: &str = "the cluster has access rules, but this node has none";
const NO_KEYS: &str = "this node has no keys to check them";

fn wider_rules() -> String {
    RULES.replace("[shop/]", "[shop/, bank/]")
}

/// A cluster, and the sidecar of a shop that holds `shop/held`.
struct Site {
    cluster: TestCluster,
    cart: Pod,
    session: Option<u64>,
}

impl Site {
    /// The files `rules-N.yaml`, `wider.yaml` and `jwks.json` exist.
    async fn start(flags: &str) -> Self {
        let certificates = Certificates::default();
        for name in ["cart", "ops"] {
            certificates.issue(&certificates.authority, name, name);
        }
        let write =
            |file: &str, text: &str| fs::write(certificates.path(file), text).expect("written");
        (1..=4).for_each(|node| write(&format!("rules-{node}.yaml"), RULES));
        write("wider.yaml", &wider_rules());
        write("jwks.json", &Signer::new("k1").jwks);
        let flags = expand(&certificates, flags);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut cluster = TestCluster::of(3).spare_node().tls(certificates).prepare();
        // The flags are not options of the cluster, because nodes restart with other ones.
        (1..=3).for_each(|node| cluster.start_member(node, &flags));
        cluster.until_ready().await;
        let cart = cluster.pod().tcp().certificate("cart").start().await;
        let body = json!({"lock": "shop/held", "ttl_ms": 600_000, "wait_ms": 10_000});
        let held = cart
            .request(Method::PUT, "/v1/claims/held", Some(body))
            .await;
        assert_eq!(held.0, 201, "{held:?}");
        let session = cart.session().await;
        let site = Self {
            cluster,
            cart,
            session,
        };
        site.until_all_have_compared().await;
        site
    }

    /// A node that has not seen the others yet would store nothing about them before it is killed.
    async fn until_all_have_compared(&self) {
        let first = self.cluster.leader().await;
        for node in [first % 3 + 1, (first + 1) % 3 + 1, first] {
            // Without rules, nobody may transfer the leadership.
            if self.change("transfer", node).await.0 == 403 {
                return;
            }
        }
    }

    fn restart(&mut self, node: u16, flags: &str) {
        self.cluster.kill(node);
        self.start_node(node, flags);
    }

    fn start_node(&mut self, node: u16, flags: &str) {
        let flags = expand(self.cluster.certificates(), flags);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        self.cluster.start_member(node, &flags);
    }

    /// An operator's request. Redirects to the leader are followed.
    async fn ask(
        &self,
        node: u16,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Option<(u16, String)> {
        let ops = self.cluster.certificates().credentials(Some("ops"));
        send_to_node(&ops, method, &self.cluster.url(node, path), body).await
    }

    /// Changes the membership at the leader, and repeats that during elections.
    async fn change(&self, verb: &str, node: u16) -> (u16, String) {
        let path = format!("/v1/cluster/{verb}");
        until(verb, async || {
            let leader = self.cluster.leader().await;
            let answer = self.ask(leader, Method::POST, &path, Some(json!({ "node": node })));
            answer.await.filter(|(status, text)| {
                ![404, 503].contains(status) && !text.contains("does not answer")
            })
        })
        .await
    }

    async fn until_answer(&self, node: u16, path: &str, status: u16, words: &str) {
        until(&format!("{status} {words} at node {node}"), async || {
            let answer = self.ask(node, Method::GET, path, None).await?;
            (answer.0 == status && answer.1.contains(words)).then_some(())
        })
        .await;
    }

    /// What `sidelock cluster status` prints.
    async fn status(&self) -> String {
        let url = self.cluster.url(self.cluster.leader().await, "");
        let mut command = clean_command(env!("CARGO_BIN_EXE_sidelock"));
        command.args(["cluster", "status", "--core-url", &url]);
        let output = command
            .args(self.cluster.certificates().flags("ops"))
            .output_in_time();
        String::from_utf8_lossy(&output.expect("runs").stdout).into_owned()
    }

    /// The statuses with which the cluster decides a session claim and a durable claim of the shop.
    async fn claims(&self, prefix: &str) -> [u16; 2] {
        let claim = async |durable: bool| {
            until("a decision", async || {
                let lock = format!("{prefix}{}", rand::random::<u64>());
                let body = json!({ "lock": lock, "durable": durable });
                let (status, _) = self
                    .cart
                    .request(Method::POST, "/v1/claims", Some(body))
                    .await;
                (status != 503).then_some(status)
            })
            .await
        };
        [claim(false).await, claim(true).await]
    }

    async fn assert_holder_is_undisturbed(&self) {
        assert_eq!(self.claims("shop/").await, [201; 2]);
        assert_eq!(self.cart.session().await, self.session);
        let (_, claim) = self
            .cart
            .request(Method::GET, "/v1/claims/held", None)
            .await;
        assert_eq!(claim["state"], "granted", "{claim}");
    }

    async fn assert_rules_are_in_force(&self) {
        assert_eq!(self.claims("bank/").await, [403; 2]);
        self.assert_holder_is_undisturbed().await;
    }

    /// The leader, and the two other nodes.
    async fn roles(&self) -> [u16; 3] {
        let leader = self.cluster.leader().await;
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }
}

/// Splits the flags, and gives files their directory.
fn expand(certificates: &Certificates, flags: &str) -> Vec<String> {
    let words = flags.split_whitespace().map(|word| match word {
        "ISSUER" => ISSUER.to_owned(),
        _ if word.ends_with(".yaml") || word.ends_with(".json") => {
            certificates.path(word).display().to_string()
        }
        _ => word.to_owned(),
    });
    words.collect()
}

const WITH_RULES: &str = "--rules rules-{node}.yaml";
const WITH_TOKENS: &str = "--rules rules-{node}.yaml --token-issuer ISSUER --token-jwks jwks.json";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_needs_the_rules_and_the_keys_of_the_cluster() {
    let mut site = Site::start(WITH_TOKENS).await;
    let wider = WITH_TOKENS.replace("rules-{node}", "wider");
    for (flags, words) in [
        ("--token-issuer ISSUER --token-jwks jwks.json", NO_RULES),
        (&wider, "differs from a majority of the voters in --rules"),
        (WITH_RULES, NO_KEYS),
    ] {
        site.start_node(4, flags);
        let (status, problem) = site.change("add", 4).await;
        assert!(status == 409 && problem.contains(words), "{problem}");
        site.cluster.kill(4);
    }
    site.start_node(4, WITH_TOKENS);
    for verb in ["add", "promote", "transfer"] {
        let (status, body) = site.change(verb, 4).await;
        assert_eq!(status, 200, "{verb}: {body}");
    }
    site.assert_rules_are_in_force().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_rules_neither_leads_nor_serves() {
    let mut site = Site::start(WITH_RULES).await;
    let [leader, careless, other] = site.roles().await;
    site.restart(careless, "");
    for path in ["/readyz", "/v1/locks?consistency=cached"] {
        site.until_answer(careless, path, 503, NO_RULES).await;
    }
    site.until_answer(careless, "/metrics", 200, "sidelock_may_lead 0")
        .await;
    site.until_answer(other, "/metrics", 200, r#"differences{setting="rules"} 1"#)
        .await;
    let status = site.status().await;
    assert!(
        status.contains(&format!("; none at node {careless}\n")),
        "{status}"
    );
    assert!(
        status.contains(&format!("node {careless} cannot lead: {NO_RULES}")),
        "{status}"
    );
    let (status, problem) = site.change("transfer", careless).await;
    assert!(status == 409 && problem.contains(NO_RULES), "{problem}");

    // The node still votes.
    site.cluster.kill(leader);
    assert_eq!(site.cluster.leader().await, other);
    site.assert_rules_are_in_force().await;

    // Not even a majority without rules ends them.
    site.start_node(leader, "");
    site.restart(other, WITH_RULES);
    site.until_answer(leader, "/readyz", 503, NO_RULES).await;
    assert_eq!(site.cluster.leader().await, other);
    site.assert_rules_are_in_force().await;

    // With nobody to ask, a node remembers that it lacks the rules.
    site.cluster.kill(leader);
    site.cluster.kill(other);
    site.restart(careless, "");
    site.until_answer(careless, "/v1/locks?consistency=cached", 503, NO_RULES)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_rules_passes_on_entries_that_only_it_has() {
    let mut site = Site::start(WITH_RULES).await;
    let [leader, careless, behind] = site.roles().await;
    site.restart(careless, "");
    site.cluster.kill(behind);
    site.assert_holder_is_undisturbed().await;
    site.cluster.kill(leader);
    site.start_node(behind, WITH_RULES);
    assert_eq!(site.cluster.leader().await, behind);
    assert_eq!(site.claims("bank/").await, [403; 2]);
    assert_eq!(site.claims("shop/").await, [201; 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_wider_rules_does_not_become_the_leader() {
    let mut site = Site::start(WITH_RULES).await;
    let [leader, careless, other] = site.roles().await;
    site.restart(careless, "--rules wider.yaml --history-age 1h");
    site.until_answer(careless, "/readyz", 200, "").await;
    let status = site.status().await;
    assert!(status.contains("--rules differs: digest "), "{status}");
    assert!(
        status.contains(&format!(
            "--history-age differs: 1h at node {careless}; 24h at nodes "
        )),
        "{status}"
    );
    assert_eq!(site.change("transfer", careless).await.0, 409);
    site.cluster.kill(leader);
    assert_eq!(site.cluster.leader().await, other);
    site.assert_rules_are_in_force().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_change_at_one_node_after_the_other() {
    let site = Site::start(WITH_RULES).await;
    let nodes = site.roles().await;
    for (done, node) in nodes.into_iter().enumerate() {
        let file = site
            .cluster
            .certificates()
            .path(&format!("rules-{node}.yaml"));
        fs::write(file, wider_rules()).expect("written");
        let seen = format!(r#"differences{{setting="rules"}} {}"#, 2 - done);
        site.until_answer(nodes[0], "/metrics", 200, &seen).await;
        for node in nodes {
            site.until_answer(node, "/readyz", 200, "").await;
        }
        site.assert_holder_is_undisturbed().await;
    }
    assert_eq!(site.claims("bank/").await, [201; 2]);
    // The last node reviews whether it may lead only a moment after it has reloaded its rules.
    until("a status without differences", async || {
        let status = site.status().await;
        (status.contains("leader") && !status.contains("differs")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_come_and_go_with_one_restart_after_the_other() {
    let mut site = Site::start("").await;
    for (flags, status) in [(WITH_RULES, 403), ("", 201)] {
        for node in 1..=3 {
            site.restart(node, flags);
            site.until_answer(node, "/metrics", 200, "sidelock_raft_leader_known 1")
                .await;
            site.assert_holder_is_undisturbed().await;
        }
        for node in 1..=3 {
            site.until_answer(node, "/readyz", 200, "").await;
        }
        assert_eq!(site.claims("bank/").await, [status; 2]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_keys_is_not_ready_unless_tokens_are_turned_off() {
    let mut site = Site::start(WITH_TOKENS).await;
    site.restart(1, WITH_RULES);
    site.until_answer(1, "/readyz", 503, NO_KEYS).await;
    let (status, problem) = site.change("transfer", 1).await;
    assert!(status == 409 && problem.contains(NO_KEYS), "{problem}");
    let turned_off = format!("{WITH_RULES} --allow-no-tokens");
    for flags in [&turned_off, WITH_TOKENS] {
        for node in 1..=3 {
            site.restart(node, flags);
            site.until_answer(node, "/readyz", 200, "").await;
            site.assert_rules_are_in_force().await;
        }
        assert!(!site.status().await.contains("differs"));
    }
}
