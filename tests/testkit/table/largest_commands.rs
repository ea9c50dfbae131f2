//! Commands of the lock table at the largest size that the API allows, while about a hundred thousand claims wait. A test
//! counts their steps, and the micro-benchmarks measure their time.

use std::collections::BTreeMap;

use sidelock_table::apply::policy_set::{self, POLICIES_MAX};
use sidelock_table::collections::work_budget::VALUE_RENEWALS_MAX;
use sidelock_table::id::*;
use sidelock_table::team::Team;
use sidelock_table::{claim::*, command::*, effect::*, reply::*};

use super::large_table::*;
use super::largest_fleet_commands as fleet;
pub use super::largest_setup::LargestCommand;
use super::largest_setup::{crowded_table, read_by_many};

/// The number of claims that hold one lock or that wait for each other. The API does not limit it.
pub const CLAIMS: usize = 100_000;
/// The number of claims that a sidecar returns with one operation.
const RETURNED: usize = 256;
/// The number of replies that the table keeps for one session.
const REPLIES: usize = 16_384;
/// The number of renewals in one log entry.
const RENEWALS: u128 = 8_192;

/// Makes a table, and a command that has the most work there.
type Maker = fn() -> LargestCommand;

/// The name of each command, and a function that prepares it. Each table needs some 100 MB, so use one at a time.
pub const LARGEST_COMMANDS: [(&str, Maker); 31] = [
    ("open_session", open_session),
    ("renew", renew),
    ("expire", expire),
    ("close_session", close_session),
    ("end_lock_delay", end_lock_delay),
    ("break_lock", break_lock),
    ("request_release", request_release),
    ("trim_history", trim_history),
    ("serve_queues", serve_queues),
    ("serve_queues_of_many_locks", serve_queues_of_many_locks),
    ("end_deadlock", end_deadlock),
    ("acquire", acquire),
    ("delegate", delegate),
    ("return_delegation", return_delegation),
    ("report_in_use", report_in_use),
    ("renew_leases", renew_leases),
    ("expire_leases", expire_leases),
    ("transact", transact),
    ("set_closure", set_closure),
    ("set_closure_of_readers", set_closure_of_readers),
    ("set_policy", set_policy),
    ("set_policy_of_delegations", set_policy_of_delegations),
    ("replace_policies", replace_policies),
    ("end_closure_grace", end_closure_grace),
    ("limit_history", limit_history),
    ("take_durable", take_durable),
    ("release_durable", release_durable),
    ("fleet_update", fleet::update),
    ("fleet_close", fleet::close),
    ("fleet_give_away", fleet::give_away),
    ("fleet_open", fleet::open),
];

/// Another process takes over a session, and the table drops the replies to the first one.
fn open_session() -> LargestCommand {
    let (mut test, [session, _]) = crowded_table();
    for _ in 0..REPLIES {
        let claim = ClaimRef {
            session,
            seq: Seq(0),
        };
        let mut command = test.operation(session, release(claim));
        if let Command::Operate(operation) = &mut command {
            operation.acked = Seq(0);
        }
        test.apply(&command);
    }
    let open = OpenSession {
        key: SessionKey(1),
        ttl_ms: 10_000,
        identity: "pod-1".into(),
        generation: Generation(2),
        principal: None,
        name_prefix: "".into(),
    };
    LargestCommand::new(test, Command::OpenSession(open))
}

/// Renewals of very many sessions. Their replies repeat 4,096 recalls.
fn renew() -> LargestCommand {
    let (mut test, [other, _]) = crowded_table();
    let sessions: Vec<SessionId> = (100..100 + RENEWALS).map(|key| test.open(key)).collect();
    for session in &sessions[..4] {
        (0..1_024).for_each(|_| delegate_permit(&mut test, *session));
    }
    test.queued(other, all_permits());
    test.serve_deferred_queues();
    let renewals = sessions.into_iter().map(|session| Renewal {
        session,
        generation: Generation(1),
        number: RenewalNumber(1),
        acked: RenewalNumber(0),
        requests_rest: false,
    });
    LargestCommand::new(test, Command::Renew(renewals.collect()))
}

