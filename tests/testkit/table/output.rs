//! Formats replies, effects, locks and history for the scripts. Claims and sessions have the names that the script
//! gave them.

use sidelock_table::id::*;
use sidelock_table::lock_class::LockClass;
use sidelock_table::state::lock_table::{ClaimStage, HistoryEvent, HistoryRecord};
use sidelock_table::views::diagnostics::{DeadlockRange, DeadlockView};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_table::{claim::*, effect::*, reply::*};

use super::script::Script;

impl Script {
    pub(crate) fn reply(&self, reply: &Reply) -> String {
        match reply {
            Reply::SessionOpened { session, .. } => {
                format!("session {}", self.session_name(*session))
            }
            Reply::SessionTakenOver => "taken over".into(),
            Reply::PrincipalMismatch => "session belongs to another identity".into(),
            Reply::Renewed(replies) => match &replies[..] {
                [RenewalReply::Renewed { number, ttl_ms }] => {
                    format!("renewed {number} {ttl_ms}ms")
                }
                other => kebab_case(&format!("{other:?}")),
            },
            Reply::Expired(true) => "expired".into(),
            Reply::Expired(false) => "not the last renewal".into(),
            Reply::LockDelayEnded(true) => "open".into(),
            Reply::LockDelayEnded(false) => "not that delay".into(),
            Reply::Broken(BreakReply::NotHeld) => "not held".into(),
            Reply::Broken(BreakReply::Freed) => "freed".into(),
            Reply::Broken(BreakReply::Requested) => "requested".into(),
            Reply::Broken(BreakReply::Partial) => "partly freed".into(),
            Reply::Done | Reply::PolicySet(Ok(())) => "done".into(),
            Reply::PolicySet(Err(error)) => error.to_string(),
            other @ (Reply::Durable(_) | Reply::LeasesRenewed(_) | Reply::Fleet(_)) => {
                format!("{other:?}")
            }
            Reply::Operated(SequencedReply::Applied(applied)) => self.applied(applied),
            Reply::Operated(SequencedReply::Gap { expected }) => {
                format!("gap, expected seq={expected}")
            }
            Reply::Operated(SequencedReply::Forgotten) => "forgotten".into(),
            Reply::Operated(SequencedReply::UnknownSession) => "unknown session".into(),
            Reply::Operated(SequencedReply::Superseded) => "superseded".into(),
        }
    }

    fn applied(&self, reply: &OperationReply) -> String {
        match reply {
            OperationReply::Granted(grant) => format!("granted {}", tokens(&grant.tokens)),
            OperationReply::Queued { ahead, .. } => format!("queued ahead={ahead}"),
            OperationReply::Refused(refusal) => format!("refused: {}", self.refusal(refusal)),
            OperationReply::Ended {
                previous_state: PreviousState::Held,
                ..
            } => "ended, it held".into(),
            OperationReply::Ended {
                previous_state: PreviousState::Waiting,
                ..
            } => "ended, it waited".into(),
            OperationReply::Ended {
                previous_state: PreviousState::Gone,
                ..
            } => "gone".into(),
            OperationReply::ValueSet(true) => "set".into(),
            OperationReply::ValueSet(false) => "not a holder".into(),
            OperationReply::SessionClosed => "closed".into(),
            OperationReply::Delegated(delegated) => format!(
                "delegated {} and {} more",
                tokens(&delegated.grant.tokens),
                delegated.block.len()
            ),
            OperationReply::Returned {
                is_retained: true, ..
            } => "returned".into(),
            OperationReply::Returned {
                is_retained: false, ..
            } => "unknown delegation".into(),
            OperationReply::Refilled(block) => {
                format!("{} more", block.map_or(0, |block| block.len()))
            }
            OperationReply::Acknowledged => "acknowledged".into(),
        }
    }

    fn refusal(&self, refusal: &Refusal) -> String {
        match refusal {
            Refusal::Held {
                lock,
                holder,
                holder_count: holders,
                waiter_count: waiters,
                lease_left_ms: _,
            } => format!(
                "{lock} has {} (holders={holders} waiters={waiters})",
                self.claim_name(holder.claim)
            ),
            Refusal::Moved { lock, .. } => format!("{lock} has moved"),
            Refusal::LockDelay { lock, delay_ms } => format!("{lock} closed for {delay_ms}ms"),
            Refusal::Deadlock(cycle) => format!("deadlock, {}", self.cycle(cycle)),
            Refusal::SemaphoreLimit { lock, limit } => format!("{lock} has limit {limit}"),
            Refusal::QueueFull {
                lock,
                waiters_max,
                policy_prefix: policy,
            } => format!("{lock} has {waiters_max} waiters, policy {policy:?}"),
            Refusal::Invalid(why) => why.to_string(),
            Refusal::Denied { lock } => format!("{lock} is denied"),
            Refusal::TooManyClaims {
                claims_max,
                policy_prefix,
            } => format!("{claims_max} live claims, policy {policy_prefix:?}"),
            Refusal::TableFull { quota_bytes, .. } => format!("the quota of {quota_bytes} is full"),
            Refusal::TooManyConsents { consents_max, .. } => {
                format!("{consents_max} claims await consent")
            }
            Refusal::ConsentDenied { by, .. } => format!("denied by {by}"),
            Refusal::ConsentTimeout => "no consent in time".into(),
            Refusal::Closed { lock, reason, .. } => format!("{lock} is closed: {reason}"),
            Refusal::LockOrder { lock, held, .. } => format!("{lock} comes before {held}"),
        }
    }

