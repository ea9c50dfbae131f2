//! Applies one command, then grants the locks that it freed and ends the deadlocks that it closed.
//!
//! A command that would take more than a few milliseconds defers the rest. The leader proposes further commands for
//! it.

use super::claim_lifecycle::EndDetails;
use crate::claim::EndCause;
use crate::collections::lock_queue::QueuePosition;
use crate::collections::rare::Rare;
use crate::collections::work_budget::{COMMAND_STEPS_MAX, WorkBudget};
use crate::command::Command;
use crate::deadlock::detection::{Deadlock, DetectionResult};
use crate::effect::Effect;
use crate::id::{DelayNumber, LockName};
use crate::reply::{DurableReply, Refusal, Reply};
use crate::rules::Rules;
use crate::state::apply_context::ApplyContext;
use crate::state::lock_table::{StoredKey, Table};
use crate::state::record_details::RecordTime;
use crate::version::Feature;
use crate::views::verify_token::FREE_LOCKS_MAX;

impl Table {
    /// Applies one command of the log entry at `index`. Equal logs give equal tables, replies and effects on every
    /// replica.
    pub fn apply(&mut self, index: u64, command: &Command) -> (Reply, Vec<Effect>) {
        self.apply_at(index, 0, command)
    }

    /// As [`Self::apply`], for an entry with the leader's time of day, or 0. The time only goes into history.
    pub fn apply_at(
        &mut self,
        index: u64,
        unix_ms: u64,
        command: &Command,
    ) -> (Reply, Vec<Effect>) {
        let before = self.counters;
        self.entry_hints.take_if(|(entry, _)| *entry != index);
        let mut context = ApplyContext::new(index, self.entry_budget.next_command_budget(index));
        if self.has(Feature::RecordDetails) {
            context.time = RecordTime::of_entry(unix_ms);
        }
        let reply = self.dispatch(&mut context, command);
        self.process_pending_work(&mut context);
        self.finish_changed_locks(&mut context);
        if std::mem::take(&mut self.rules).are_first() {
            self.counters.newest_forgotten_token = self.counters.last_token;
        }
        if self.counters != before {
            self.dirty_keys.insert(StoredKey::Counters);
        }
        self.entry_budget.record(context.budget);
        (reply, context.effects)
    }