/// A session with 4,096 locks dies. Another claim waits for each group of 64 locks.
fn expire() -> LargestCommand {
    let (mut test, [session, other]) = crowded_table();
    for group in 0..LOCKS {
        let group = locks(&format!("group-{group}"), LOCKS, Mode::Exclusive);
        test.granted(session, waits(&group));
        test.queued(other, waits(&group));
    }
    let renewal = RenewalNumber(0);
    LargestCommand::new(test, Command::Expire { session, renewal })
}

/// A session ends while ten thousand of its claims wait for the same 64 locks.
fn close_session() -> LargestCommand {
    let (mut test, [session, other]) = crowded_table();
    let many = locks("many", LOCKS, Mode::Exclusive);
    test.granted(other, waits(&many));
    (0..WAITERS).for_each(|_| _ = test.queued(session, waits(&many)));
    let close = test.operation(session, Operation::CloseSession);
    LargestCommand::new(test, close)
}

/// A lock opens for ten thousand readers, but all of them also need another lock.
fn end_lock_delay() -> LargestCommand {
    let (mut test, [dead, other]) = crowded_table();
    let many = locks("many", LOCKS, Mode::Shared);
    let policy = Policy {
        lock_delay_ms: 1_000,
        ..Policy::default()
    };
    test.apply(&Command::SetPolicy {
        prefix: many[0].name.as_str().into(),
        policy: Some(policy),
    });
    let holder = test.granted(dead, waits(&many[..1]));
    test.granted(other, waits(&locks("many", LOCKS, Mode::Exclusive)[1..]));
    (0..WAITERS).for_each(|_| _ = test.queued(other, waits(&many)));
    let death = Operation::Release(Release {
        claim: holder.seq,
        cause: EndCause::LeaseExpired,
        waited_ms: 0,
        held_ms: 0,
        keeps_turn: false,
    });
    let (_, effects) = test.operate(dead, death);
    let end = effects.into_iter().find_map(|effect| match effect {
        Effect::StartDelayTimer { lock, number, .. } => {
            Some(Command::EndLockDelay { lock, number })
        }
        _ => None,
    });
    LargestCommand::new(test, end.expect("the lock is closed"))
}

/// An operator takes a lock from thousands of readers, which hold 63 other locks as well.
fn break_lock() -> LargestCommand {
    let (mut test, [readers, _]) = crowded_table();
    let many = locks("many", LOCKS, Mode::Shared);
    (0..2_000).for_each(|_| _ = test.granted(readers, waits(&many)));
    LargestCommand::new(test, break_request(&many[0].name, true))
}

/// An operator requests a lock from very many readers. Nearly all of them have the request already.
fn request_release() -> LargestCommand {
    let (mut test, [readers, _]) = crowded_table();
    let read = locks("read", 1, Mode::Shared);
    (0..CLAIMS).for_each(|_| _ = test.granted(readers, waits(&read)));
    let command = break_request(&read[0].name, false);
    while let Reply::Broken(BreakReply::Partial) = test.apply(&command).0 {}
    (0..1_000).for_each(|_| _ = test.granted(readers, waits(&read)));
    LargestCommand::new(test, command)
}

fn break_request(lock: &LockName, force: bool) -> Command {
    Command::Break(BreakLock {
        lock: lock.clone(),
        reason: "stuck".into(),
        force,
        operator: "ops".into(),
    })
}

/// The whole history is too old.
fn trim_history() -> LargestCommand {
    let (test, _) = crowded_table();
    let up_to = test.table.counters().revision;
    LargestCommand::new(test, Command::TrimHistory { up_to })
}

/// Ten thousand readers of 64 locks are granted, a part of them at a time.
fn serve_queues() -> LargestCommand {
    let (mut test, [writer, readers]) = crowded_table();
    let held = test.granted(writer, waits(&locks("many", LOCKS, Mode::Exclusive)));
    let many = locks("many", LOCKS, Mode::Shared);
    (0..WAITERS).for_each(|_| _ = test.queued(readers, waits(&many)));
    test.release(held);
    LargestCommand::new(test, Command::ServeQueues)
}

/// A thousand claims are granted, a part of them at a time. Each has 63 locks of its own.
fn serve_queues_of_many_locks() -> LargestCommand {
    let (mut test, [writer, others]) = crowded_table();
    let held = test.granted(writer, waits(&locks("gate", 1, Mode::Exclusive)));
    for claim in 0..1_000 {
        let mut request = waits(&locks("gate", 1, Mode::Shared));
        let own = locks(&format!("own-{claim}"), LOCKS - 1, Mode::Exclusive);
        request.locks.extend(own);
        test.queued(others, request);
    }
    test.release(held);
    LargestCommand::new(test, Command::ServeQueues)
}

