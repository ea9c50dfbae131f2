//! `sidelock` on a terminal, which script(1) provides: prompts, Ctrl-C, Ctrl-Z, and the output of `sidelock dev`.

use std::io::{Read, Write};
use std::process::{Child, ExitStatus, Stdio};

use rustix::process::{Signal, kill_process};
use sidelock_testkit::cluster::child::{TimedChild, TimedPipe};
use sidelock_testkit::cluster::wait::until_blocking;
use sidelock_testkit::environment::clean_command;

use crate::fake_sidecar::{Behavior, FakeSidecar, with_default_signals};
use crate::operate::Dev;
use crate::run::{is_gone, pid};

/// A command on its own terminal.
struct Terminal {
    script: Child,
    shown: String,
}

impl Terminal {
    /// Runs a shell's command line, in which `$sidelock` is the binary and `$run` is `sidelock run x --`.
    fn start(line: &str) -> Self {
        let sidecar = FakeSidecar::start(Behavior::Good, 10_000);
        let run = sidecar.run();
        let words = run.get_args().map(|word| word.to_str().expect("text"));
        let words: Vec<&str> = words.collect();
        let program = run.get_program().to_str().expect("text");
        let mut script = clean_command("script");
        script.args(["--quiet", "--return", "--command", line, "/dev/null"]);
        let script = with_default_signals(&script)
            .env("SHELL", "/bin/sh")
            .env("run", format!("{program} {} x --", words.join(" ")))
            .env("sidelock", program)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let shown = String::new();
        Self { script, shown }
    }

    /// Waits until the terminal shows this, after all that was waited for before. Returns what it showed until then.
    fn wait_for(&mut self, text: &str) -> String {
        let mut stdout = TimedPipe(self.script.stdout.as_mut().expect("it is piped"));
        let mut byte = [0];
        while !self.shown.ends_with(text) {
            let read = stdout.read(&mut byte).expect("it is open");
            assert_eq!(read, 1, "no {text:?} after {:?}", self.shown);
            self.shown.push(char::from(byte[0]));
            assert!(self.shown.len() < 10_000, "no {text:?} in {:?}", self.shown);
        }
        let mut shown = std::mem::take(&mut self.shown);
        shown.truncate(shown.len() - text.len());
        shown
    }

    fn type_in(&mut self, keys: &str) {
        let stdin = self.script.stdin.as_mut().expect("it is piped");
        stdin.write_all(keys.as_bytes()).expect("it reads");
    }

    /// The rest of the output, and the exit status.
    fn end(mut self) -> (String, ExitStatus) {
        let mut rest = String::new();
        let mut stdout = TimedPipe(self.script.stdout.as_mut().expect("it is piped"));
        stdout.read_to_string(&mut rest).expect("text");
        (rest, self.script.wait_in_time().expect("it ends"))
    }
}

#[test]
fn the_command_can_prompt_on_a_terminal() {
    let mut terminal = Terminal::start(
        "$run sh -c 'stty -echo; printf \"Sure? \"; read x; stty echo; echo got-$x'",
    );
    terminal.wait_for("Sure? ");
    terminal.type_in("yes\n");
    let (shown, status) = terminal.end();
    assert!(shown.contains("got-yes"), "{shown}");
    assert_eq!(status.code(), Some(0));
}

#[test]
fn ctrl_c_reaches_the_command_once() {
    let count = "n=0; trap 'n=$((n+1)); echo heard-$n' INT; echo ready; read x; read x; exit 3";
    let mut terminal = Terminal::start(&format!(
        "exec $run sh -c \"{}\"",
        count.replace('$', "\\$")
    ));
    terminal.wait_for("ready");
    terminal.type_in("\u{3}");
    terminal.wait_for("heard-1");
    terminal.type_in("\n\n");
    let (shown, status) = terminal.end();
    assert!(!shown.contains("heard-2"), "{shown}");
    assert_eq!(status.code(), Some(3));
}

