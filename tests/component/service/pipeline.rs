//! The pure leader with several entries in flight: rules P1 and P2.

use sidelock_leader::proposals::entry_spacing::ENTRIES_IN_FLIGHT_MAX;
use sidelock_table::command::{Acquire, Command, DurableRelease, Operation};
use sidelock_table::deadlock::background_search::BackgroundSearch;
use sidelock_table::id::OwnerId;
use sidelock_table::team::TeamClaimId;
use sidelock_table::version::NEWEST;

use crate::overload::{release, take};
use crate::test_leader::{Cluster, name};

const COMMIT_MS: u64 = 24;
const SPACING_MS: u64 = 2;

impl Cluster {
    fn distant(version: u32) -> Self {
        let mut cluster = Self::of_version(version);
        cluster.commit_many(COMMIT_MS);
        cluster
    }

    fn commit_many(&mut self, commit_ms: u64) {
        for _ in 0..20 {
            self.acquire_new();
            assert_eq!(self.propose(), 1);
            self.pass(commit_ms);
            self.apply();
        }
    }

    fn acquire_new(&mut self) {
        self.acquire(&format!("new/{}", self.seq));
    }

    /// Proposes once the last entry is synced and the spacing is over.
    fn follow(&mut self) -> usize {
        self.sync();
        self.pass(SPACING_MS);
        self.propose()
    }

    fn follow_with_claim(&mut self) -> usize {
        self.acquire_new();
        self.follow()
    }
}

#[test]
fn a_bounded_number_of_entries_is_in_flight_at_every_table_version() {
    for version in 0..=NEWEST {
        let mut cluster = Cluster::distant(version);
        for _ in 0..ENTRIES_IN_FLIGHT_MAX {
            assert_eq!(cluster.follow_with_claim(), 1);
        }
        assert_eq!([(); 2].map(|()| cluster.follow_with_claim()), [0, 0]);
        cluster.apply();
        assert_eq!(cluster.follow(), 2);
    }
}

#[test]
fn the_bytes_in_flight_are_bounded() {
    let mut cluster = Cluster::distant(NEWEST);
    let proposed = [(); 4].map(|()| {
        for _ in 0..100 {
            let request = cluster.request(&format!("large/{}", cluster.seq));
            let value = Some("v".repeat(4_096).into());
            cluster.push(Operation::Acquire(Acquire { value, ..request }), false);
        }
        cluster.follow()
    });
    assert_eq!(proposed, [100, 100, 100, 0]);
}

#[test]
fn an_entry_waits_for_the_sync_of_the_last_one() {
    let mut cluster = Cluster::distant(NEWEST);
    cluster.follow_with_claim();
    // The followers commit an entry that the leader has not synced yet.
    let late = cluster.in_flight[0]
        .1
        .awaited_sync
        .expect("it may be followed");
    cluster.pass(COMMIT_MS);
    cluster.apply();
    assert_eq!(cluster.follow_with_claim(), 1);
    cluster.acquire_new();
    cluster.pass(SPACING_MS);
    cluster.proposals.record_sync(late);
    assert_eq!(
        (cluster.proposals.take_wake(), cluster.propose()),
        (false, 0)
    );
    cluster.sync();
    assert_eq!(
        (cluster.proposals.take_wake(), cluster.propose()),
        (true, 1)
    );

    cluster.sync();
    cluster.acquire_new();
    assert_eq!(cluster.propose(), 0, "the spacing is not over");
}

#[test]
fn entries_do_not_overlap_while_commits_wait_in_queues() {
    let mut cluster = Cluster::distant(NEWEST);
    cluster.commit_many(2 * COMMIT_MS);
    cluster.follow_with_claim();
    cluster.pass(2 * COMMIT_MS);
    assert_eq!(cluster.follow_with_claim(), 0);
    cluster.apply();
    cluster.follow();
    cluster.pass(COMMIT_MS);
    cluster.apply();

    cluster.commit_many(COMMIT_MS);
    assert_eq!([(); 2].map(|()| cluster.follow_with_claim()), [1, 1]);
}

#[test]
fn no_entry_follows_while_a_commit_is_overdue_or_the_disks_are_slow() {
    let faults: [fn(&mut Cluster); 2] = [
        |it| it.pass(2 * COMMIT_MS),
        |it| it.proposals.set_slow_disk(true),
    ];
    for fault in faults {
        let mut cluster = Cluster::distant(NEWEST);
        cluster.follow_with_claim();
        fault(&mut cluster);
        assert_eq!(cluster.follow_with_claim(), 0);
        cluster.apply();
        assert_eq!(cluster.follow(), 1);
    }
}

#[test]
fn a_claim_behind_an_expiry_finds_the_lock_free() {
    let mut cluster = Cluster::distant(NEWEST);
    (0..2_000).for_each(|_| cluster.acquire_new());
    cluster.acquire("wanted");
    cluster.follow();
    cluster.pass(COMMIT_MS);
    cluster.apply();
    let session = cluster.session;
    let renewal = cluster
        .table
        .session(session)
        .expect("it is open")
        .last_renewal;
    cluster.open_session(2);
    cluster.push_command(Command::Expire { session, renewal });
    assert_eq!(cluster.follow(), 1);

    let request = Acquire {
        wait: false,
        ..cluster.request("wanted")
    };
    cluster.push(Operation::Acquire(request), false);
    assert_eq!(cluster.follow(), 0);
    cluster.apply();
    cluster.commit();
    let lock = cluster.table.lock(&name("wanted")).expect("it is held");
    assert_eq!(
        lock.holders.claims().next().map(|it| it.session),
        Some(cluster.session)
    );
}

