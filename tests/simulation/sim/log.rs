//! Stands in for Raft: commits the entries of the real leader after a delay, and applies them to one table. Checks that no
//! session expires earlier than its TTL after its last renewal.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use rand::RngExt;
use sidelock_leader::proposals::next_entry::{Proposals, distribute_replies};
use sidelock_leader::proposals::proposal_queue::EntryContents;
use sidelock_leader::{NextEntry, Role};
use sidelock_platform::clock::Instant;
use sidelock_sidecar::delegations::store::FIRST_BLOCK_TOKENS;
use sidelock_table::claim::EndCause;
use sidelock_table::command::{Command, Operation};
use sidelock_table::effect::Effect;
use sidelock_table::id::ClaimRef;
use sidelock_table::invariants::checker;
use sidelock_table::reply::Reply;
use sidelock_table::team::TeamClaimId;
use sidelock_timers::expiry_timers::TICK_INTERVAL;

use crate::settings::TTL_MS;
use crate::streams::Receiver;
use crate::world::{PODS, World, at};

#[derive(Default)]
pub struct Log {
    pub proposals: Proposals<Receiver>,
    /// Without it, most commits take no time, and some take up to 200 ms.
    pub commit_ms: Option<u64>,
    /// Added to each commit, as across zones. Entries then overlap.
    pub round_trip_ms: u64,
    /// The checks after each entry are quadratic in the length of a queue.
    pub skips_checks: bool,
    /// As a leader before 0.6.0, which delegates a lock to every sidecar that asks. Recalls are then much more frequent.
    pub delegates_freely: bool,
    /// Of the entry whose replies are being sent.
    pub earned: BTreeSet<ClaimRef>,
    pub counts: LogCounts,
    index: u64,
    /// Oldest first.
    proposed: VecDeque<ProposedEntry>,
    next_wake: Option<Instant>,
    next_tick: Instant,
}

#[derive(Default)]
pub struct LogCounts {
    pub entries: u64,
    pub joins: u64,
    pub lost_grants: u64,
}

struct ProposedEntry {
    contents: EntryContents<Receiver>,
    proposed_at: Instant,
    synced_at: u64,
    commits_at: u64,
}

fn allow_all_delegations(entry: &mut EntryContents<Receiver>) {
    for command in &mut entry.commands {
        if let Command::Operate(it) = command {
            entry.earned.insert(ClaimRef {
                session: it.session,
                seq: it.seq,
            });
            if let Operation::Delegate { block_size, .. } = &mut it.operation {
                *block_size = FIRST_BLOCK_TOKENS;
            }
        }
    }
}

impl World {
    pub fn role(&self) -> Role {
        Role {
            serving_term: Some(self.term),
            slow_commit_timeout: None,
        }
    }

    /// The leader's node does everything that is due.
    pub fn run_node(&mut self) {
        let (now, role) = (at(self.now), self.role());
        if self.log.next_tick <= now {
            self.log.next_tick = now + TICK_INTERVAL;
            for event in self.leader.tick(now, role, &mut self.log.proposals) {
                self.send_effect(&event);
            }
        }
        loop {
            (0..PODS).for_each(|pod| self.serve_stream(pod));
            self.propose();
            if !self.commit() {
                return;
            }
        }
    }

    fn propose(&mut self) {
        let (now, log) = (at(self.now), &mut self.log);
        let is_due = log.next_wake.is_some_and(|it| it <= now);
        for entry in log
            .proposed
            .iter_mut()
            .filter(|it| it.synced_at <= self.now)
        {
            if let Some(number) = entry.contents.awaited_sync.take() {
                log.proposals.record_sync(number);
            }
        }
        if !log.proposals.take_wake() && !is_due {
            return;
        }
        let (table, no_watchers) = ((&self.table, log.index), &|_, _| Vec::new());
        match self
            .leader
            .next_entry(now, table, &mut log.proposals, no_watchers)
        {
            NextEntry::Wait(until) => log.next_wake = until,
            NextEntry::Propose(mut contents) => {
                if log.delegates_freely {
                    allow_all_delegations(&mut contents);
                }
                let delay = log
                    .commit_ms
                    .unwrap_or_else(|| match self.rng.random_range(0..20) {
                        0 => self.rng.random_range(0..200),
                        _ => 0,
                    })
                    + log.round_trip_ms;
                log.next_wake = None;
                self.coverage.overlaps += u64::from(!log.proposed.is_empty());
                log.proposed.push_back(ProposedEntry {
                    contents,
                    proposed_at: now,
                    synced_at: self.now + delay / 3,
                    commits_at: self.now + delay,
                });
            }
        }
    }

