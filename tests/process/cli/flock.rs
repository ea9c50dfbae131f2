//! Compares `sidelock run` with flock(1): what the command inherits, what it leaves behind, how it ends.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Output, Stdio};

use rustix::process::{Signal, kill_process, test_kill_process};
use sidelock_testkit::cluster::child::{TimedChild, TimedCommand};
use sidelock_testkit::environment::clean_command;

use crate::fake_sidecar::{Behavior, FakeSidecar, sidelock};
use crate::run::{assert_gone, first_line, output, pid};

const LEASE_MS: u64 = 10_000;

/// Runs a command under flock(1) and under `run`. `start` is a shell command that starts `"$@"`.
fn both(start: &str, command: &[&str]) -> [Output; 2] {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    // -o: the script does not see the descriptor of the lock.
    let mut flock = Command::new("flock");
    flock.arg("-o").arg(file.path());
    let mut run = sidecar.run();
    run.args(["x", "--"]);
    [flock, run].map(|wrapper| {
        let mut shell = clean_command("sh");
        shell.args(["-c", start, "sh"]).arg(wrapper.get_program());
        shell.args(wrapper.get_args()).args(command);
        shell.stdin(Stdio::null());
        output(&mut shell)
    })
}

#[test]
fn the_command_inherits_what_flock_passes_on() {
    for (start, script, printed) in [
        ("umask 027; \"$@\"", "umask", "0027"),
        (
            "ulimit -S -n 123; \"$@\"",
            "ulimit -S -n; test $(ulimit -H -n) != 123",
            "123",
        ),
        // The greatest value, so that it does not matter with which one the tests run.
        ("nice -n 19 \"$@\"", "nice", "19"),
        ("cd /usr; \"$@\"", "pwd", "/usr"),
        ("A='b c' \"$@\"", "echo \"$A\"", "b c"),
        (
            "env --ignore-signal=TERM --ignore-signal=USR1 \"$@\"",
            "kill -TERM $$; kill -USR1 $$; echo alive",
            "alive",
        ),
        // With SIGCHLD ignored, the kernel would keep no exit codes.
        (
            "env --ignore-signal=CHLD \"$@\"; echo $?",
            "sh -c 'exit 3'; exit $?",
            "3",
        ),
        ("\"$@\" <&-; echo $?", "read line", "1"),
        ("printf 'a\\nb\\n' | \"$@\"", "read first; cat", "b"),
        ("\"$@\" | head -n 1", "yes", "y"),
        ("\"$@\" & wait $!; echo $?", "kill -TERM $$", "143"),
    ] {
        for (wrapper, output) in ["flock", "run"]
            .iter()
            .zip(both(start, &["sh", "-c", script]))
        {
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            assert_eq!(text.trim_end(), printed, "{wrapper}: {start}: {output:?}");
        }
    }
}

#[test]
fn the_command_inherits_only_the_descriptors_of_the_caller() {
    let start = "\"$@\" 7</dev/null 9>/dev/null";
    let [flock, run] = both(start, &["ls", "/proc/self/fd"]);
    assert_eq!(flock.stdout, run.stdout, "{run:?}");
    assert!(
        String::from_utf8_lossy(&run.stdout).contains("7\n"),
        "{run:?}"
    );
}

#[test]
fn blocked_signals_stay_blocked_and_the_end_of_the_command_is_noticed() {
    let blocked = "env --block-signal=USR2 --block-signal=CHLD \"$@\"";
    // Not in a shell, which would unblock them.
    for output in both(blocked, &["grep", "SigBlk", "/proc/self/status"]) {
        assert_eq!(output.stdout, b"SigBlk:\t0000000000010800\n", "{output:?}");
    }
}

#[test]
fn a_script_without_an_interpreter_is_run_by_sh() {
    let directory = tempfile::tempdir().expect("a directory");
    let script = directory.path().join("job");
    std::fs::write(&script, "echo $1; exit 4\n").expect("a file");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(&script, mode).expect("it is ours");
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    let mut flock = Command::new("flock");
    flock.arg(directory.path());
    let mut run = sidecar.run();
    run.args(["x", "--"]);
    for mut wrapper in [flock, run] {
        let output = output(wrapper.arg(&script).arg("one"));
        assert_eq!(output.status.code(), Some(4), "{output:?}");
        assert_eq!(output.stdout, b"one\n");
    }
}