#[test]
fn the_lock_is_held_for_a_background_process_on_a_terminal() {
    // The worker reads a line after its shell has exited. If `run` had ended too, the terminal would be closed.
    let worker = "(while kill -0 $$ 2>&-; do sleep 0.05; done; echo alone; read line </dev/tty; echo got $line) &";
    let mut terminal =
        Terminal::start(&format!("exec $run sh -c 'trap \"\" HUP; {worker} exit 4'"));
    terminal.wait_for("alone");
    terminal.type_in("more\n");
    terminal.wait_for("got more");
    assert_eq!(terminal.end().1.code(), Some(4));
}

#[test]
fn ctrl_c_ends_a_script_and_not_only_its_command() {
    let mut terminal = Terminal::start("bash -c '$run sh -c \"echo ready; read x\"; echo next'");
    terminal.wait_for("ready");
    terminal.type_in("\u{3}");
    let (shown, status) = terminal.end();
    assert!(!shown.contains("next"), "{shown}");
    assert_eq!(status.code(), Some(128 + 2));
}

/// Continues the stopped command in bash, answers its prompt, and ends bash.
fn answer_after_fg(mut terminal: Terminal) {
    terminal.type_in("fg\n");
    // Bash shows what it continues, and would take what is typed before for a command.
    terminal.wait_for("got-$x'\r\n");
    terminal.type_in("yes\n");
    terminal.wait_for("got-yes");
    terminal.wait_for("prompt: ");
    terminal.type_in("exit\n");
    assert_eq!(terminal.end().1.code(), Some(0));
}

#[test]
fn ctrl_z_stops_it_and_fg_continues_it() {
    let mut terminal = Terminal::start("PS1='prompt: ' bash --norc -i");
    terminal.wait_for("prompt: ");
    // The quotes tell the typed text from the printed one.
    terminal.type_in("$run sh -c 'echo pid\"\"-$$-; read x; echo got-$x'\n");
    terminal.wait_for("pid-");
    let command = terminal.wait_for("-");
    terminal.type_in("\u{1a}");
    terminal.wait_for("Stopped");
    terminal.wait_for("prompt: ");
    // Bash waits for `run` only. The command would read the next key if it had not stopped yet.
    let stat = || std::fs::read_to_string(format!("/proc/{command}/stat")).expect("it lives");
    until_blocking("the stop of the command", || stat().contains(") T "));
    answer_after_fg(terminal);
}

#[test]
fn a_job_that_stays_suspended_ends_with_its_lease() {
    let mut terminal = Terminal::start("PS1='prompt: ' bash --norc -i");
    terminal.wait_for("prompt: ");
    terminal.type_in("$run sh -c 'echo pid\"\"-$$-; read x'\n");
    terminal.wait_for("pid-");
    let command = pid(&terminal.wait_for("-"));
    terminal.type_in("\u{1a}");
    terminal.wait_for("Stopped");
    until_blocking("the end of the command", || is_gone(command));
    terminal.type_in("fg; exit $?\n");
    terminal.wait_for("was lost");
    assert_eq!(terminal.end().1.code(), Some(75));
}

#[test]
fn ctrl_c_ends_a_worker_behind_su() {
    // No event shows that `run` has seen the worker. It looks at least once a second.
    let worker = "sleep 600 & trap 'echo ended; exit' TERM; sleep 3; echo ready; wait";
    let mut terminal = Terminal::start(&format!("exec $run setsid -fw sh -c \"{worker}\""));
    terminal.wait_for("ready");
    terminal.type_in("\u{3}");
    terminal.wait_for("ended");
    assert_eq!(terminal.end().1.code(), Some(128 + 2));
}

#[test]
fn sigterm_reaches_a_command_that_has_made_its_own_process_group() {
    let job = "timeout 600 sh -c 'echo ready; exec sleep 600'";
    let mut terminal = Terminal::start(&format!("echo pid-$$-; exec $run {job}"));
    terminal.wait_for("pid-");
    let run = pid(&terminal.wait_for("-"));
    terminal.wait_for("ready");
    kill_process(run, Signal::TERM).expect("it lives");
    assert_eq!(terminal.end().1.code(), Some(128 + Signal::TERM.as_raw()));
}

