//! `sidelock dev`, servers and operator commands as real processes.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sidelock_testkit::cluster::child::{TimedChild, TimedCommand, TimedPipe};
use sidelock_testkit::cluster::ports::free_port;
use sidelock_testkit::cluster::wait::WAIT_MAX;

use crate::fake_sidecar::sidelock;
use crate::panics;

/// A running `sidelock dev`.
pub struct Dev {
    process: Child,
    pub url: String,
    /// The operator address of its node.
    pub core_url: String,
    log: tempfile::NamedTempFile,
}

impl Dev {
    pub fn start(arguments: &[&str]) -> Self {
        let log = tempfile::NamedTempFile::new().expect("a log");
        let mut process = sidelock()
            .args(["dev", "--http", "localhost:0"])
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(log.reopen().expect("it can be opened again"))
            .spawn()
            .expect("it starts");
        let mut stdout = process.stdout.take().expect("it is piped");
        let mut lines = BufReader::new(TimedPipe(&mut stdout)).lines();
        let line = lines.next().expect("a welcome").expect("text");
        let url = line.strip_prefix("Sidelock is ready on ");
        let url = url.expect("the welcome names the address");
        let url = url.replace("localhost", "127.0.0.1");
        let core_url = lines.find_map(|line| {
            let line = line.expect("text");
            Some(line.split_once("--core-url ")?.1.to_owned())
        });
        let core_url = core_url.expect("the welcome names the operator address");
        // Read the rest, or the process would block on a full pipe.
        std::thread::spawn(move || std::io::copy(&mut stdout, &mut std::io::sink()));
        Self {
            process,
            url,
            core_url,
            log,
        }
    }

    pub fn run_command(&self, arguments: &[&str]) -> Output {
        let output = sidelock()
            .args(arguments)
            .env("SIDELOCK_URL", &self.url)
            .output_in_time();
        output.expect("it runs")
    }

    pub fn json(&self, arguments: &[&str]) -> Value {
        let output = self.run_command(arguments);
        serde_json::from_slice(&output.stdout)
            .unwrap_or_else(|error| panic!("{arguments:?}: {error}: {output:?}"))
    }

    /// Holds a lock with a command that waits for the end of its input.
    fn hold(&self, arguments: &[&str]) -> Child {
        let mut run = sidelock()
            .arg("run")
            .args(arguments)
            .args(["--", "sh", "-c", "echo $SIDELOCK_CLAIM; read line; exit 0"])
            .env("SIDELOCK_URL", &self.url)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        let mut line = String::new();
        let stdout = run.stdout.as_mut().expect("it is piped");
        BufReader::new(TimedPipe(stdout))
            .read_line(&mut line)
            .expect("a line");
        assert!(line.starts_with("run-"), "{line}");
        run
    }

