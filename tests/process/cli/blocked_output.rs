//! Processes whose stderr or stdout is a pipe that nobody reads, or that is closed.

use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use sidelock::telemetry::logging::{output, panics};
use sidelock_testkit::cluster::child::TimedPipe;
use sidelock_testkit::cluster::http;
use sidelock_testkit::cluster::test_cluster::TestCluster;

use crate::fake_sidecar::{Behavior, FakeSidecar, sidelock, with_default_signals};
use crate::ports::free_port;

/// Longest wait for any event.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A pipe full of empty lines.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    fcntl_setfl(&writer, OFlags::NONBLOCK).expect("flags");
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).expect("flags");
    (reader, writer)
}

fn lines(pipe: &mut PipeReader) -> impl Iterator<Item = String> {
    let lines = BufReader::new(TimedPipe(pipe))
        .lines()
        .map(|it| it.expect("text"));
    lines.filter(|line| !line.is_empty())
}

/// Killed when it is dropped.
struct Process(Child);

impl Process {
    fn start(command: &mut Command, stderr: PipeWriter) -> Self {
        let command = command.env("TOKIO_WORKER_THREADS", "2").stderr(stderr);
        let child = command.spawn().expect("it starts");
        // Closes our end of the pipe.
        command.stderr(Stdio::null());
        Self(child)
    }

    async fn exit_code(&mut self) -> Option<i32> {
        let ended = async || self.0.try_wait().expect("it is our child");
        until("the exit", ended).await.code()
    }