/// A hundred thousand owners wait for each other in a circle.
fn end_deadlock() -> LargestCommand {
    let (mut test, s) = LargeTable::with_sessions(1);
    let ring = locks("ring", CLAIMS, Mode::Exclusive);
    let of = |locks: &[LockRequest], owner: usize| waits(locks).of(&format!("o{owner}"));
    (0..CLAIMS).for_each(|at| _ = test.granted(s[0], of(&ring[at..=at], at)));
    (1..CLAIMS).for_each(|at| _ = test.queued(s[0], of(&ring[at..=at], at - 1)));
    test.queued(s[0], of(&ring[..LOCKS], CLAIMS - 1));
    let deadlock = test.find_deadlocks().pop().expect("a deadlock");
    let command = deadlock.into_command(&test.table, u64::MAX - 1);
    LargestCommand::new(test, command.expect("nothing has changed"))
}

/// Durable claims, each over as many locks as possible.
fn large_durable_claims(count: usize) -> (LargeTable, Vec<ClaimRef>) {
    let (mut test, [session, _]) = crowded_table();
    let claims = (0..count).map(|at| {
        let id = format!("durable-{at}");
        let request = waits(&locks(&id, LOCKS, Mode::Exclusive)).of(&id);
        test.durable(session, &id, request)
    });
    let claims = claims.collect();
    (test, claims)
}

/// As many renewals as the leader puts into one command, and as many of them with a new value.
fn renew_leases() -> LargestCommand {
    let (test, claims) = large_durable_claims(1_024);
    let renewals = claims.into_iter().enumerate();
    let renewals = renewals.map(|(at, claim)| LeaseRenewal {
        claim,
        ttl_ms: 60_000,
        based_on: RenewalNumber(1),
        value: (at < VALUE_RENEWALS_MAX).then(|| "here".into()),
        is_last: false,
        requested_ttl_ms: None,
        is_confirmation: false,
    });
    LargestCommand::new(test, Command::RenewLeases(renewals.collect()))
}

fn expire_leases() -> LargestCommand {
    let (test, claims) = large_durable_claims(256);
    let expiries = claims.into_iter().map(|claim| (claim, RenewalNumber(1)));
    LargestCommand::new(test, Command::ExpireLeases(expiries.collect()))
}

/// A Redis client takes as many keys as a request can name.
fn transact() -> LargestCommand {
    let (test, [session, _]) = crowded_table();
    let keys = locks("key", 1_024, Mode::Exclusive);
    let compares = keys.iter();
    let compares = compares.map(|key| Compare::new(key.name.clone(), Revision(0)));
    let changes = (0..keys.len()).map(|at| {
        let id = format!("key-{at}");
        Change::Take(durable_request(session, &id, waits(&keys[at..=at]).of(&id)))
    });
    let transaction = Transaction {
        session,
        attempt: 1,
        compares: compares.collect(),
        changes: changes.collect(),
    };
    LargestCommand::new(test, Command::Transact(Box::new(transaction)))
}

/// An operator closes all locks.
fn set_closure() -> LargestCommand {
    LargestCommand::new(crowded_table().0, closure_of_all_locks())
}

/// The same, while a thousand locks have a hundred readers each.
fn set_closure_of_readers() -> LargestCommand {
    let (mut test, s) = LargeTable::with_sessions(1);
    read_by_many(&mut test, s[0], "read");
    LargestCommand::new(test, closure_of_all_locks())
}

fn closure_of_all_locks() -> Command {
    let closure = Some(Closure {
        reason: "maintenance".into(),
        operator: "ops".into(),
        grace_ms: 1_000,
        revokes: true,
        ..Closure::default()
    });
    let prefix = "".into();
    Command::SetClosure { prefix, closure }
}

/// A new limit lets ten thousand waiters of a semaphore in.
fn set_policy() -> LargestCommand {
    let (mut test, [session, _]) = crowded_table();
    let (permits, limit) = (1, 1);
    let pool = locks("pool", 1, Mode::Semaphore { permits, limit });
    test.granted(session, waits(&pool));
    (0..WAITERS).for_each(|_| _ = test.queued(session, waits(&pool)));
    let policy = Some(Policy {
        semaphore_limit: Some(1_000_000),
        ..Policy::default()
    });
    let prefix = "".into();
    LargestCommand::new(test, Command::SetPolicy { prefix, policy })
}