#[test]
fn a_lock_that_is_held_is_no_message() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let mut holder = Command::new("flock")
        .arg(file.path())
        .args(["sh", "-c", "echo held; read line"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    assert_eq!(first_line(&mut holder), "held");
    let mut flock = Command::new("flock");
    flock.args(["-n", "-E", "0"]).arg(file.path());
    let sidecar = FakeSidecar::start(Behavior::Refuse(409, "lock-held"), LEASE_MS);
    let mut run = sidecar.run();
    run.args(["-n", "-E", "0", "x"]);
    for mut wrapper in [flock, run] {
        let output = output(wrapper.args(["echo", "ran"]));
        assert_eq!(output.status.code(), Some(0));
        assert!(
            output.stdout.is_empty() && output.stderr.is_empty(),
            "{output:?}"
        );
    }
    drop(holder.stdin.take());
    holder.wait_in_time().expect("it ends");
    // Wrong usage and outages do cause a message, whatever -E says.
    for (status, code, exit) in [
        (409, "semaphore-limit", 0),
        (403, "forbidden", 1),
        (503, "no-quorum", 69),
    ] {
        let sidecar = FakeSidecar::start(Behavior::Refuse(status, code), LEASE_MS);
        let output = output(sidecar.run().args(["-n", "-E", "0", "x", "true"]));
        assert_eq!(output.status.code(), Some(exit), "{code}");
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(code),
            "{output:?}"
        );
    }
}

#[test]
fn signals_that_were_ignored_at_the_start_stay_ignored() {
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    for name in ["HUP", "INT", "QUIT"] {
        let script = "trap 'exit 5' USR1; echo ready; while :; do sleep 0.05; done";
        let run = sidecar.run();
        let mut started = clean_command("env")
            .arg(format!("--ignore-signal={name}"))
            .arg(run.get_program())
            .args(run.get_args())
            .args(["x", "--", "sh", "-c", script])
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        assert_eq!(first_line(&mut started), "ready");
        let run = pid(&started.id().to_string());
        let signal = match name {
            "HUP" => Signal::HUP,
            "INT" => Signal::INT,
            _ => Signal::QUIT,
        };
        kill_process(run, signal).expect("it lives");
        // Signals are forwarded in the order of their numbers, so the ignored one would arrive first.
        kill_process(run, Signal::USR1).expect("it lives");
        assert_eq!(
            started.wait_in_time().expect("it ends").code(),
            Some(5),
            "{name}"
        );
    }
}

/// Reads a line from descriptor 3, because shells replace the standard input of background jobs.
const WORKER: &str = "sh -c 'echo $PPID; read line <&3; echo worker ended'";

#[test]
fn the_lock_is_held_until_all_that_the_command_has_started_has_ended() {
    // In the background, in a process group of its own, and after SIGTERM has killed the shell.
    let patient = "trap 'read line; echo worker ended; exit' TERM; echo \\$PPID; while :; do sleep 0.05; done";
    for (script, terminate, code) in [
        (format!("exec 3<&0; {WORKER} & exit 4"), false, 4),
        (
            format!("exec 3<&0; timeout 600 {WORKER} & exit 4"),
            false,
            4,
        ),
        (format!("sh -c \"{patient}\"; echo never"), true, 128 + 15),
    ] {
        // Only Linux can trace an orphan that has its own process group. docs/operate/install.md states that limit.
        if cfg!(feature = "portable") && script.contains("timeout") {
            continue;
        }
        let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
        let mut run = sidecar
            .run()
            .args(["--ttl", "500ms", "x", "--", "sh", "-c", &script])
            // As a shell starts a job. If the tests have a terminal, the portable build finds orphans by this group.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let parent = first_line(&mut run);
        if terminate {
            kill_process(pid(&run.id().to_string()), Signal::TERM).expect("it lives");
            assert_gone(pid(&parent));
        }
        let renewals = sidecar.count("POST");
        sidecar.wait_for_more("POST", renewals + 1);
        assert_eq!(sidecar.count("DELETE"), 0, "{script}");
        let mut stdin = run.stdin.take().expect("it is piped");
        stdin.write_all(b"go on\n").expect("it reads");
        let output = run.output_in_time().expect("it ends");
        assert_eq!(output.status.code(), Some(code), "{script}");
        assert_eq!(output.stdout, b"worker ended\n", "{script}");
        assert_eq!(sidecar.count("DELETE"), 1);
    }
}

#[test]
fn a_daemon_is_neither_waited_for_nor_ended() {
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    let script = "setsid sh -c 'echo $$; exec sleep 600 >&- 2>&-' & exit 0";
    let output = output(sidecar.run().args(["x", "--", "sh", "-c", script]));
    assert_eq!(output.status.code(), Some(0));
    let daemon = pid(String::from_utf8_lossy(&output.stdout).trim());
    test_kill_process(daemon).expect("it lives");
    kill_process(daemon, Signal::KILL).expect("it is ours");
}

#[test]
fn a_closed_stderr_does_not_change_the_exit_code() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut run = sidelock();
    let run = run.args(["run", "--url", "http://127.0.0.1:1", "x", "true"]);
    let status = run.stderr(writer).status_in_time().expect("it runs");
    assert_eq!(status.code(), Some(69));
}