    async fn terminate(&mut self) -> Option<i32> {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("it lives");
        self.exit_code().await
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let looking = async {
        loop {
            if let Some(seen) = look().await {
                return seen;
            }
            // Other processes offer no event to wait for.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let seen = tokio::time::timeout(WAIT_MAX, looking).await;
    seen.unwrap_or_else(|_| panic!("{what} did not come"))
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// Takes a new lock through the cluster. `None` if that fails.
async fn claim(sidecar: &str) -> Option<()> {
    let body = json!({ "lock": rand::random::<u64>().to_string(), "durable": true });
    let request = http::client().post(format!("http://{sidecar}/v1/claims"));
    let answer = request.json(&body).send().await.ok()?;
    (answer.status() == 201).then_some(())
}

async fn has_dropped_lines(address: &str) -> Option<()> {
    let request = http::client().get(format!("http://{address}/metrics"));
    let text = request.send().await.ok()?.text().await.ok()?;
    let mut lines = text.lines();
    let count = lines.find_map(|it| it.strip_prefix("sidelock_log_lines_dropped_total "))?;
    (count != "0").then_some(())
}

/// A node and a sidecar that log all they can.
struct Servers {
    node: Process,
    sidecar: Process,
    node_http: String,
    sidecar_http: String,
    _cluster: TestCluster,
}

impl Servers {
    fn start(node_log: PipeWriter, sidecar_log: PipeWriter) -> Self {
        let cluster = TestCluster::of(1).prepare();
        let (node_http, sidecar_http) = (cluster.http(1), free_address());
        let (mut node, mut sidecar) = (sidelock(), sidelock());
        node.args(cluster.member_command(1, &[]).get_args());
        sidecar.args(cluster.pod().command().get_args());
        sidecar.args(["--http", &sidecar_http]);
        Self {
            node: Process::start(node.env("SIDELOCK_LOG", "trace"), node_log),
            sidecar: Process::start(sidecar.env("SIDELOCK_LOG", "trace"), sidecar_log),
            node_http,
            sidecar_http,
            _cluster: cluster,
        }
    }

    async fn until_both_grant_and_drop_lines(&self) {
        until("grants and dropped lines", async || {
            claim(&self.sidecar_http).await?;
            has_dropped_lines(&self.node_http).await?;
            has_dropped_lines(&self.sidecar_http).await?;
            claim(&self.sidecar_http).await
        })
        .await;
    }

    async fn terminate(&mut self) {
        assert_eq!(self.sidecar.terminate().await, Some(0));
        assert_eq!(self.node.terminate().await, Some(0));
    }
}

#[tokio::test]
async fn a_node_and_a_sidecar_work_while_nobody_reads_their_logs() {
    let ((_node_log, node), (_sidecar_log, sidecar)) = (full_pipe(), full_pipe());
    let mut servers = Servers::start(node, sidecar);
    servers.until_both_grant_and_drop_lines().await;
    servers.terminate().await;
}

#[tokio::test]
async fn a_reader_that_returns_gets_whole_lines_and_the_number_of_dropped_ones() {
    let ((node_log, node), (sidecar_log, sidecar)) = (full_pipe(), full_pipe());
    let servers = Servers::start(node, sidecar);
    servers.until_both_grant_and_drop_lines().await;
    for mut log in [node_log, sidecar_log] {
        let reading = tokio::task::spawn_blocking(move || {
            let mut lines = lines(&mut log).map(|it| serde_json::from_str::<Value>(&it).unwrap());
            lines.find(|line| line["stream"] == "Stderr").unwrap()
        });
        let report = tokio::time::timeout(WAIT_MAX, reading).await;
        let report = report.unwrap().unwrap();
        assert!(report["dropped"].as_u64() > Some(0), "{report}");
    }
}

#[tokio::test]
async fn a_closed_log_harms_nothing() {
    let closed = || std::io::pipe().unwrap().1;
    let mut servers = Servers::start(closed(), closed());
    servers.until_both_grant_and_drop_lines().await;
    servers.terminate().await;
}

#[tokio::test]
async fn a_fatal_error_ends_the_process_and_reaches_a_reader() {
    let arguments = ["sidecar", "--core=127.0.0.1:1", "--http=none"];
    let (_unread, stderr) = full_pipe();
    let mut process = Process::start(sidelock().args(arguments), stderr);
    assert_eq!(process.exit_code().await, Some(64));

    let (mut log, stderr) = full_pipe();
    let _process = Process::start(sidelock().args(arguments), stderr);
    let last = lines(&mut log).last().unwrap();
    assert!(last.contains("--http none needs --socket"), "{last}");
}

/// Sidelock has no known panic, so this test runs itself as the process that panics.
#[tokio::test]
async fn a_panic_does_not_wait_for_a_full_pipe_and_reaches_a_reader() {
    const IS_CHILD: &str = "PANICKING_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        output::STDERR.start_queue().unwrap();
        panics::install_hook();
        std::thread::spawn(|| panic!("boom")).join().unwrap_err();
        return output::flush_at_exit();
    }
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.arg("a_panic_does_not_wait_for_a_full_pipe");
    child.env(IS_CHILD, "1").stdout(Stdio::null());
    let (_unread, stderr) = full_pipe();
    assert_eq!(
        Process::start(&mut child, stderr).exit_code().await,
        Some(0)
    );

    let (mut log, stderr) = full_pipe();
    let _process = Process::start(&mut child, stderr);
    assert!(lines(&mut log).any(|line| line == "boom"));
}

#[tokio::test]
async fn dev_works_while_nobody_reads_its_output() {
    for size in ["--nodes=1", "--nodes=3"] {
        let address = format!("127.0.0.1:{}", crate::dev_cluster::free_ports());
        let ((_stdout, stdout), (_stderr, stderr)) = (full_pipe(), full_pipe());
        let mut command = sidelock();
        command.args(["dev", size, "--http", &address]);
        let mut dev = Process::start(command.stdout(stdout), stderr);
        until("a grant", async || claim(&address).await).await;
        assert_eq!(dev.terminate().await, Some(0), "{size}");
    }
}

#[tokio::test]
async fn run_takes_and_renews_its_lock_while_nobody_reads_its_notes() {
    let sidecar = FakeSidecar::start(Behavior::Restart, 6_000);
    let (mut log, stderr) = full_pipe();
    let mut command = sidecar.run();
    command.args(["x", "sh", "-c", "read line; exit 7"]);
    let mut run = Process::start(command.stdin(Stdio::piped()), stderr);
    sidecar.wait_for_more("POST /v1/claims/", 1);
    let note = lines(&mut log).next().unwrap();
    assert!(note.ends_with("trying again"), "{note}");
    drop(run.0.stdin.take());
    assert_eq!(run.exit_code().await, Some(7));
}

#[tokio::test]
async fn run_reports_a_lost_lock_by_its_exit_code_while_nobody_reads() {
    let sidecar = FakeSidecar::start(Behavior::Revoke, 10_000);
    let (_unread, stderr) = full_pipe();
    let mut run = Process::start(sidecar.run().args(["x", "sleep", "60"]), stderr);
    sidecar.wait_for("GET /v1/claims/");
    sidecar.revoke();
    assert_eq!(run.exit_code().await, Some(75));
}

#[tokio::test]
async fn a_signal_makes_acquire_give_back_a_lock_whose_id_it_cannot_print() {
    let sidecar = FakeSidecar::start(Behavior::Good, 10_000);
    let ((_stdout, stdout), (_stderr, stderr)) = (full_pipe(), full_pipe());
    let arguments = ["acquire", "x", "--ttl=1h", "--url", &sidecar.url];
    let mut command = with_default_signals(sidelock().args(arguments));
    let mut acquire = Process::start(command.stdout(stdout), stderr);
    let threads = format!("/proc/{}/task", acquire.0.id());
    until("a write that hangs", async || {
        let mut threads = std::fs::read_dir(&threads).ok()?.flatten();
        threads.find(|thread| {
            let call = std::fs::read_to_string(thread.path().join("syscall"));
            // The number of the call, the file descriptor 1, the buffer, and the 33 bytes of the line.
            let call = call.unwrap_or_default();
            let words: Vec<&str> = call.split(' ').collect();
            matches!(words[..], [_, "0x1", _, "0x21", ..])
        })
    })
    .await;
    assert_eq!(acquire.terminate().await, Some(128 + 15));
    assert_eq!(sidecar.count("DELETE /v1/claims/"), 1);
}
