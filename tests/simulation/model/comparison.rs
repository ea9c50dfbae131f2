//! Runs one schedule on the lock table, on a replica that restarts and on the reference model, and compares them after
//! each command.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::Command;
use sidelock_table::durable::view::DurableStage;
use sidelock_table::id::{LockName, Revision, SessionId};
use sidelock_table::invariants::checker;
use sidelock_table::reply::{
    BreakReply, DurableReply, OperationReply, Refusal, RenewalReply, Reply, SequencedReply,
    VoteReply,
};
use sidelock_table::state::lock_table::{ClaimStage, LockDelay, StoredKey, StoredObject};

use super::durable_schedule::command;
use super::listings::Listings;
use super::outcome::{ComparedEffect, Outcome, history_event, plain};
use super::reference_model::ReferenceModel;
use super::schedule::Profile;
use super::transitions;

/// How often each outcome occurred.
pub type OutcomeCounts = BTreeMap<&'static str, u64>;

/// The table under test with its stored objects, and the reference model.
#[derive(Default)]
pub struct Run {
    pub table: Table,
    pub model: ReferenceModel,
    /// The stored objects, updated only with the results of [`Table::take_changes`].
    pub stored: BTreeMap<StoredKey, StoredObject>,
    /// Applies the same log. Sometimes it is loaded again from the stored objects.
    replica: Table,
    /// Updated only now and then, as on a real node, so that objects come and go in between.
    stored_by_replica: BTreeMap<StoredKey, StoredObject>,
    index: u64,
    listings: Listings,
    pub outcome_counts: OutcomeCounts,
}

/// Runs a whole schedule. Panics on the first difference or violated invariant.
pub fn run(
    profile: &Profile,
    steps: &[u64],
    mut trace: Option<&mut Vec<Command>>,
) -> OutcomeCounts {
    let mut run = Run::default();
    for step in steps {
        let command = command(profile, &run.model, *step);
        if let Some(trace) = trace.as_deref_mut() {
            trace.push(command.clone());
        }
        run.step(&command);
        if step % 64 == 0 {
            run.restart();
        }
    }
    run.restart();
    run.outcome_counts
}

fn store_changes(table: &mut Table, stored: &mut BTreeMap<StoredKey, StoredObject>) {
    for key in table.take_changes() {
        match table.object(&key) {
            Some(object) => stored.insert(key, object),
            None => stored.remove(&key),
        };
    }
}

impl Run {
    /// Applies one command to the table, the replica and the model, and compares the results.
    pub fn step(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let before = transitions::Before::new(self);
        let (reply, effects) = self.table.apply(self.index, command);
        let replica_result = self.replica.apply(self.index, command);
        assert_eq!(
            replica_result,
            (reply.clone(), effects.clone()),
            "the replica gave another result"
        );
        store_changes(&mut self.table, &mut self.stored);
        if self.listings.step(&self.table, &effects) > 0 {
            *self.outcome_counts.entry("listed in steps").or_default() += 1;
        }
        if self.index.is_multiple_of(23) {
            store_changes(&mut self.replica, &mut self.stored_by_replica);
        }
        let mut outcome = Outcome::new(reply, effects, self.table.counters().revision);
        outcome.refused_with_consent = self.refusal_with_consent(command);
        outcome.key_claims = self.key_claims(command);
        self.count_transaction(command, &outcome.raw);
        let expected = self.model.apply(command, &outcome);
        self.compare(expected, &outcome);
        if let Err(violation) = checker::check(&self.table) {
            panic!("{violation}");
        }
        self.compare_state();
        self.compare_keys();
        self.compare_durable_claims(command, &outcome.raw);
        before.check_transition(self, command, &outcome);
        self.count_outcome(command, &outcome);
        outcome.raw
    }

    /// The stored objects must be those of the table, and a table loaded from them must be equal.
    fn restart(&mut self) {
        let objects: BTreeMap<StoredKey, StoredObject> = self.table.objects().collect();
        assert_eq!(objects, self.stored, "take_changes() missed a change");
        store_changes(&mut self.replica, &mut self.stored_by_replica);
        assert_eq!(
            objects, self.stored_by_replica,
            "a late write missed a change"
        );
        let loaded = Table::load(self.stored.clone());
        self.replica = loaded.expect("stored objects can be loaded");
        assert!(
            self.replica == self.table,
            "a loaded table differs from the stored one"
        );
    }

    fn compare(&self, expected: Reply, outcome: &Outcome) {
        assert_eq!(
            plain(outcome.raw.clone()),
            plain(expected),
            "left: the table's reply, right: the model's"
        );
        assert_eq!(
            outcome.effects, self.model.effects,
            "left: the table's effects, right: the model's"
        );
    }