    fn stop(mut self, signal: Signal) -> Option<i32> {
        let id = Pid::from_raw(self.process.id().cast_signed()).expect("not zero");
        kill_process(id, signal).expect("it lives");
        self.process.wait_in_time().expect("it ends").code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Already gone after `stop`.
        self.process.kill().ok();
        self.process.wait().ok();
        panics::none_in(self.log.path());
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn operators_list_get_verify_and_break() {
    let dev = Dev::start(&[]);
    let mut run = dev.hold(&["orders/42"]);
    // Keep stdin open: `wait` would close it, and the command would end by itself.
    let _stdin = run.stdin.take();

    let list = dev.json(&["locks", "list", "--json", "--prefix", "orders/"]);
    let lock = &list["items"][0];
    assert_eq!(
        (&lock["name"], &lock["state"]),
        (&json!("orders/42"), &json!("held"))
    );
    let token = lock["holders"][0]["token"].to_string();
    for (arguments, word) in [
        (&["locks", "list"][..], "orders/42"),
        (&["locks", "get", "orders/42"], "holds"),
        (
            &["locks", "why", "orders/42"],
            "orders/42: held by sh (run-",
        ),
        (&["locks", "why", "nobody"], "nobody: free"),
        (&["claims", "list"], "granted"),
        (&["locks", "verify", "orders/42", &token], "current, held"),
    ] {
        let output = dev.run_command(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {output:?}");
        assert!(
            text(&output.stdout).contains(word),
            "{arguments:?}: {output:?}"
        );
    }

    let all = dev.run_command(&["locks", "list"]);
    assert_eq!(text(&all.stderr), "", "current, and all of them");

    for json in [&["-o", "json"][..], &["--json"]] {
        let why = dev.json(&[&["locks", "why", "orders/42"], json].concat());
        assert_eq!(why["holders"][0]["token"].to_string(), token);
        assert_eq!(why["history"][0]["event"], "granted", "{why}");
    }

    let broken = dev.run_command(&["locks", "break", "orders/42", "--reason", "a test"]);
    assert_eq!(broken.status.code(), Some(0), "{broken:?}");
    // `run` notices it and stops its command.
    assert_eq!(run.wait_in_time().expect("it ends").code(), Some(75));
    // `run` may end before a lost claim's release is committed. The sidecar's next claim is committed after that release.
    let next = dev.run_command(&["run", "other", "--", "true"]);
    assert_eq!(next.status.code(), Some(0), "{next:?}");
    let list = dev.json(&["locks", "list", "--json"]);
    assert_eq!(list["items"], json!([]));
}

#[test]
fn the_history_names_holders_and_can_be_followed() {
    let dev = Dev::start(&[]);
    for lock in ["orders/42", "other", "orders/43"] {
        let output = dev.run_command(&["run", lock, "--", "true"]);
        assert_eq!(output.status.code(), Some(0), "{output:?}");
    }
    let events = |arguments: &[&str]| {
        let history = dev.json(&[&["history", "--json"], arguments].concat());
        let items = history["items"].as_array().expect("items").iter();
        let events = items.map(|item| {
            let text = |value: &Value| value.as_str().expect("text").to_owned();
            (text(&item["event"]), text(&item["locks"][0]["name"]))
        });
        events.collect::<Vec<_>>()
    };
    let record = |event: &str, lock: &str| (event.to_owned(), lock.to_owned());
    let one = [record("granted", "orders/42"), record("ended", "orders/42")];
    assert_eq!(events(&["orders/42"]), one);
    assert_eq!(events(&["orders/"]).len(), 4);
    assert_eq!(events(&["--since", "1h"]).len(), 6);
    assert_eq!(events(&["orders/4"]), []);
    let lines = text(&dev.run_command(&["history"]).stdout);
    assert_eq!(lines.lines().count(), 6, "{lines}");
    assert!(lines.contains("released, waited "), "{lines}");

    let mut follow = sidelock()
        .args(["history", "other", "--follow", "--json"])
        .env("SIDELOCK_URL", &dev.url)
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut lines = BufReader::new(TimedPipe(follow.stdout.take().expect("it is piped"))).lines();
    let mut next = || -> Value {
        let line = lines.next().expect("a line").expect("text");
        serde_json::from_str(&line).expect("a record")
    };
    assert_eq!(
        (next()["event"].take(), next()["event"].take()),
        (json!("granted"), json!("ended"))
    );
    let output = dev.run_command(&["locks", "list"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let mut holder = dev.hold(&["other"]);
    assert_eq!(next()["event"], "granted");
    follow.kill().expect("it runs");
    follow.wait_in_time().expect("it ends");
    drop(holder.stdin.take());
    holder.wait_in_time().expect("it ends");
}

#[test]
fn an_outdated_token_exits_with_1_and_a_bad_name_with_64() {
    let dev = Dev::start(&[]);
    let first = dev.run_command(&["run", "a", "--", "sh", "-c", "echo $SIDELOCK_FENCING_TOKEN"]);
    let token = text(&first.stdout).trim().to_owned();
    assert_eq!(
        dev.run_command(&["run", "a", "true"]).status.code(),
        Some(0)
    );
    let verified = dev.run_command(&["locks", "verify", "a", &token]);
    assert_eq!(verified.status.code(), Some(1), "{verified:?}");
    assert!(
        text(&verified.stdout).contains("outdated, not held"),
        "{verified:?}"
    );
    let bad = dev.run_command(&["locks", "get", &"x".repeat(513)]);
    assert_eq!(bad.status.code(), Some(64), "{bad:?}");
    let held = dev.hold(&["a"]);
    let conflict = dev.run_command(&["run", "-n", "-E", "9", "a", "true"]);
    assert_eq!(conflict.status.code(), Some(9));
    drop(held);
}

#[test]
fn a_paused_sidecar_ends_the_command_before_the_lock_is_lost() {
    let mut dev = Dev::start(&[]);
    let mut run = dev.hold(&["--ttl", "2s", "a"]);
    // Keep stdin open: `wait` would close it, and the command would end by itself.
    let _stdin = run.stdin.take();
    let id = Pid::from_raw(dev.process.id().cast_signed()).expect("not zero");
    kill_process(id, Signal::STOP).expect("it lives");
    let ended = run.wait_in_time().expect("it ends").code();
    kill_process(id, Signal::CONT).expect("it lives");
    assert_eq!(ended, Some(75));
    assert!(dev.process.try_wait().expect("it can be output").is_none());
}

#[test]
fn tokens_keep_growing_after_a_restart_with_a_data_dir() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    let socket: PathBuf = directory.path().join("sidelock.sock");
    let start = || {
        let (data, socket) = (path(&data), path(&socket));
        Dev::start(&["--data-dir", data, "--socket", socket])
    };
    let token = |dev: &Dev| -> u64 {
        let url = format!("unix:{}", socket.display());
        let output = sidelock()
            .args([
                "run",
                "--url",
                &url,
                "a",
                "--",
                "sh",
                "-c",
                "echo $SIDELOCK_FENCING_TOKEN",
            ])
            .output_in_time()
            .expect("it runs");
        assert_eq!(output.status.code(), Some(0), "{}: {output:?}", dev.url);
        text(&output.stdout).trim().parse().expect("a token")
    };
    let dev = start();
    let first = token(&dev);
    assert_eq!(dev.stop(Signal::TERM), Some(0), "a graceful stop");
    // A process that was killed leaves its socket file. The next one replaces it.
    let dev = start();
    let second = token(&dev);
    assert_eq!(dev.stop(Signal::KILL), None);
    let third = token(&start());
    assert!(first < second && second < third, "{first} {second} {third}");
}

#[test]
fn dev_accepts_another_host_only_with_allow_host() {
    for (options, status) in [(&[][..], "403"), (&["--allow-host", "pod-1:9"], "200")] {
        let dev = Dev::start(options);
        let address = dev.url.trim_start_matches("http://");
        assert_eq!(get_status(address, "/v1/mode"), status);
    }
}

#[test]
fn the_error_names_a_port_that_is_in_use() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("it is bound").to_string();
    for command in [
        &["dev", "--http", &address][..],
        &["sidecar", "--core", "127.0.0.1:1", "--http", &address],
    ] {
        let output = sidelock().args(command).output_in_time().expect("it runs");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(text(&output.stderr).contains(&address), "{output:?}");
    }
}

#[test]
fn the_admin_address_serves_probes_only_and_for_any_host() {
    let admin = free_address();
    let mut command: Command = sidelock();
    command.args([
        "sidecar",
        "--core",
        "127.0.0.1:1",
        "--http",
        "127.0.0.1:0",
        "--admin",
        &admin,
    ]);
    let mut process = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(TimedPipe(process.stderr.take().expect("it is piped"))).lines();
    let up = lines.any(|line| line.is_ok_and(|line| line.contains("probes")));
    assert!(up, "it ended");
    // Probes succeed although no node answers: an outage of the cluster must not restart all pods.
    for (target, status) in [
        ("/livez", "200"),
        ("/readyz", "200"),
        ("/metrics", "200"),
        ("/v1/mode", "404"),
        ("/v1/claims", "404"),
    ] {
        assert_eq!(get_status(&admin, target), status, "{target}");
    }
    process.kill().expect("it lives");
    process.wait_in_time().expect("it ends");
}

#[test]
fn the_socket_has_its_permissions_before_clients_can_connect() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("sidelock.sock");
    let own = std::fs::metadata(directory.path()).expect("it is there");
    let owner = format!("{}:{}", own.uid(), own.gid());
    let mut command: Command = sidelock();
    command
        .args(["sidecar", "--core", "127.0.0.1:1", "--http", "127.0.0.1:0"])
        .args(["--socket", path(&socket), "--socket-mode", "0620"])
        .args(["--socket-owner", &owner]);
    let mut process = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(TimedPipe(process.stderr.take().expect("it is piped"))).lines();
    let up = lines.any(|line| line.is_ok_and(|line| line.contains("listening")));
    assert!(up, "it ended");
    let found = std::fs::metadata(&socket).expect("a socket");
    assert_eq!(found.permissions().mode() & 0o777, 0o620);
    let here = std::fs::read_dir(directory.path())
        .expect("it is there")
        .count();
    assert_eq!(here, 1, "nothing else is left there");
    process.kill().expect("it lives");
    process.wait_in_time().expect("it ends");
    // The option needs --socket.
    let output = sidelock()
        .args(["sidecar", "--core", "127.0.0.1:1", "--socket-mode", "0660"])
        .output_in_time();
    assert_eq!(output.expect("it runs").status.code(), Some(64));
}

#[test]
fn only_a_node_with_the_portable_implementation_warns_that_it_is_for_development() {
    let file = tempfile::NamedTempFile::new().unwrap();
    // A file cannot be a data directory, so the node ends by itself.
    let arguments = ["core", "--node-id", "1", "--peers", "1=127.0.0.1:1"];
    let mut node = sidelock();
    node.args(arguments).arg("--data-dir").arg(file.path());
    let log = text(&node.output_in_time().unwrap().stderr);
    assert!(log.contains(path(file.path())), "{log}");
    let warns = log.contains("for development only");
    assert_eq!(warns, cfg!(feature = "portable"), "{log}");
}

#[test]
fn http_none_serves_only_the_socket() {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("sidelock.sock");
    let sidecar = ["sidecar", "--core", "127.0.0.1:1", "--http", "none"];
    let mut command: Command = sidelock();
    command.args(sidecar).args(["--socket", path(&socket)]);
    let mut process = command.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(TimedPipe(process.stderr.take().expect("it is piped"))).lines();
    let up = lines.any(|line| line.is_ok_and(|line| line.contains("listening on unix:")));
    assert!(up, "it ended");
    let healthy = sidelock()
        .args(["healthcheck", &format!("unix:{}", path(&socket))])
        .status_in_time();
    assert!(healthy.expect("it runs").success());
    assert_eq!(listening(process.id()), 0, "TCP ports");
    process.kill().expect("it lives");
    process.wait_in_time().expect("it ends");
    let status = sidelock().args(sidecar).status_in_time();
    assert_eq!(
        status.expect("it runs").code(),
        Some(64),
        "no app could reach it"
    );
}

/// The number of TCP ports on which a process listens.
fn listening(process: u32) -> usize {
    let open = std::fs::read_dir(format!("/proc/{process}/fd")).expect("it lives");
    let links = open.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let sockets: Vec<String> = links
        .filter_map(|link| {
            let name = link.to_str()?.strip_prefix("socket:[")?;
            Some(name.trim_end_matches(']').to_owned())
        })
        .collect();
    let tables = ["tcp", "tcp6"].map(|table| {
        std::fs::read_to_string(format!("/proc/{process}/net/{table}")).unwrap_or_default()
    });
    let lines = tables.iter().flat_map(|table| table.lines());
    let fields = lines.map(|line| line.split_whitespace().collect::<Vec<_>>());
    let listens = |fields: &Vec<&str>| {
        fields.get(3) == Some(&"0A") && sockets.iter().any(|it| fields.get(9) == Some(&it.as_str()))
    };
    fields.filter(listens).count()
}

/// Sends a GET with an unknown `Host`. Returns the status.
fn get_status(address: &str, target: &str) -> String {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("not zero");
    let request = format!("GET {target} HTTP/1.1\r\nHost: pod-1:9\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("it answers");
    answer.split(' ').nth(1).unwrap_or_default().to_owned()
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

fn path(path: &Path) -> &str {
    path.to_str().expect("temporary paths are text")
}