    fn cycle(&self, cycle: &[WaitEdge]) -> String {
        let edge = |edge: &WaitEdge| {
            let how = if edge.blocker_holds {
                "held by"
            } else {
                "queued before by"
            };
            let (waiter, blocker) = (
                self.claim_name(edge.waiter.claim),
                self.claim_name(edge.blocker.claim),
            );
            format!("{waiter} for {} {how} {blocker}", edge.lock)
        };
        cycle.iter().map(edge).collect::<Vec<_>>().join("; ")
    }

    pub(crate) fn effect(&self, effect: &Effect) -> Option<String> {
        Some(match effect {
            Effect::StartSessionTimer {
                session,
                renewal: number,
                ..
            } => format!("timer {} renewal={number}", self.session_name(*session)),
            Effect::SessionEnded { session, cause } => {
                format!(
                    "session {} ended: {}",
                    self.session_name(*session),
                    end_cause_name(*cause)
                )
            }
            Effect::Granted(grant) => {
                format!(
                    "granted {} {}",
                    self.claim_name(grant.claim),
                    tokens(&grant.tokens)
                )
            }
            Effect::ClaimEnded {
                claim,
                cause,
                cycle,
                ..
            } if cycle.is_empty() => format!(
                "ended {}: {}",
                self.claim_name(*claim),
                end_cause_name(*cause)
            ),
            Effect::ClaimEnded {
                claim,
                cause,
                cycle,
                ..
            } => {
                let cycle = self.cycle(cycle);
                format!(
                    "ended {}: {}, {cycle}",
                    self.claim_name(*claim),
                    end_cause_name(*cause)
                )
            }
            Effect::Delegated(delegated) => format!(
                "delegated {} {} and {} more",
                self.claim_name(delegated.grant.claim),
                tokens(&delegated.grant.tokens),
                delegated.block.len()
            ),
            Effect::Recalled {
                claim,
                usage_requested,
                requested_by,
                ..
            } => {
                let question = if *usage_requested { ", in use?" } else { "" };
                let waiter = requested_by
                    .as_ref()
                    .map(|waiter| self.claim_name(waiter.claim));
                let waiter = waiter.map_or(String::new(), |waiter| format!(" for {waiter}"));
                format!("recalled {}{waiter}{question}", self.claim_name(*claim))
            }
            Effect::ResolveRequested { claim } => {
                format!("return requested: {}", self.claim_name(*claim))
            }
            Effect::Refused { claim, refusal, .. } => {
                format!(
                    "refused {}: {}",
                    self.claim_name(*claim),
                    self.refusal(refusal)
                )
            }
            Effect::BreakRequested { claim, .. } => {
                format!("release requested: {}", self.claim_name(*claim))
            }
            Effect::StartDelayTimer {
                lock,
                number: delay,
                delay_ms,
            } => format!("closed {lock} delay={delay} {delay_ms}ms"),
            Effect::OrderInverted(inversion) => format!(
                "inverted {}: {} held {}, took {}",
                classes(&inversion.classes),
                inversion.sample.claim_id,
                inversion.sample.held,
                inversion.sample.taken
            ),
            Effect::LockChanged { lock, .. } if self.watch => format!("changed {lock}"),
            Effect::PoliciesChanged
            | Effect::ClosuresChanged
            | Effect::ConsentsChanged
            | Effect::SlotsChanged
            | Effect::ClosingSlotChanged(_)
            | Effect::FleetChanged => return None,
            Effect::LeaveRequested { claim, .. } => {
                format!("leave requested {}", self.claim_name(*claim))
            }
            Effect::DurableChanged(claim) => format!("changed {}", self.claim_name(*claim)),
            Effect::LockChanged { .. }
            | Effect::UnmeasuredHold { .. }
            | Effect::Abandoned { .. } => return None,
        })
    }

