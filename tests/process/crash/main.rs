//! Kills a process with SIGKILL while it writes to the Raft log. No acknowledged entry or vote may be lost.
//!
//! SIDELOCK_KILLS sets the number of kills (10, or 200 in the slow test). The writer is this test binary itself, with
//! SIDELOCK_CRASH_DIR set.

use sidelock_testkit::cluster::storage as support;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use openraft::RaftSnapshotBuilder;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use sidelock::core::raft_types::TypeConfig;
use support::{Opened, Workload, apply, bytes, entry, log_id, open, vote};

/// The writer's data directory.
const DIR: &str = "SIDELOCK_CRASH_DIR";
/// What earlier writers have acknowledged: the number of entries, and the term.
const ACKED: &str = "SIDELOCK_CRASH_ACKED";
/// A new directory after this many kills, because each restart checks the whole history.
const KILLS_PER_DIR: u32 = 20;
/// Each term has this many entries, after its vote.
const ENTRIES_PER_TERM: u64 = 16;
const ENTRIES_PER_SNAPSHOT: u64 = 150;
/// Of every fifth writer, so that there are more entries than kills.
const ENTRIES_AWAITED: usize = 6;

/// What writers have acknowledged.
#[derive(Debug, Clone, Copy, Default)]
struct Acked {
    /// All entries before this index.
    entries: u64,
    /// The term of the last vote.
    term: u64,
}

#[test]
fn nothing_acknowledged_is_lost_by_kill_9() {
    kill_and_check(kills(10));
}

#[test]
#[ignore = "slow: 200 kills, some 40 s"]
fn crash_loop_loses_nothing_acknowledged() {
    kill_and_check(kills(200));
}

fn kills(default: u32) -> u32 {
    std::env::var("SIDELOCK_KILLS").map_or(default, |kills| {
        kills.parse().expect("SIDELOCK_KILLS is a number")
    })
}