    fn compare_state(&self) {
        let mut sessions: Vec<_> = self.model.sessions.iter().collect();
        sessions.sort_by_key(|session| session.id);
        let ids: Vec<SessionId> = sessions.iter().map(|session| session.id).collect();
        assert_eq!(
            self.table.sessions().map(|(id, _)| id).collect::<Vec<_>>(),
            ids
        );
        for expected in sessions {
            let session = self.table.session(expected.id).expect("compared above");
            let actual = (
                session.ttl_ms,
                session.last_renewal.0,
                session.last_seq.0,
                session.acked_seq.0,
            );
            let expected_numbers = (
                expected.ttl_ms,
                expected.renewal,
                expected.seq,
                expected.acked,
            );
            assert_eq!(
                actual, expected_numbers,
                "ttl, renewal, seq, acked of session {}",
                expected.id
            );
        }
        assert_eq!(
            self.table.sizes().claims,
            self.model.claims.len(),
            "live claims"
        );
        for expected in &self.model.claims {
            let claim = self
                .table
                .claim(expected.name)
                .expect("both have the same number of claims");
            match &claim.stage {
                ClaimStage::Waiting {
                    position,
                    overtakes,
                    accepts_turn: _,
                } => {
                    assert!(expected.waits(), "{claim:?} should hold");
                    assert_eq!(
                        (*overtakes, position.rank),
                        (expected.overtakes, expected.position().0)
                    );
                }
                ClaimStage::Holding {
                    tokens,
                    break_requested,
                    ..
                } => {
                    let tokens: Vec<u64> = tokens.iter().map(|token| token.get()).collect();
                    assert_eq!(
                        (&tokens, *break_requested),
                        (&expected.tokens, expected.break_requested)
                    );
                }
            }
            assert_eq!(claim.extras.value, expected.value);
        }
        for (name, lock) in self.table.locks_after(None) {
            let delay_fields = |delay_fields: LockDelay| {
                (
                    name.clone(),
                    delay_fields.number.0,
                    delay_fields.duration_ms,
                )
            };
            let expected = self
                .model
                .delays
                .iter()
                .find(|(lock, _, _)| lock == name)
                .cloned();
            assert_eq!(lock.delay.map(delay_fields), expected, "{name} closed");
            let order: Vec<_> = lock.queue.claims().copied().collect();
            let waiting = self
                .model
                .claims
                .iter()
                .filter(|one| one.waits() && one.mode(name).is_some());
            let mut queue: Vec<_> = waiting.collect();
            queue.sort_by_key(|claim| claim.position());
            let queue: Vec<_> = queue.iter().map(|claim| claim.name).collect();
            assert_eq!(order, queue, "the queue of {name}");
        }
        let order = self.table.lock_order_edges().map(|(before, after, edge)| {
            let key = (before.to_string(), after.to_string());
            (key, (edge.count, !edge.closed_cycle.is_empty()))
        });
        assert_eq!(
            order.collect::<BTreeMap<_, _>>(),
            self.model.lock_order.edges
        );
        let is_known = |name: &LockName| self.table.lock(name).is_some();
        assert!(
            self.model.delays.iter().all(|(name, _, _)| is_known(name)),
            "a delay was forgotten"
        );
    }

    pub fn count(&mut self, what: &'static str) {
        *self.outcome_counts.entry(what).or_default() += 1;
    }

    fn count_outcome(&mut self, command: &Command, outcome: &Outcome) {
        let mut count = |what| *self.outcome_counts.entry(what).or_default() += 1;
        count(reply_name(&outcome.raw));
        if let Reply::Renewed(all) = &outcome.raw {
            all.iter().for_each(|one| count(renewal_name(one)));
        }
        for effect in &outcome.effects {
            count(match effect {
                ComparedEffect::Granted(_) => "granted after a wait",
                ComparedEffect::ClaimEnded(_, EndCause::Deadlock) => "another claim was the victim",
                ComparedEffect::ClaimEnded(..) => "broken by force",
                ComparedEffect::BreakRequested(_) => "release requested",
                ComparedEffect::Delay(..) => "closed for a delay",
                ComparedEffect::SessionEnded(..) => "session ended",
                ComparedEffect::Timer(..) => "timer",
                ComparedEffect::Inverted(..) => "orders inverted",
                ComparedEffect::LeaveRequested(..) => "asked to leave a closed lock",
                ComparedEffect::Refused(..) => "refused after a wait: closed",
            });
        }
        if matches!(command, Command::TrimHistory { .. }) {
            count("history trimmed");
        }
        if self
            .model
            .claims
            .iter()
            .any(|claim| claim.waits() && claim.overtakes >= 64)
        {
            count("promoted");
        }
    }

    /// The history records since a revision, oldest first.
    pub fn history_since(&self, revision: Revision) -> Vec<super::outcome::PastEvent> {
        let newer = self.table.history().take_while(|(at, _)| *at > revision);
        let mut newer: Vec<_> = newer.map(|(_, record)| history_event(record)).collect();
        newer.reverse();
        newer
    }
}

