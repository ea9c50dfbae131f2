//! `sidelock dev` and the commands with their default ports, on a host of their own.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use sidelock_testkit::cluster::child::{TimedCommand, TimedPipe};

use crate::net::{Net, address};

struct Dev {
    process: Child,
    /// The command that the welcome suggests for the cluster's status.
    status_command: String,
}

impl Dev {
    fn start(net: &Net, dir: &tempfile::TempDir, arguments: &[&str]) -> Self {
        let mut command = net.on(1);
        command.arg("dev").args(arguments);
        let command = command.env("TMPDIR", dir.path()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("it starts");
        let stdout = process.stdout.as_mut().expect("it is piped");
        let mut lines = BufReader::new(TimedPipe(stdout)).lines();
        let status_command = lines.find_map(|line| {
            let line = line.expect("text");
            Some(line.strip_prefix("  Cluster ")?.trim().to_owned())
        });
        Self {
            process,
            status_command: status_command.expect("a welcome"),
        }
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn succeeds(net: &Net, dir: &tempfile::TempDir, line: &str) -> bool {
    let mut command = net.on(1);
    command.args(line.split(' ').skip(1));
    let status = command.current_dir(dir).status_in_time();
    status.expect("it runs").success()
}

#[test]
#[ignore = "slow: needs root and ip netns"]
fn commands_need_no_flags_and_only_loopback_serves_them() {
    let (net, dir) = (Net::new(1), tempfile::tempdir().unwrap());
    let exposed = ["--http", "0.0.0.0:5625", "--insecure-plaintext"];
    let dev = Dev::start(&net, &dir, &exposed);
    std::fs::write(dir.path().join("policies.yaml"), "policies: []").unwrap();
    assert_eq!(dev.status_command, "sidelock cluster status");
    for line in [
        "sidelock cluster status",
        "sidelock policies apply policies.yaml",
        "sidelock locks close db/ --reason test",
        "sidelock backup --out backup",
        "sidelock backup verify backup",
    ] {
        assert!(succeeds(&net, &dir, line), "{line}");
    }
    let remote = format!("sidelock healthcheck http://{}:5627", address(1));
    assert!(!succeeds(&net, &dir, &remote));
    assert!(succeeds(
        &net,
        &dir,
        "sidelock healthcheck http://127.0.0.1:5627"
    ));
}

#[test]
#[ignore = "slow: needs root and ip netns"]
fn processes_with_neighbouring_ports_run_side_by_side() {
    let (net, dir) = (Net::new(1), tempfile::tempdir().unwrap());
    // The first must leave port 5625 to the third, and the second has the default operator port.
    let addresses = ["localhost:5623", "localhost:5627", "localhost:5625"];
    let all = addresses.map(|http| Dev::start(&net, &dir, &["--http", http]));
    for dev in &all {
        assert!(dev.status_command.contains("--core-url http://127.0.0.1:"));
        assert!(succeeds(&net, &dir, &dev.status_command));
    }
}

#[test]
#[ignore = "slow: needs root and ip netns"]
fn the_variable_of_a_node_is_enough_while_no_sidecar_has_the_default_port() {
    let (net, dir) = (Net::new(1), tempfile::tempdir().unwrap());
    let dev = Dev::start(&net, &dir, &["--http", "localhost:5623"]);
    let (_, url) = dev.status_command.rsplit_once(' ').expect("a URL");
    assert!(!succeeds(&net, &dir, "sidelock history"));
    let mut history = net.on(1);
    history.arg("history").env("SIDELOCK_CORE_URL", url);
    assert!(history.status_in_time().expect("it runs").success());
}
