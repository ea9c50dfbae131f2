//! The state file of a sidecar with many claims is rewritten over many steps.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_sidecar::claims::claim::Claim;
use sidelock_sidecar::ids::ClaimKey;
use sidelock_sidecar::lock_manager::state::LockManager;
use sidelock_sidecar::recovery::record::{SavedPhase, SavedRecord, SavedState};
use sidelock_sidecar::recovery::snapshot_draft::{STEP_CLAIMS_MAX, SnapshotSource};
use sidelock_sidecar::recovery::state_dir::StateDir;
use sidelock_sidecar::recovery::state_writer::StateWriter;

use crate::claim_ids::with_state_dir;
use crate::test_bench::{Bench, id, request};

const CLAIMS: usize = 5 * STEP_CLAIMS_MAX;

/// Counts what the writer reads in one step.
struct CountingSource<'a> {
    manager: &'a LockManager,
    claims: Cell<usize>,
    heads: Cell<usize>,
}

impl SnapshotSource for CountingSource<'_> {
    fn head_records(&self, now: Instant) -> impl Iterator<Item = SavedRecord> {
        self.heads.set(self.heads.get() + 1);
        self.manager.head_records(now)
    }

    fn claims_after(&self, key: Option<ClaimKey>) -> impl Iterator<Item = (ClaimKey, &Claim)> {
        let claims = self.manager.claims_after(key);
        claims.inspect(|_| self.claims.set(self.claims.get() + 1))
    }
}

/// Saves a step, also into `expected`. Returns whether the file was replaced.
fn save(bench: &mut Bench, writer: &StateWriter, expected: &mut SavedState) -> bool {
    let records = bench.manager.take_records();
    let source = CountingSource {
        manager: &bench.manager,
        claims: Cell::new(0),
        heads: Cell::new(0),
    };
    writer.save(bench.now(), &records, &source);
    assert!(source.claims.get() <= STEP_CLAIMS_MAX);
    records.into_iter().for_each(|it| expected.apply(it));
    wait_for(|| writer.has_passed(writer.barrier()).then_some(()));
    source.heads.get() > 0
}

fn wait_for<T>(check: impl Fn() -> Option<T>) -> T {
    let deadline = BootClock.now() + Duration::from_secs(60);
    loop {
        if let Some(found) = check() {
            return found;
        }
        assert!(BootClock.now() < deadline, "the writer hangs");
        std::thread::yield_now();
    }
}

fn rewrite_in(dir: &Path) {
    let (mut bench, mut expected) = (with_state_dir(), SavedState::default());
    let first = bench.manager.snapshot_records(bench.now());
    let (state_dir, _) = StateDir::open(dir).expect("a directory");
    let writer = StateWriter::create(state_dir, &first).expect("a file");
    for number in 0..CLAIMS {
        let name = format!("c{number}");
        bench.claim_granted(&name, request(&name), number as u64 + 1);
        save(&mut bench, &writer, &mut expected);
    }
    // Each step changes a claim that the draft has copied, and one that it has not.
    let mut step = 0_u64;
    while !save(&mut bench, &writer, &mut expected) {
        step += 1;
        assert!(step < 50_000, "the file is never rewritten");
        for number in [step as usize % 100, CLAIMS - 1 - step as usize % 100] {
            let (claim, ttl) = (
                id(&format!("c{number}")),
                Duration::from_millis(60_000 + step),
            );
            bench.step(|manager, now| manager.renew_by_id(now, &claim, Some(ttl), None));
        }
    }
    drop(writer);
    let (_, saved) = wait_for(|| StateDir::open(dir).ok());
    let saved = saved.expect("a valid file");
    let holds = |state: &SavedState| -> Vec<(Duration, SavedPhase)> {
        let claims = state.claims.values();
        claims.map(|it| (it.ttl, it.phase.clone())).collect()
    };
    assert_eq!(saved.claims.len(), CLAIMS);
    assert!(holds(&saved) == holds(&expected) && saved.session.is_some());
}

#[test]
fn a_rewrite_of_the_state_file_copies_few_claims_in_each_step_and_loses_no_change() {
    // In memory, the step writes the file. Elsewhere a thread does.
    for parent in ["/dev/shm".into(), std::env::temp_dir()] {
        rewrite_in(tempfile::tempdir_in(parent).unwrap().path());
    }
}
