//! `sidelock ui`.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use reqwest::Method;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sidelock_testkit::cluster::http::client;
use sidelock_testkit::cluster::wait::{in_time, until};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::site::{BINARY, Site, claim, finish};

struct Page {
    process: Child,
    /// The printed URL without `/ui`.
    base: String,
}

impl Page {
    async fn open(command: &mut Command) -> Self {
        let mut process = command.spawn().expect("it starts");
        let mut lines = BufReader::new(process.stdout.take().expect("piped")).lines();
        let Some(url) = in_time(lines.next_line()).await.expect("text") else {
            panic!("{:?}", in_time(process.wait_with_output()).await);
        };
        let base = url.strip_suffix("/ui").expect("a URL").to_owned();
        Self { process, base }
    }

    async fn get(&self, path: &str) -> reqwest::Response {
        let request = || client().get(format!("{}{path}", self.base)).send();
        until(path, async || {
            request().await.ok().filter(|it| it.status() == 200)
        })
        .await
    }

    /// Waits until the page is that of a leader, and returns its id.
    async fn leader(&self) -> u16 {
        until("the leader's page", async || {
            let status: Value = self.get("/v1/cluster").await.json().await.ok()?;
            let node = status["node"]
                .as_u64()
                .filter(|it| status["leader"] == *it)?;
            node.try_into().ok()
        })
        .await
    }

    async fn assert_streams(&self) {
        let first = async || self.get("/ui/live").await.chunk().await.ok()?;
        assert!(
            until("an event", first)
                .await
                .starts_with(b"event: overview")
        );
    }
}

fn script(site: &Site, name: &str, text: &str) -> PathBuf {
    let path = site.dir.path().join(name);
    fs::write(&path, format!("#!/bin/sh\n{text}\n")).expect("written");
    fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).expect("ours");
    path
}

/// Waits until a script has written a line.
async fn line_of(site: &Site, file: &str) -> String {
    let read = || fs::read_to_string(site.dir.path().join(file)).ok();
    until(file, async || Some(read()?.strip_suffix('\n')?.to_owned())).await
}

fn signal(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).expect("not zero"), signal).expect("it lives");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_is_closed_to_other_sites_and_users() {
    let site = Site::start(1).await;
    let browser = script(&site, "browser", r#"echo "$@" > arguments"#);
    let exposed = finish(&mut site.command("ui --no-browser --listen 0.0.0.0:0")).await;
    assert_eq!(exposed.code, Some(64), "{exposed:?}");
    let mut page = Page::open(site.command("ui").env("BROWSER", browser)).await;
    let base = page.base.as_str();
    let (origin, secret) = base.rsplit_once('/').expect("a secret");
    let file = line_of(&site, "arguments").await;
    assert!(!file.contains(secret), "{file}");
    assert!(fs::read_to_string(&file).expect("a file").contains(base));
    assert_eq!(fs::metadata(&file).expect("a file").mode() & 0o777, 0o600);

    let guess = format!("{origin}/{:032}", 0);
    let from_file = [
        ("sec-fetch-site", "cross-site"),
        ("sec-fetch-mode", "navigate"),
        ("sec-fetch-dest", "document"),
    ];
    for (status, method, base, path, headers) in [
        (200, Method::GET, base, "/ui", &from_file[..]),
        (200, Method::GET, origin, "/ui/main.js", &[]),
        (200, Method::GET, base, "/v1/locks", &[]),
        (403, Method::GET, origin, "/ui", &[]),
        (403, Method::GET, origin, "/ui/live", &[]),
        (403, Method::GET, origin, "/v1/locks", &[]),
        (403, Method::GET, &guess, "/v1/locks", &[]),
        (403, Method::POST, origin, "/v1/locks/a/break", &[]),
        (
            403,
            Method::GET,
            base,
            "/v1/locks",
            &[("host", "rebound.example")],
        ),
        (
            403,
            Method::GET,
            base,
            "/v1/locks",
            &[("sec-fetch-site", "same-site")],
        ),
        (
            403,
            Method::POST,
            base,
            "/v1/locks/a/break",
            &[("origin", "http://127.0.0.1:1")],
        ),
        (403, Method::GET, base, "/v1/backup", &[]),
        (403, Method::POST, base, "/v1/cluster/finalize", &[]),
    ] {
        let mut request = client().request(method, format!("{base}{path}"));
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.send().await.expect("a response");
        assert_eq!(response.status(), status, "{base}{path} {headers:?}");
        assert!(!response.headers().contains_key("set-cookie"));
    }
    signal(page.process.id().expect("it runs"), Signal::INT);
    assert!(
        in_time(page.process.wait())
            .await
            .expect("it ends")
            .success()
    );
    assert!(!Path::new(&file).exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_and_its_breaks_follow_the_leader() {
    let mut site = Site::start(3).await;
    claim(&site.shop, "c", json!({ "lock": "cart" })).await;
    site.make_follower().await;
    let follower = Page::open(&mut site.command("ui --no-browser --this-node")).await;
    let status: Value = follower
        .get("/v1/cluster")
        .await
        .json()
        .await
        .expect("JSON");
    assert_eq!(status["node"], 1);
    let url = format!("{}/v1/locks/shop%2Fcart/break", follower.base);
    let request = || {
        client()
            .post(&url)
            .json(&json!({ "reason": "from the page", "force": true }))
            .send()
    };
    until("a break", async || {
        request().await.ok().filter(|it| it.status() == 200)
    })
    .await;
    until("its record", async || {
        site.stdout("history @node").await.find("from the page")
    })
    .await;

    let page = Page::open(&mut site.command("ui --no-browser")).await;
    let first = page.leader().await;
    site.cluster.kill(first);
    assert_ne!(page.leader().await, first);
    page.assert_streams().await;
}

/// The pod is this machine. tests/deploy/k8s uses the real kubectl.
const KUBECTL: &str = r#"case "$1 $2" in
"--namespace=locks exec") echo $$ > exec; shift 7; exec "$BINARY" "$@";;
"--namespace=locks port-forward") echo $$ > forward; echo "Forwarding from 127.0.0.1$5 -> ${5#:}"; exec /bin/sleep 300;;
*) echo "no such namespace" >&2; exit 1;;
esac"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn through_kubectl_the_page_outlives_a_forward_but_not_its_pod() {
    let site = Site::start(1).await;
    script(&site, "kubectl", KUBECTL);
    let orphan = finish(&mut site.command("ui --no-browser --until-eof")).await;
    assert_eq!(orphan.code, Some(0), "{orphan:?}");
    let command = |namespace: &str| {
        let mut command = site.command(&format!("ui --no-browser --kubernetes {namespace}"));
        command.env("PATH", site.dir.path()).env("BINARY", BINARY);
        command
    };
    let refused = finish(&mut command("other")).await;
    assert!(
        refused.code == Some(69) && refused.stderr.contains("no such namespace"),
        "{refused:?}"
    );

    let mut page = Page::open(&mut command("locks")).await;
    let pid = async |file| line_of(&site, file).await.parse::<u32>().expect("a pid");
    let first = pid("forward").await;
    signal(first, Signal::KILL);
    until("a new forward", async || {
        (pid("forward").await != first).then_some(())
    })
    .await;
    page.assert_streams().await;
    signal(pid("exec").await, Signal::KILL);
    assert_eq!(
        in_time(page.process.wait()).await.expect("it ends").code(),
        Some(69)
    );
}
