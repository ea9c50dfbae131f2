//! Runs a program in namespaces of its own, so that its filters and mounts cannot touch the machine, and its processes end
//! with it.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::process::{Command, Stdio};

/// The network namespace of the process that has called [`isolated`].
const OUTER_NETWORK: &str = "SIDELOCK_OUTER_NETWORK";

/// The command ends when the thread that has started it ends.
pub fn isolated(program: impl AsRef<OsStr>) -> io::Result<Command> {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "unshare"]);
    if std::fs::metadata("/proc/self")?.uid() != 0 {
        command.arg("--map-root-user");
    }
    let path = std::env::var("PATH").unwrap_or_default();
    command
        .args(["--net", "--pid", "--mount-proc", "--kill-child"])
        .arg(program)
        .env("PATH", format!("{path}:/usr/sbin:/sbin"))
        .env(OUTER_NETWORK, std::fs::read_link("/proc/self/ns/net")?);
    Ok(command)
}

/// The error says why this machine cannot give a program namespaces with packet filters.
pub fn probe() -> io::Result<()> {
    let script = "ip link add name switch type bridge && ip link add name a type veth peer name b && nft -f -";
    let rules = "table ip probe { chain input { type filter hook input priority 0; \
                 ct mark 1 numgen random mod 2 0 counter reject with tcp reset; }; }\n";
    run_with_input(isolated("sh")?.args(["-c", script]), rules).map(drop)
}

/// Fails unless [`isolated`] has started this process.
pub(super) fn require_isolation() -> io::Result<()> {
    let own = std::fs::read_link("/proc/self/ns/net")?;
    let is_other_network = std::env::var_os(OUTER_NETWORK).is_some_and(|outer| outer != own);
    if is_other_network && std::process::id() == 1 {
        return Ok(());
    }
    Err(io::Error::other(
        "refusing to inject faults outside of a namespace of their own",
    ))
}

/// Runs a command that must succeed, and returns its output.
pub(super) fn run(command: &mut Command) -> io::Result<String> {
    run_with_input(command, "")
}

pub(super) fn run_with_input(command: &mut Command, input: &str) -> io::Result<String> {
    let program = command.get_program().display().to_string();
    let failed = |why: &str| io::Error::other(format!("{program}: {}", why.trim()));
    command.stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|why| failed(&why.to_string()))?;
    let written = child
        .stdin
        .take()
        .map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    written.transpose()?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