/// A policy forbids delegations while very many permits of a semaphore are delegated.
fn set_policy_of_delegations() -> LargestCommand {
    let (mut test, s) = LargeTable::with_sessions(1);
    (0..CLAIMS).for_each(|_| delegate_permit(&mut test, s[0]));
    let policy = Some(Policy {
        delegation_disabled: true,
        ..Policy::default()
    });
    let prefix = "".into();
    LargestCommand::new(test, Command::SetPolicy { prefix, policy })
}

/// The change of [`set_policy`], in a set with as many policies and orders as possible.
fn replace_policies() -> LargestCommand {
    let LargestCommand { table, command } = set_policy();
    let Command::SetPolicy { prefix, policy } = command else {
        panic!("not a policy: {command:?}");
    };
    let ordered = (1..POLICIES_MAX).map(|number| {
        let after = (0..16).map(|at| format!("earlier-{number}-{at}/").into());
        let policy = Policy {
            after: after.collect(),
            order_enforced: true,
            ..Policy::default()
        };
        (format!("later-{number}/").into(), policy)
    });
    let policies = ordered.chain(policy.map(|it| (prefix, it))).collect();
    policy_set::check(&policies).expect("a valid set");
    let command = Command::ReplacePolicies(policies);
    LargestCommand { table, command }
}

/// A closure revokes the claims of thousands of readers, which hold 64 locks each.
fn end_closure_grace() -> LargestCommand {
    let (mut test, [readers, _]) = crowded_table();
    let many = locks("many", LOCKS, Mode::Shared);
    (0..2_000).for_each(|_| _ = test.granted(readers, waits(&many)));
    test.apply(&closure_of_all_locks());
    test.serve_deferred_queues();
    let (prefix, closure) = test.table.closures().next().expect("a closure");
    let (prefix, since) = (prefix.clone(), closure.since);
    LargestCommand::new(test, Command::EndClosureGrace { prefix, since })
}

/// A full history is cut to one record.
fn limit_history() -> LargestCommand {
    let (records, up_to) = (1, Revision(0));
    LargestCommand::new(crowded_table().0, Command::LimitHistory { records, up_to })
}

/// A durable claim joins the longest queues of 64 locks.
fn take_durable() -> LargestCommand {
    let (mut test, [session, other]) = crowded_table();
    let many = locks("many", LOCKS, Mode::Exclusive);
    test.granted(other, waits(&many));
    (1..WAITERS).for_each(|_| _ = test.queued(other, waits(&many)));
    let take = durable_request(session, "durable", waits(&many));
    LargestCommand::new(test, Command::Take(take))
}

/// A durable writer lets in ten thousand readers of 64 locks.
fn release_durable() -> LargestCommand {
    let (mut test, [writer, readers]) = crowded_table();
    let write = waits(&locks("many", LOCKS, Mode::Exclusive));
    test.durable(writer, "writer", write);
    let many = locks("many", LOCKS, Mode::Shared);
    (0..WAITERS).for_each(|_| _ = test.queued(readers, waits(&many)));
    let release = DurableRelease {
        team: Team::default(),
        id: ClaimId::parse("writer").expect("a claim id"),
        attempt: None,
        cause: EndCause::Released,
        is_unused: false,
        checked_claim: None,
    };
    LargestCommand::new(test, Command::ReleaseDurable(release))
}

/// A writer closes a deadlock with one of very many readers.
fn acquire() -> LargestCommand {
    let (mut test, [session, readers]) = crowded_table();
    let read = locks("read", 1, Mode::Shared);
    let write = locks("read", 1, Mode::Exclusive);
    let own = locks("own", 1, Mode::Exclusive);
    (0..CLAIMS).for_each(|_| _ = test.granted(readers, waits(&read)));
    test.granted(session, waits(&read).of("reader"));
    test.granted(session, waits(&own).of("writer"));
    test.queued(session, waits(&own).of("reader"));
    let acquire = waits(&write).of("writer").acquire(test.next(session).seq.0);
    let command = test.operation(session, Operation::Acquire(acquire));
    LargestCommand::new(test, command)
}

