//! How `sidelock run` stops a job: which processes get a signal, and how much time they have.

use std::time::Duration;

use rustix::process::{Signal, kill_process};
use sidelock::platform::clock::{BootClock, Clock};

use crate::fake_sidecar::{Behavior, FakeSidecar, sidelock};
use crate::operate::Dev;
use crate::run::{assert_gone, is_gone, output};
use crate::running_job::{DAEMON, RunningJob, SU};

const LEASE_MS: u64 = 3_000;

/// Waits for two renewals, during which the lock must not be released.
fn assert_stays_held(sidecar: &FakeSidecar) {
    sidecar.wait_for_more("POST", sidecar.count("POST") + 1);
    assert_eq!(sidecar.count("DELETE"), 0);
}

#[test]
fn a_worker_behind_su_gets_sigterm_and_keeps_the_lock_after_a_signal_has_ended_su() {
    for signal in [Signal::TERM, Signal::HUP] {
        let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
        let script = format!("{DAEMON}; exec {SU} 'sh -c \"$WORKER\"; true'");
        let mut job = RunningJob::start(sidecar.run().arg("x"), &script);
        let (daemon, _worker) = (job.printed_id(), job.printed_id());
        job.signal(signal);
        assert_eq!(job.line(), "term");
        assert_stays_held(&sidecar);
        job.enter_line();
        assert_eq!(job.end().0, Some(128 + signal.as_raw()));
        assert!(!is_gone(daemon));
        kill_process(daemon, Signal::KILL).expect("it is ours");
    }
}

#[test]
fn sigterm_reaches_the_children_that_a_worker_behind_su_is_just_starting() {
    let sidecar = FakeSidecar::start(Behavior::Good, 600_000);
    // Each process starts the next one, so a list of them is soon out of date.
    let worker = "relay() { [ $1 = 10 ] && echo ready; [ $1 = 300 ] || relay $(($1 + 1)) & exec sleep 600; }; relay 0";
    for _ in 0..3 {
        let mut job = RunningJob::start(sidecar.run().arg("x"), &format!("exec {SU} '{worker}'"));
        assert_eq!(job.line(), "ready");
        job.signal(Signal::TERM);
        assert_eq!(job.end().0, Some(128 + Signal::TERM.as_raw()));
    }
}

#[test]
fn a_worker_behind_su_is_killed_when_the_lock_is_lost() {
    let sidecar = FakeSidecar::start(Behavior::Revoke, 600_000);
    let script = format!("{SU} 'trap \"\" TERM; echo $$; exec sleep 600'");
    // No grace outlasts the lock by more than half a second.
    let mut job = RunningJob::start(sidecar.run().args(["--stop-grace=3m", "x"]), &script);
    let worker = job.printed_id();
    sidecar.revoke();
    assert_eq!(job.end().0, Some(75));
    assert_gone(worker);
}

#[test]
fn a_daemon_can_detach_after_a_reload_and_can_be_started_by_a_trap() {
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    let attached = "setsid sh -c 'echo $$; exec sleep 600 >&- 2>&-' & wait; exit 0";
    // The trap comes second: a child that still has the handler of its shell loses the signal.
    let from_trap = "sleep 600 & trap 'eval \"$DAEMON\"; exit 0' TERM; echo ready; wait";
    let reloading = format!("trap : HUP; {attached}");
    for (script, signal) in [(&*reloading, Signal::HUP), (from_trap, Signal::TERM)] {
        let mut job = RunningJob::start(sidecar.run().env("DAEMON", DAEMON).arg("x"), script);
        let first = job.line();
        job.signal(signal);
        let daemon = match first.as_str() {
            "ready" => job.printed_id(),
            id => crate::run::pid(id),
        };
        assert_eq!(job.end().0, Some(0));
        assert!(!is_gone(daemon));
        kill_process(daemon, Signal::KILL).expect("it is ours");
    }
}

#[test]
fn the_job_of_an_inner_run_gets_one_sigterm() {
    let [outer, inner] = [(); 2].map(|()| FakeSidecar::start(Behavior::Good, LEASE_MS));
    let script = format!(
        "\"$SIDELOCK\" run --url {} y -- sh -c \"$WORKER\"; true",
        inner.url
    );
    let mut run = outer.run();
    run.env("SIDELOCK", env!("CARGO_BIN_EXE_sidelock")).arg("x");
    let mut job = RunningJob::start(&run, &script);
    job.printed_id();
    job.signal(Signal::TERM);
    assert_eq!(job.line(), "term");
    assert_stays_held(&outer);
    job.enter_line();
    assert_eq!(job.end().0, Some(128 + 15));
    assert_eq!((outer.count("DELETE"), inner.count("DELETE")), (1, 1));
}