fn renewal_name(reply: &RenewalReply) -> &'static str {
    match reply {
        RenewalReply::Renewed { .. } => "renewed",
        RenewalReply::Resting { .. } => "renewed: resting",
        RenewalReply::UnknownSession => "renewed: unknown",
        RenewalReply::Superseded => "renewed: superseded",
    }
}

fn reply_name(reply: &Reply) -> &'static str {
    match reply {
        Reply::SessionOpened { .. } => "session opened",
        Reply::SessionTakenOver => "session taken over",
        Reply::PrincipalMismatch => "session belongs to another identity",
        Reply::Renewed(_) => "renewals",
        Reply::Expired(true) => "expired",
        Reply::Expired(false) => "not expired",
        Reply::LockDelayEnded(true) => "reopened",
        Reply::LockDelayEnded(false) => "not reopened",
        Reply::Broken(BreakReply::NotHeld) => "broken: not held",
        Reply::Broken(BreakReply::Freed) => "broken: freed",
        Reply::Broken(BreakReply::Requested) => "broken: requested",
        Reply::Broken(BreakReply::Partial) => unreachable!("few claims hold a lock here"),
        Reply::Done => "done",
        Reply::PolicySet(Ok(())) => "policy set",
        Reply::PolicySet(Err(_)) => unreachable!("there are few policies, without an order"),
        Reply::Durable(reply) => durable_reply_name(reply),
        Reply::LeasesRenewed(_) => "leases renewed",
        Reply::Fleet(_) => unreachable!("the schedules have one cluster"),
        Reply::Operated(SequencedReply::Forgotten) => "forgotten",
        Reply::Operated(SequencedReply::Gap { .. }) => "gap",
        Reply::Operated(SequencedReply::UnknownSession) => "unknown session",
        Reply::Operated(SequencedReply::Superseded) => "superseded",
        Reply::Operated(SequencedReply::Applied(reply)) => match reply {
            OperationReply::Granted(_) => "granted at once",
            OperationReply::Queued { .. } => "queued",
            OperationReply::Ended { .. } => "ended",
            OperationReply::ValueSet(true) => "value set",
            OperationReply::ValueSet(false) => "value not set",
            OperationReply::SessionClosed => "closed",
            OperationReply::Delegated(_)
            | OperationReply::Returned { .. }
            | OperationReply::Refilled(_)
            | OperationReply::Acknowledged => unreachable!("the schedules have no delegations"),
            OperationReply::Refused(refusal) => refusal_name(refusal),
        },
    }
}

fn refusal_name(refusal: &Refusal) -> &'static str {
    match refusal {
        Refusal::Held { .. } => "refused: held",
        Refusal::LockDelay { .. } => "refused: lock-delay",
        Refusal::Deadlock(_) => "refused: deadlock",
        Refusal::SemaphoreLimit { .. } => "refused: semaphore-limit",
        Refusal::QueueFull { .. } => "refused: queue full",
        Refusal::Invalid(_) => "refused: invalid",
        Refusal::Denied { .. } => "refused: denied",
        Refusal::Closed { .. } => "refused: closed",
        Refusal::Moved { .. } => unreachable!("the schedules have one cluster"),
        Refusal::ConsentDenied { .. } => "refused: consent denied",
        Refusal::ConsentTimeout => "refused: consent timeout",
        Refusal::TooManyConsents { .. } => "refused: too many consents",
        Refusal::TooManyClaims { .. } => "refused: too many claims",
        Refusal::TableFull { .. } | Refusal::LockOrder { .. } => {
            unreachable!("the schedules neither count bytes nor order claims")
        }
    }
}

pub fn durable_reply_name(reply: &DurableReply) -> &'static str {
    match reply {
        DurableReply::Found(view) => match &view.stage {
            DurableStage::AwaitingConsent { .. } => "durable: awaits consent",
            DurableStage::Waiting { .. } => "durable: waits",
            DurableStage::Holding { .. } => "durable: holds",
            DurableStage::Ended { refusal, .. } => {
                refusal.as_ref().map_or("durable: ended", refusal_name)
            }
        },
        DurableReply::Renewed(_) => "durable: renewed",
        DurableReply::Refused(_) => "durable: refused",
        DurableReply::Conflict => "durable: conflict",
        DurableReply::Unknown => "durable: unknown",
        DurableReply::UnknownSession => "durable: unknown session",
        DurableReply::Consents(_) => "consents to decide",
        DurableReply::Keys(_) => "keys",
        DurableReply::Voted(VoteReply::Counted) => "voted",
        DurableReply::Voted(VoteReply::UnknownClaim) => "voted: unknown claim",
        DurableReply::Voted(VoteReply::NotValidator) => "voted: not a validator",
        DurableReply::Voted(VoteReply::OwnClaim) => "voted: own claim",
        DurableReply::Voted(VoteReply::AlreadyVoted) => "voted: again",
    }
}