/// A sidecar requests all permits of a semaphore. Very many of them are delegated, and all but the newest are recalled.
fn delegate() -> LargestCommand {
    let (mut test, [holder, other]) = crowded_table();
    (0..CLAIMS).for_each(|_| delegate_permit(&mut test, holder));
    let waiting = test.queued(other, all_permits());
    test.serve_deferred_queues();
    test.release(waiting);
    (0..1_000).for_each(|_| delegate_permit(&mut test, holder));
    let acquire = all_permits().acquire(test.next(other).seq.0);
    let block_size = 16;
    let delegate = Operation::Delegate {
        acquire,
        block_size,
    };
    let command = test.operation(other, delegate);
    LargestCommand::new(test, command)
}

fn delegate_permit(test: &mut LargeTable, session: SessionId) {
    let permit = Mode::Semaphore {
        permits: 1,
        limit: 1_000_000,
    };
    let reply = test.delegate(session, waits(&locks("pool", 1, permit))).1;
    assert!(matches!(reply, OperationReply::Delegated(_)), "{reply:?}");
}

fn all_permits() -> ClaimRequest {
    let (permits, limit) = (1_000_000, 1_000_000);
    waits(&locks("pool", 1, Mode::Semaphore { permits, limit }))
}

/// A sidecar returns a lock with as many readers as fit in one operation. Very many others read it, and ten thousand
/// writers wait.
fn return_delegation() -> LargestCommand {
    let (mut test, [session, others]) = crowded_table();
    let read = locks("read", 1, Mode::Shared);
    let write = locks("read", 1, Mode::Exclusive);
    (0..CLAIMS).for_each(|_| _ = test.granted(others, waits(&read)));
    let delegation = test.next(session).seq;
    let delegate = Operation::Delegate {
        acquire: waits(&read).acquire(delegation.0),
        block_size: 1_024,
    };
    let OperationReply::Delegated(grant) = test.operate(session, delegate).0 else {
        panic!("the lock is not delegated");
    };
    (0..WAITERS).for_each(|_| _ = test.queued(others, waits(&write)));
    let mut tokens = grant.block.tokens();
    let ended = tokens.by_ref().take(16).map(ended_reader).collect();
    let retained: Vec<RetainedClaim> = tokens.take(RETURNED).map(retained_reader).collect();
    let returned = DelegationReturn {
        delegation,
        newest_token: retained.last().map(|claim| claim.token),
        newest_exclusive_token: None,
        grant_count: 16 + RETURNED as u64,
        retained,
        ended,
        has_more: false,
        sent_at_ms: 0,
    };
    let command = test.operation(session, Operation::ReturnDelegation(returned));
    LargestCommand::new(test, command)
}

fn local_claim(token: Token) -> ClaimInfo {
    ClaimInfo::new(ClaimId::parse(&format!("local{token}")).expect("a claim id"))
}

fn ended_reader(token: Token) -> EndedClaim {
    EndedClaim {
        info: local_claim(token),
        mode: Mode::Shared,
        token,
        cause: EndCause::Released,
        waited_ms: 0,
        held_ms: 1,
        granted_at_ms: 0,
    }
}

fn retained_reader(token: Token) -> RetainedClaim {
    RetainedClaim {
        info: local_claim(token),
        mode: Mode::Shared,
        token,
        metadata: BTreeMap::new(),
        held_ms: 1,
        granted_at_ms: 0,
        waited_ms: 0,
    }
}

/// A sidecar reports that a delegated lock is in use. This refuses hundreds of claims that do not wait, a part of them at
/// a time. They request 64 delegated locks each.
fn report_in_use() -> LargestCommand {
    let (mut test, [session, others]) = crowded_table();
    let many = locks("many", LOCKS, Mode::Exclusive);
    let delegation = test.next(session).seq;
    for lock in &many {
        let reply = test.delegate(session, waits(std::slice::from_ref(lock))).1;
        assert!(matches!(reply, OperationReply::Delegated(_)), "{reply:?}");
    }
    for _ in 0..500 {
        let wait = false;
        let request = ClaimRequest {
            wait,
            ..waits(&many)
        };
        test.queued(others, request);
    }
    let info = ClaimInfo::new(ClaimId::parse("user").expect("a claim id"));
    let report = Operation::ReportInUse { delegation, info };
    let command = test.operation(session, report);
    LargestCommand::new(test, command)
}