fn kill_and_check(kills: u32) {
    let mut dir = tempfile::TempDir::new().expect("a temporary directory can be made");
    let mut acked = Acked::default();
    let mut total = 0;
    for kill in 0..kills {
        if kill.is_multiple_of(KILLS_PER_DIR) {
            total += acked.entries;
            dir = tempfile::TempDir::new().expect("a temporary directory can be made");
            acked = Acked::default();
        }
        // Some processes die while they still recover, most while they write.
        let lifetime = Duration::from_millis(u64::from(kill * 37 % 140));
        let reports = match kill % 5 {
            4 => 0,
            // A slow disk acknowledges nothing within a lifetime.
            2 => 1 + ENTRIES_AWAITED,
            _ => 1,
        };
        acked = run_and_kill(dir.path(), acked, lifetime, reports);
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    runtime.block_on(async { check(&mut open(dir.path()).expect("opens"), acked).await });
    total += acked.entries;
    assert!(
        total > u64::from(kills),
        "the writers wrote too few entries: {total}"
    );
    println!("{kills} kills, {total} acknowledged entries, none lost");
}

/// Starts a writer and kills it after `lifetime`, which begins after this many `reports`: the writer reports its recovery,
/// and then each entry. Returns what has been acknowledged so far.
fn run_and_kill(dir: &Path, mut acked: Acked, lifetime: Duration, reports: usize) -> Acked {
    let mut writer = Command::new(std::env::current_exe().expect("this binary has a path"))
        .args(["--exact", "writer", "--nocapture", "--test-threads=1"])
        .env(DIR, dir)
        .env(ACKED, format!("{} {}", acked.entries, acked.term))
        .stdout(Stdio::piped())
        .spawn()
        .expect("this binary can be run");
    let lines = BufReader::new(writer.stdout.take().expect("it is piped")).lines();
    let (report, reported) = std::sync::mpsc::channel();
    let reader = std::thread::spawn(move || {
        for line in lines.map_while(Result::ok) {
            match line.trim().split_once(' ') {
                Some(("entry", index)) => {
                    let index: u64 = index.parse().expect("a number");
                    acked.entries = acked.entries.max(index + 1);
                    report.send(()).expect("the test waits");
                }
                Some(("vote", term)) => acked.term = term.parse().expect("a number"),
                // The test harness prints other lines.
                Some(_) => {}
                None if line.trim() == "ready" => report.send(()).expect("the test waits"),
                None => {}
            }
        }
        acked
    });
    for _ in 0..reports {
        reported
            .recv_timeout(Duration::from_secs(60))
            .expect("the writer finds all that was acknowledged, and starts to write");
    }
    // The test needs this sleep: it decides when the process dies.
    std::thread::sleep(lifetime);
    assert_eq!(
        writer.try_wait().expect("it is ours"),
        None,
        "the writer ended by itself"
    );
    writer.kill().expect("it is ours");
    writer.wait().expect("it is ours");
    reader.join().expect("the reader does not panic")
}

/// Not a test, but the process that the tests above start and kill. Does nothing without SIDELOCK_CRASH_DIR.
#[test]
fn writer() {
    let (Ok(dir), Ok(acked)) = (std::env::var(DIR), std::env::var(ACKED)) else {
        return;
    };
    let (entries, term) = acked.split_once(' ').expect("two numbers");
    let acked = Acked {
        entries: entries.parse().expect("a number"),
        term: term.parse().expect("a number"),
    };
    let runtime = tokio::runtime::Runtime::new().expect("a runtime can be made");
    runtime.block_on(async {
        let mut node = open(Path::new(&dir)).expect("a killed writer's directory opens");
        let workload = check(&mut node, acked).await;
        println!("\nready");
        write(node, workload).await;
    });
}

/// Checks that everything acknowledged exists, and that log, vote and state are consistent.
async fn check(node: &mut Opened, acked: Acked) -> Workload {
    let voted = node.log.read_vote().await.expect("readable");
    let term = voted.map_or(0, |vote| vote.leader_id.term);
    assert!(term >= acked.term, "vote {term} of {acked:?}");
    let state = node.log.get_log_state().await.expect("readable");
    let entries = state.last_log_id.map_or(0, |last| last.index + 1);
    assert!(entries >= acked.entries, "{entries} entries of {acked:?}");
    let purged = state.last_purged_log_id.map_or(0, |last| last.index + 1);
    let (applied, _) = node.machine.applied_state().await.expect("readable");
    let applied = applied.map_or(0, |last| last.index + 1);
    assert!(
        purged <= applied && applied <= entries,
        "{purged} {applied} {entries}"
    );

    let log = node
        .log
        .try_get_log_entries(purged..)
        .await
        .expect("readable");
    assert_eq!(log.len() as u64, entries - purged);
    let mut workload = Workload::default();
    while workload.next_index < entries {
        let index = workload.next_index;
        if index == applied {
            let stored = node.view.read(|table, _| bytes(table));
            assert_eq!(stored, bytes(&workload.table), "state at {applied}");
        }
        let expected = entry(term_of(index), index, workload.next());
        if index >= purged {
            assert_eq!(log[(index - purged) as usize], expected);
        }
        // The vote of a term comes before its entries.
        assert!(term_of(index) <= term, "entry {index} without its vote");
    }
    let unapplied = log[(applied - purged) as usize..].to_vec();
    apply(&mut node.machine, unapplied).await.expect("applies");
    let recovered = node.view.read(|table, _| bytes(table));
    assert_eq!(recovered, bytes(&workload.table), "state after replay");
    workload
}

fn term_of(index: u64) -> u64 {
    1 + index / ENTRIES_PER_TERM
}

/// Writes until the process is killed, and prints each durable entry and vote.
async fn write(mut node: Opened, mut workload: Workload) {
    loop {
        let index = workload.next_index;
        let term = term_of(index);
        if index.is_multiple_of(ENTRIES_PER_TERM) {
            node.log.save_vote(&vote(term)).await.expect("is saved");
            println!("\nvote {term}");
        }
        let next = entry(term, index, workload.next());
        let (sender, durable) = TypeConfig::oneshot();
        let callback = IOFlushed::signal(sender);
        node.log
            .append([next.clone()], callback)
            .await
            .expect("is written");
        let acknowledge = async move {
            durable.await.expect("called").expect("durable");
            println!("\nentry {index}");
        };
        // Only some entries wait for their fsync, so that one fsync serves several.
        if index.is_multiple_of(3) {
            acknowledge.await;
        } else {
            tokio::spawn(acknowledge);
        }
        apply(&mut node.machine, vec![next]).await.expect("applies");
        if index % ENTRIES_PER_SNAPSHOT == ENTRIES_PER_SNAPSHOT - 1 {
            let builder = node.machine.try_create_snapshot_builder(true).await;
            let mut builder = builder.expect("there is always a builder");
            builder.build_snapshot().await.expect("builds");
            let last_purged = index - 20;
            node.log
                .purge(log_id(term_of(last_purged), last_purged))
                .await
                .expect("purges");
        }
    }
}