#[test]
fn with_the_option_only_the_command_gets_signals_until_it_has_ended() {
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    let script = "trap 'echo heard' HUP USR1 TERM; trap 'exit 5' USR2
        sh -c \"$WORKER\" & until wait; do :; done";
    let mut job = RunningJob::start(sidecar.run().args(["--signal-command-only", "x"]), script);
    let worker = job.printed_id();
    for signal in [Signal::HUP, Signal::USR1, Signal::TERM] {
        job.signal(signal);
        assert_eq!(job.line(), "heard");
    }
    assert_stays_held(&sidecar);
    assert!(!is_gone(worker));
    job.signal(Signal::USR2);
    assert_eq!(job.line(), "term");
    job.enter_line();
    assert_eq!(job.end().0, Some(5));
}

#[test]
fn with_the_option_the_guard_also_signals_the_command_first() {
    let sidecar = FakeSidecar::start(Behavior::Good, 600_000);
    let script = "trap 'sleep 0.2; echo heard; exit' TERM; sh -c \"$WORKER\" & wait";
    let options = ["--signal-command-only", "--stop-grace=3m", "x"];
    let mut job = RunningJob::start(sidecar.run().args(options), script);
    job.printed_id();
    // Before this request, `run` reports the id of the command to the guard.
    sidecar.wait_for("GET");
    job.signal(Signal::KILL);
    assert_eq!([job.line(), job.line()], ["heard", "term"]);
    job.enter_line();
    job.end();
}

#[test]
fn the_grace_before_max_hold_can_be_longer_than_the_lease() {
    let sidecar = FakeSidecar::start(Behavior::Good, LEASE_MS);
    let started_at = BootClock.now();
    let options = ["--max-hold=12s", "--stop-grace=4s", "x"];
    let mut job = RunningJob::start(sidecar.run().args(options), "exec sh -c \"$WORKER\"");
    job.printed_id();
    assert_eq!(job.line(), "term");
    let renewals = sidecar.count("POST");
    let (code, message) = job.end();
    assert!(BootClock.now().since(started_at) >= Duration::from_millis(11_800));
    assert!(sidecar.count("POST") > renewals);
    assert_eq!(code, Some(75));
    assert!(message.ends_with("--max-hold is over\n"), "{message}");
    assert!(!message.contains("warning"), "{message}");
}

#[test]
fn a_grace_that_the_lease_cannot_spare_gets_a_warning() {
    let sidecar = FakeSidecar::start(Behavior::Good, 30_000);
    for (grace, code, note) in [
        ("10s", 0, ""),
        ("1m", 0, "cut to 10000 ms, a third of --ttl"),
        ("soon", 64, "--stop-grace"),
    ] {
        let output = output(sidecar.run().args(["--stop-grace", grace, "x", "true"]));
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{message}");
        assert!(message.contains(note), "{message}");
        assert_eq!(message.is_empty(), note.is_empty(), "{message}");
    }
}

#[test]
fn the_maximum_hold_time_of_a_policy_leaves_the_grace_and_is_named() {
    let dev = Dev::start(&[]);
    let policies = tempfile::NamedTempFile::new().expect("a file");
    let text = "policies:\n- prefix: limited/\n  max_hold_ms: 12000\n";
    std::fs::write(&policies, text).expect("it is ours");
    let mut apply = sidelock();
    apply.args(["policies", "apply", "--core-url", &dev.core_url]);
    let applied = output(apply.arg(policies.path()));
    assert!(applied.status.success(), "{applied:?}");
    let script = "trap 'sleep 0.5; echo cleaned; exit' TERM; sleep 600 & wait";
    let output = dev.run_command(&["run", "limited/job", "sh", "-c", script]);
    assert_eq!(output.status.code(), Some(75));
    assert_eq!(output.stdout, b"cleaned\n", "{output:?}");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(message.contains("policy (max_hold_ms)"), "{message}");
}