#[test]
fn a_job_that_survives_ctrl_c_can_still_leave_a_daemon() {
    // The daemon answers the end of `run`, whose id is `$PPID`. `run` has seen it within the first second.
    let daemon =
        "setsid sh -c 'while kill -0 \\$0 2>&-; do sleep 0.05; done; echo alive' \\$PPID &";
    let job = format!("trap 'echo heard' INT; {daemon} sleep 3; echo ready; read x; read x; true");
    let mut terminal = Terminal::start(&format!("trap : INT; $run sh -c \"{job}\"; sleep 600"));
    terminal.wait_for("ready");
    terminal.type_in("\u{3}");
    terminal.wait_for("heard");
    terminal.type_in("\n\n");
    terminal.wait_for("alive");
    terminal.type_in("\u{3}");
    terminal.end();
}

#[test]
fn a_background_job_can_prompt_after_fg() {
    let mut terminal = Terminal::start("PS1='prompt: ' bash --norc -i");
    terminal.wait_for("prompt: ");
    terminal.type_in("$run sh -c 'echo rea\"\"dy; read x; echo got-$x' &\n");
    terminal.wait_for("ready");
    // Bash reports that the job has stopped before it shows the next prompt, in the same words as `fg` below.
    terminal.type_in("until jobs | grep -q Stopped; do sleep 0.05; done; echo sto\"\"pped\n");
    terminal.wait_for("stopped\r\n");
    terminal.wait_for("prompt: ");
    answer_after_fg(terminal);
}

#[test]
fn dev_prints_a_welcome_and_no_log_lines() {
    let mut terminal = Terminal::start("exec $sidelock dev --http localhost:0");
    let shown = terminal.wait_for("Press Ctrl-C to stop.");
    assert!(
        shown.starts_with("Sidelock is ready on http://localhost:"),
        "{shown}"
    );
    for part in [
        "/ui\r\n",
        "/docs\r\n",
        "curl -s http://localhost:",
        "run --url http://localhost:",
        "\"durable\": true",
    ] {
        assert!(shown.contains(part), "{shown}");
    }
    terminal.wait_for("All locks are then deleted.\r\n\r\n");
    terminal.type_in("\u{3}");
    let (rest, status) = terminal.end();
    assert_eq!(rest.trim(), "^C");
    assert_eq!(status.code(), Some(0));
}

#[test]
fn dev_logs_events_with_the_option() {
    for (option, logged) in [("-v", "INFO"), ("--log-json", "\"level\":\"INFO\"")] {
        let mut terminal =
            Terminal::start(&format!("exec $sidelock dev {option} --http localhost:0"));
        let shown = terminal.wait_for("Press Ctrl-C to stop.");
        assert!(shown.contains(logged), "{option}: {shown}");
        terminal.type_in("\u{3}");
        assert_eq!(terminal.end().1.code(), Some(0));
    }
}

#[test]
fn run_names_the_holder_at_once_on_a_terminal_and_otherwise_when_its_wait_fails() {
    let dev = Dev::start(&[]);
    let held = dev.json(&["acquire", "a/b", "--ttl", "1h", "--json"]);
    let piped = dev.run_command(&["run", "-w", "1", "a/b", "--", "true"]);
    let text = String::from_utf8(piped.stderr).unwrap();
    assert_eq!(
        (piped.status.code(), text.lines().count()),
        (Some(1), 1),
        "{text}"
    );
    assert!(
        text.contains("held by sidelock acquire") && text.contains("durable, expires in"),
        "{text}"
    );
    for quiet in [&["-n"][..], &["-w", "100ms", "-E", "1"]] {
        let piped = dev.run_command(&[&["run"], quiet, &["a/b", "--", "true"]].concat());
        assert_eq!((piped.status.code(), piped.stderr), (Some(1), Vec::new()));
    }
    for view in [&["list"][..], &["get", "a/b"], &["why", "a/b"]] {
        let text = String::from_utf8(dev.run_command(&[&["locks"], view].concat()).stdout).unwrap();
        assert!(
            text.contains("durable,") && text.contains("expires"),
            "{text}"
        );
    }
    let mut terminal =
        Terminal::start(&format!("$sidelock run --url {} a/b -- echo done", dev.url));
    terminal.wait_for("sidelock: waiting for a/b: held by sidelock acquire");
    dev.run_command(&["release", held["claim_id"].as_str().unwrap()]);
    assert!(!terminal.wait_for("done").contains("waiting for"));
    assert!(terminal.end().1.success());
}