    fn dispatch(&mut self, context: &mut ApplyContext, command: &Command) -> Reply {
        match command {
            Command::FirstFormat(command) => {
                self.rules = Rules::FirstRelease;
                context.budget = WorkBudget::with_limit(self.rules.bound(COMMAND_STEPS_MAX));
                self.dispatch(context, command)
            }
            Command::OpenSession(open) => self.open_session(context, open),
            Command::Renew(renewals) => {
                let replies = renewals
                    .iter()
                    .map(|renewal| self.renew_session(context, renewal));
                Reply::Renewed(replies.collect())
            }
            Command::Expire { session, renewal } => {
                Reply::Expired(self.expire_session(context, *session, *renewal))
            }
            Command::Sweep(sweep) => {
                self.sweep(context, sweep);
                Reply::Done
            }
            Command::Operate(operation) => {
                Reply::Operated(self.apply_operation(context, operation))
            }
            Command::EndLockDelay { lock, number } => {
                Reply::LockDelayEnded(self.end_lock_delay(context, lock, *number))
            }
            Command::Break(break_request) => Reply::Broken(self.break_lock(context, break_request)),
            Command::SetPolicy { prefix, policy } => {
                Reply::PolicySet(self.set_policy(context, prefix, policy.as_ref()))
            }
            Command::ReplacePolicies(policies) => {
                self.replace_policies(context, policies);
                Reply::PolicySet(Ok(()))
            }
            Command::SetClosure { prefix, closure } => {
                self.set_closure(context, prefix, closure.as_ref());
                Reply::Done
            }
            Command::EndClosureGrace { prefix, since } => {
                self.end_closure_grace(context, prefix, *since);
                Reply::Done
            }
            Command::TrimHistory { up_to } => {
                self.trim_history(context, *up_to);
                self.trim_ended_ids(*up_to);
                Reply::Done
            }
            Command::LimitHistory { records, up_to } => {
                self.limit_history(context, *records, *up_to);
                Reply::Done
            }
            Command::SetQuota { bytes } => {
                self.set_quota(*bytes);
                Reply::Done
            }
            Command::ServeQueues => {
                if !self.deferred_queues.is_empty() {
                    context.resume_before = Some(self.next_revision());
                }
                self.continue_policy_reviews(context);
                self.continue_slot_reviews(context);
                Reply::Done
            }
            Command::EndDeadlock(command) => {
                self.end_deadlock(context, command);
                Reply::Done
            }
            Command::ResolveDeadlock { claims } => {
                self.resolve_deadlock(context, claims);
                Reply::Done
            }
            Command::Take(take) => Reply::Durable(Box::new(self.take_durable(context, take))),
            Command::ReleaseDurable(release) => {
                Reply::Durable(Box::new(self.release_durable(context, release)))
            }
            Command::RenewLeases(renewals) => {
                let renewed = renewals.iter().map(|it| self.renew_lease(context, it));
                Reply::LeasesRenewed(renewed.collect())
            }
            Command::ExpireLeases(expiries) => {
                self.expire_leases(context, expiries);
                Reply::Done
            }
            Command::Vote(vote) => {
                Reply::Durable(Box::new(DurableReply::Voted(self.vote(context, vote))))
            }
            Command::Transact(transaction) => {
                Reply::Durable(Box::new(self.transact(context, transaction)))
            }
            Command::EndConsent { claim } => {
                self.end_consent(context, *claim, Some(Refusal::ConsentTimeout));
                Reply::Done
            }
            Command::DenyWaiter { claim, lock } => {
                self.deny_waiter(context, *claim, lock);
                Reply::Done
            }
            Command::AdvanceClock { since, ms } => {
                self.advance_clock(*since, *ms);
                Reply::Done
            }
            Command::Fleet(command) => Reply::Fleet(self.apply_fleet_command(context, command)),
            Command::Hint(hints) => {
                self.entry_hints = Some((context.log_index, hints.clone()));
                Reply::Done
            }
            Command::SetTableVersion(version) => {
                self.raise_version(*version);
                Reply::Done
            }
        }
    }

    /// Ends a lock-delay, unless a newer one has started. Returns whether it was still in force.
    fn end_lock_delay(
        &mut self,
        context: &mut ApplyContext,
        name: &LockName,
        number: DelayNumber,
    ) -> bool {
        let delay = self.lock(name).and_then(|lock| *lock.delay);
        if delay.is_none_or(|delay| delay.number != number) {
            return false;
        }
        self.lock_or_insert(name).delay = Rare::default();
        self.unstored_expiries += 1;
        let revision = self.next_revision();
        self.mark_changed(context, name, revision);
        context.schedule_queue(name, QueuePosition::FIRST);
        true
    }

    /// Grants locks first, then searches for deadlocks: a grant can only remove edges between waiting owners.
    ///
    /// The loop ends. Each round serves a queue, checks a suspect, checks the tries of a lock or ends a waiting claim,
    /// and only a grant or the end of a claim adds new work.
    fn process_pending_work(&mut self, context: &mut ApplyContext) {
        loop {
            self.serve_scheduled_queues(context);
            if let Some(suspect) = context.deadlock_suspects.pop_first() {
                if let DetectionResult::Deadlock(deadlock) = self.find_deadlock(context, &suspect) {
                    self.end_deadlock_victim(context, deadlock);
                    context.deadlock_suspects.insert(suspect); // there may be a second cycle through the same owner
                }
                continue;
            }
            if let Some(name) = context.tries_to_check.pop_first() {
                self.refuse_tries(context, &name);
                continue;
            }
            let Some((name, from)) = self.next_deferred_queue(context) else {
                return;
            };
            context.schedule_queue(&name, from);
            context.tries_to_check.insert(name.clone());
            context.locks_to_recall.insert(name);
        }
    }