    /// Formats the results of diagnostic queries. A revision is as many seconds old as its number.
    pub(crate) fn diagnostic(&self, verb: &str, rest: &str) -> Option<(String, Vec<String>)> {
        Some(match verb {
            "order" => {
                let order = self.table.lock_order_view(&NameFilter::all());
                let lines = order.edges.iter().map(|(before, after, edge)| {
                    let sample = &edge.sample;
                    let closes = if edge.closed_cycle.is_empty() {
                        String::new()
                    } else {
                        format!(", inverted {}", classes(&edge.closed_cycle))
                    };
                    let (held, taken) = (&sample.held, &sample.taken);
                    let first = format!("first {held}, {taken} by {}", sample.claim_id);
                    format!("{before} > {after} {}x, {first}{closes}", edge.count)
                });
                (format!("missed={}", order.missed_edges), lines.collect())
            }
            "deadlocks" => {
                let deadlocks = self
                    .table
                    .deadlocks_in(DeadlockRange::newest(3), &NameFilter::all())
                    .deadlocks;
                let line = |it: &DeadlockView| format!("{}: {}", it.victim, self.cycle(&it.edges));
                ("newest first".into(), deadlocks.iter().map(line).collect())
            }
            "waits" => {
                let waits = self.table.wait_graph_view(&NameFilter::all());
                let line = |edge: &WaitEdge| self.cycle(std::slice::from_ref(edge));
                let lines = waits.edges.iter().map(line).collect();
                (format!("truncated={}", waits.truncated), lines)
            }
            "sessions" => {
                let sessions = self.table.sessions_view(&NameFilter::all());
                let lines = sessions.sessions.iter().map(|it| {
                    let (claims, waiting) = (it.claims, it.waiting);
                    format!("{}: claims={claims} waiting={waiting}", it.identity)
                });
                (format!("truncated={}", sessions.truncated), lines.collect())
            }
            "why" => {
                let explain = self
                    .explain
                    .expect("scripts with `why` belong to tests/component/explanations");
                let age = |at: Revision| std::time::Duration::from_secs(at.0);
                explain(&self.table.explain_lock(&LockName::parse(rest).ok()?, age))
            }
            _ => return None,
        })
    }

    fn session_name(&self, session: SessionId) -> &str {
        let found = self.sessions.iter().find(|(_, id)| **id == session);
        found.map_or("?", |(name, _)| name)
    }

    fn claim_name(&self, claim: ClaimRef) -> &str {
        self.names.get(&claim).map_or("?", String::as_str)
    }

    pub(crate) fn show(&self, lock: &LockName) -> String {
        let Some(state) = self.table.lock(lock) else {
            return "forgotten".into();
        };
        let names = |claims: Vec<ClaimRef>| {
            let names: Vec<&str> = claims.iter().map(|claim| self.claim_name(*claim)).collect();
            if names.is_empty() {
                "nobody".into()
            } else {
                names.join(" ")
            }
        };
        let breaking = state.holders.claims().any(|holder| {
            self.table.claim(*holder).is_some_and(
                |claim| matches!(claim.stage, ClaimStage::Holding { break_requested, .. } if break_requested),
            )
        });
        format!(
            "held by {}{}, awaited by {}{}",
            names(state.holders.claims().copied().collect()),
            if breaking { " (breaking)" } else { "" },
            names(state.queue.claims().copied().collect()),
            state.delay.map_or(String::new(), |closed| format!(
                ", closed by delay {}",
                closed.number
            )),
        )
    }

    pub(crate) fn history(&self, lock: &LockName) -> Vec<String> {
        let of_lock = |record: &&HistoryRecord| record.locks.iter().any(|want| want.name == *lock);
        let records = self
            .table
            .history()
            .map(|(_, record)| record)
            .filter(of_lock);
        let line = |record: &HistoryRecord| {
            let event = match &record.event {
                HistoryEvent::Queued => "queued".into(),
                HistoryEvent::Granted { tokens: numbers } => format!("granted {}", tokens(numbers)),
                HistoryEvent::Ended {
                    tokens: numbers,
                    cause,
                    held_ms,
                    note,
                    ..
                } => format!(
                    "ended {} {} held={held_ms:?} note={note:?}",
                    tokens(numbers),
                    end_cause_name(*cause)
                ),
                HistoryEvent::LeftQueue { cause, .. } => format!("left {}", end_cause_name(*cause)),
                HistoryEvent::Deadlocked { .. } => "deadlocked".into(),
                HistoryEvent::BreakRequested { note } => format!("break requested note={note:?}"),
            };
            format!("{} of {}: {event}", record.info.claim_id, record.identity)
        };
        records.map(line).collect()
    }
}

/// A cycle of classes, ending with the first one again.
fn classes(cycle: &[LockClass]) -> String {
    let round = cycle.iter().chain(cycle.first()).map(LockClass::as_str);
    round.collect::<Vec<_>>().join(" > ")
}

fn tokens(tokens: &[Token]) -> String {
    let tokens: Vec<String> = tokens.iter().map(Token::to_string).collect();
    format!("token={}", tokens.join(","))
}

pub(crate) fn end_cause_name(cause: EndCause) -> String {
    kebab_case(&format!("{cause:?}"))
}

/// `LeaseExpired` becomes `lease-expired`.
fn kebab_case(text: &str) -> String {
    let mut out = String::new();
    for letter in text.chars() {
        if letter.is_uppercase() && out.ends_with(|last: char| last.is_lowercase()) {
            out.push('-');
        }
        out.extend(letter.to_lowercase());
    }
    out
}
