//! Several hosts on this machine: network namespaces behind one switch. Connections between two hosts can be cut.
//!
//! Cut packets vanish without an error, as in a real network. This needs root and `ip`.

use std::fmt::Display;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};

use sidelock_testkit::environment::clean_command;

/// No host has this address, so packets to it are lost.
const UNUSED_MAC: &str = "02:00:00:00:00:01";

/// Hosts 10.0.0.1, 10.0.0.2 and so on.
pub struct Net {
    name: String,
    hosts: u16,
}

impl Net {
    /// All hosts reach each other.
    pub fn new(hosts: u16) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let net = Self {
            name: format!("sl{}-{number}", std::process::id()),
            hosts,
        };
        let switch = net.namespace(0);
        ip(&["netns", "add", &switch]);
        ip(&[
            "-n", &switch, "link", "add", "name", "switch0", "type", "bridge",
        ]);
        ip(&["-n", &switch, "link", "set", "switch0", "up"]);
        for host in 1..=hosts {
            let (namespace, port) = (net.namespace(host), format!("p{host}"));
            ip(&["netns", "add", &namespace]);
            ip(&["-n", &namespace, "link", "set", "lo", "up"]);
            ip(&[
                "-n", &namespace, "link", "add", "eth0", "type", "veth", "peer", "name", &port,
                "netns", &switch,
            ]);
            ip(&[
                "-n",
                &namespace,
                "addr",
                "add",
                &format!("{}/24", address(host)),
                "dev",
                "eth0",
            ]);
            ip(&["-n", &namespace, "link", "set", "eth0", "up"]);
            ip(&[
                "-n", &switch, "link", "set", &port, "master", "switch0", "up",
            ]);
        }
        net
    }

    /// The words to put before a command that is to run on a host.
    pub fn launcher(&self, host: impl Display) -> [String; 4] {
        ["ip", "netns", "exec", &self.namespace(host)].map(str::to_owned)
    }

    /// Sidelock's binary on a host.
    pub fn on(&self, host: u16) -> Command {
        let [program, arguments @ ..] = self.launcher(host);
        let mut command = clean_command(program);
        command.args(arguments).arg(env!("CARGO_BIN_EXE_sidelock"));
        command
    }

    /// Packets between two hosts are lost from now on.
    pub fn cut(&self, one: u16, other: u16) {
        for (from, to) in [(one, other), (other, one)] {
            let namespace = self.namespace(from);
            let to = address(to);
            ip(&[
                "-n",
                &namespace,
                "neigh",
                "replace",
                &to,
                "lladdr",
                UNUSED_MAC,
                "dev",
                "eth0",
                "nud",
                "permanent",
            ]);
        }
    }

    /// Packets between two hosts arrive again.
    pub fn restore(&self, one: u16, other: u16) {
        for (from, to) in [(one, other), (other, one)] {
            let namespace = self.namespace(from);
            ip(&[
                "-n",
                &namespace,
                "neigh",
                "del",
                &address(to),
                "dev",
                "eth0",
            ]);
        }
    }

    fn namespace(&self, host: impl Display) -> String {
        format!("{}-{host}", self.name)
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for host in 0..=self.hosts {
            let namespace = self.namespace(host);
            // If the setup failed, some of them do not exist.
            Command::new("ip")
                .args(["netns", "del", &namespace])
                .output()
                .ok();
        }
    }
}

/// The address of a host.
pub fn address(host: u16) -> String {
    format!("10.0.0.{host}")
}

fn ip(arguments: &[&str]) -> Output {
    let output = Command::new("ip").args(arguments).output();
    let output = output.expect("iproute2 is installed");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success(),
        "ip {arguments:?} (as root?): {message}"
    );
    output
}