    /// Serves the scheduled queues, and defers those for which the budget of this command does not suffice.
    pub(crate) fn serve_scheduled_queues(&mut self, context: &mut ApplyContext) {
        self.pass_leaving_waiters(context);
        while let Some((name, from)) = context.next_scheduled_queue() {
            if self.rules.are_first() {
                self.serve_queue(context, &name, QueuePosition::FIRST);
            } else if context.budget.has_remaining() && self.deferred_queues.get(&name).is_none() {
                self.serve_queue(context, &name, from);
            } else {
                self.defer_queue(&name, from);
            }
        }
    }

    /// The next queue that an earlier command deferred, if this command resumes such queues and has budget left.
    fn next_deferred_queue(&mut self, context: &ApplyContext) -> Option<(LockName, QueuePosition)> {
        let before = context
            .resume_before
            .filter(|_| context.budget.has_remaining())?;
        let next = self.deferred_queues.pop_deferred_before(before)?;
        self.locks.mark_dirty(&next.0);
        Some(next)
    }

    pub(crate) fn end_deadlock_victim(&mut self, context: &mut ApplyContext, deadlock: Deadlock) {
        let details = EndDetails {
            cycle: deadlock.cycle.as_slice().into(),
            ..EndDetails::new(EndCause::Deadlock)
        };
        let revision = self.end_claim(context, deadlock.victim, details);
        context.effects.push(Effect::ClaimEnded {
            claim: deadlock.victim,
            revision,
            cause: EndCause::Deadlock,
            cycle: deadlock.cycle,
        });
    }

    fn retire_lock(&mut self, name: &LockName) {
        // The first review in a fleet fills the index by slot, and will not reach this lock any more.
        if !self.policy_reviews.is_empty() {
            self.placement.index_lock(name);
        }
        self.locks.retire(name);
    }

    /// Recalls delegations of the changed locks, notifies watchers, and forgets the free locks beyond [`FREE_LOCKS_MAX`].
    fn finish_changed_locks(&mut self, context: &mut ApplyContext) {
        while let Some(name) = context.locks_to_recall.pop_first() {
            self.recall_delegations(context, &name);
        }
        while let Some(name) = context.changed_locks.pop_first() {
            self.recall_delegations(context, &name);
            let Some(lock) = self.locks.get(&name) else {
                continue;
            };
            let revision = lock.revision;
            if !lock.queue.is_empty() {
                self.contended_locks.insert(name.clone());
            } else if !self.contended_locks.is_empty() {
                self.contended_locks.remove(&name);
            }
            if lock.is_idle() {
                self.deferred_queues.remove(&name);
                if lock.newest_tokens.any.is_some() && !self.is_evicted(&name) {
                    self.free_locks
                        .insert(&lock.team, (revision, name.clone()), 1);
                    if self.has(Feature::Rings) {
                        self.retire_lock(&name);
                    }
                    self.report_free_lock(context, &name);
                } else {
                    self.forget_lock(context, &name);
                }
            }
            context.effects.push(Effect::LockChanged {
                lock: name,
                revision,
            });
        }
        while self.free_locks.len() > FREE_LOCKS_MAX
            && let Some((team, oldest)) = self.free_locks.next_victim()
        {
            let (team, oldest) = (team.clone(), oldest.clone());
            if self.free_locks.teams().nth(1).is_some() {
                let forgotten = &mut self.counters.newest_forgotten_revision;
                *forgotten = oldest.0.max(*forgotten);
            }
            self.free_locks.remove(&team, &oldest, 1);
            self.forget_lock(context, &oldest.1);
        }
    }
}