    /// Returns whether an entry was due. As on a node, the events of a later entry can overtake the replies to an earlier one.
    pub fn commit(&mut self) -> bool {
        let mut applied = Vec::new();
        while let Some(entry) = self
            .log
            .proposed
            .pop_front_if(|it| it.commits_at <= self.now)
        {
            applied.push((self.apply_entry(&entry.contents.commands), entry));
        }
        let (now, was_due) = (at(self.now), !applied.is_empty());
        for (replies, entry) in applied {
            self.log.proposals.finish_entry(now, true);
            self.leader.on_committed(now, entry.proposed_at);
            (self.log.earned, self.log.next_wake) = (entry.contents.earned, Some(now));
            distribute_replies(entry.contents.receivers, replies, |receiver, reply| {
                self.send_reply(receiver, reply, entry.proposed_at)
            });
        }
        was_due
    }

    /// Applies the command of an operator.
    pub fn apply(&mut self, command: &Command) {
        self.apply_entry(std::slice::from_ref(command));
    }

    fn apply_entry(&mut self, commands: &[Command]) -> Vec<Reply> {
        self.log.index += 1;
        self.log.counts.entries += 1;
        let (mut replies, mut effects) = (Vec::new(), Vec::new());
        for command in commands {
            self.count_command(command);
            let (reply, added) = self.table.apply(self.log.index, command);
            self.listings.step(&self.table, &added);
            if !self.log.skips_checks {
                let ordered = self.turn_order.observe(&self.table);
                ordered.unwrap_or_else(|broken| panic!("at {}: {broken}", self.now));
            }
            replies.push(reply);
            effects.extend(added);
        }
        self.leader
            .on_applied(at(self.now), &self.table, &effects, Some(Duration::ZERO));
        for effect in &effects {
            self.check_effect(effect);
            self.send_effect(effect);
        }
        if !self.log.skips_checks {
            checker::check(&self.table).unwrap_or_else(|broken| panic!("{broken}"));
            (0..PODS).for_each(|pod| self.check_releases(pod));
        }
        replies
    }

    fn count_command(&mut self, command: &Command) {
        match command {
            Command::Operate(it) => {
                if let Operation::Release(release) = &it.operation {
                    let claim = ClaimRef {
                        session: it.session,
                        seq: release.claim,
                    };
                    self.coverage.kept_turns +=
                        u64::from(release.keeps_turn && self.table.is_turn(claim));
                }
                self.log.counts.joins += u64::from(matches!(
                    it.operation,
                    Operation::Acquire(_)
                        | Operation::AcquireReserved { .. }
                        | Operation::Delegate { .. }
                ));
            }
            Command::Take(_) => self.log.counts.joins += 1,
            Command::ReleaseDurable(release) if release.attempt.is_some() => {
                let id = TeamClaimId::without_team(&release.id);
                self.durable.give_backs += u64::from(self.table.durable_claim(&id).is_some());
            }
            _ => {}
        }
    }

    fn check_effect(&mut self, effect: &Effect) {
        match effect {
            Effect::Recalled { .. } => self.coverage.recalls += 1,
            Effect::Abandoned { arrival: None, .. } => self.log.counts.lost_grants += 1,
            Effect::StartSessionTimer { session, .. } => {
                self.renewed.insert(*session, self.now);
            }
            Effect::SessionEnded {
                session,
                cause: EndCause::SessionExpired,
            } => {
                let age = self.now - self.renewed[session];
                assert!(
                    age >= TTL_MS,
                    "at {}: session {session} expired {age} ms after its renewal",
                    self.now
                );
            }
            _ => {}
        }
    }

    /// Elects another leader. All streams end, the last entries may be lost, and the timers start again.
    pub fn elect(&mut self) {
        self.term += 1;
        (0..PODS).for_each(|pod| self.cut(pod));
        self.log.proposals = Proposals::default();
        for entry in std::mem::take(&mut self.log.proposed) {
            if !self.rng.random::<bool>() {
                break;
            }
            self.apply_entry(&entry.contents.commands);
        }
        self.leader.on_reloaded(at(self.now), &self.table);
        self.coverage.elections += 1;
    }
}