/// An entry in flight passes the id `nightly` to another claim, and a release that was checked for the first claim is queued.
fn with_id_passing_on(version: u32) -> (Cluster, TeamClaimId) {
    let mut cluster = Cluster::distant(version);
    let [ours, theirs] = [(1, "shop/a"), (2, "bank/a")].map(|(attempt, lock)| {
        let mut take = take("nightly");
        (take.session, take.attempt) = (cluster.session, attempt);
        take.acquire.locks[0].name = name(lock);
        Command::Take(take)
    });
    cluster.push_command(ours);
    cluster.follow();
    cluster.pass(COMMIT_MS);
    cluster.apply();
    let id = TeamClaimId::without_team(&release("nightly").id);
    let checked_claim = cluster.table.last_claim_with(&id);

    cluster.push_command(Command::ReleaseDurable(DurableRelease {
        attempt: Some(1),
        ..release("nightly")
    }));
    cluster.push_command(theirs);
    assert_eq!(cluster.follow(), 2);
    cluster.push_command(Command::ReleaseDurable(DurableRelease {
        checked_claim,
        ..release("nightly")
    }));
    (cluster, id)
}

#[test]
fn a_release_is_repeated_after_an_entry_with_an_unknown_outcome() {
    let faults: [fn(&mut Cluster); 2] = [
        |it| it.proposals.finish_entry(it.now, false),
        |it| it.proposals.abandon_entries(),
    ];
    for (version, fault) in (3..=NEWEST).flat_map(|it| faults.map(|fault| (it, fault))) {
        let (mut cluster, id) = with_id_passing_on(version);
        fault(&mut cluster);
        assert_eq!(cluster.follow_with_claim(), 2);
        let replies = Vec::from_iter(
            cluster.in_flight[1]
                .1
                .receivers
                .iter()
                .map(|it| it.gets_reply),
        );
        cluster.apply_unnoticed();
        cluster.apply();
        assert!(
            cluster.table.durable_claim(&id).is_some(),
            "version {version}"
        );
        assert_eq!(replies, [false, true]);

        cluster.push_command(Command::ReleaseDurable(DurableRelease {
            checked_claim: cluster.table.last_claim_with(&id),
            ..release("nightly")
        }));
        cluster.commit();
        assert!(
            cluster.table.durable_claim(&id).is_none(),
            "version {version}"
        );
    }
}

#[test]
fn a_release_waits_for_an_entry_in_flight_that_takes_its_id() {
    for version in 3..=NEWEST {
        let (mut cluster, id) = with_id_passing_on(version);
        cluster.follow();
        cluster.apply();
        cluster.follow();
        cluster.apply();
        assert!(
            cluster.table.durable_claim(&id).is_some(),
            "version {version}"
        );
    }
}

#[test]
fn a_deadlock_ends_although_entries_are_in_flight() {
    /// Too many for the search within a command.
    const OWNERS: usize = 3_000;
    let mut cluster = Cluster::distant(NEWEST);
    for offset in [0, 1] {
        for owner in 0..OWNERS {
            let mut request = cluster.request(&format!("ring/{}", (owner + offset) % OWNERS));
            request.info.owner = OwnerId::parse(&format!("o{owner}")).expect("an owner");
            cluster.push(Operation::Acquire(request), false);
        }
        assert_eq!(cluster.follow(), OWNERS);
        cluster.pass(COMMIT_MS);
        cluster.apply();
    }
    let find = |cluster: &Cluster| {
        let mut search = BackgroundSearch::begin(&cluster.table);
        while !search.copy(&cluster.table, 1_000) {}
        std::iter::repeat_with(|| search.search(1_000))
            .flatten()
            .next()
            .expect("the search ends")
    };
    cluster.follow_with_claim();
    let found = find(&cluster);
    assert_eq!(found.len(), 1);
    cluster.proposals.set_deadlocks(found);
    for _ in 0..2 {
        cluster.follow();
        cluster.apply();
    }
    assert_eq!(find(&cluster).len(), 0);
}

#[test]
fn a_commit_ends_the_lingering_of_a_claim_whose_lock_it_frees() {
    let mut cluster = Cluster::distant(NEWEST);
    let claims = [cluster.acquire("hot"), cluster.acquire("hot")];
    cluster.release(claims[0], false);
    cluster.follow();
    cluster.pass(COMMIT_MS);
    cluster.apply();
    cluster.release(claims[1], false);
    assert_eq!(cluster.follow(), 1);
    cluster.acquire("hot");
    assert_eq!(cluster.follow(), 0, "the lock seems to be held");
    cluster.apply();
    assert_eq!(cluster.propose(), 1);
}
