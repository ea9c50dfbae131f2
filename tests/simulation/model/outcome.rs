//! Replies, effects and history records of the lock table, in a form that can be compared with those of the model.

use std::collections::BTreeMap;
use std::sync::Arc;

use sidelock_table::claim::{ClaimInfo, ClaimSummary, EndCause, WaitEdge};
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimId, ClaimRef, DelayNumber, LockName, Revision, SessionId, Token};
use sidelock_table::reply::{
    DurableReply, Grant, OperationReply, Refusal, RenewedLease, Reply, SequencedReply,
};
use sidelock_table::state::lock_table::{HistoryEvent, HistoryRecord};

use super::reference_model::Claim;
use super::transactions::plain_key;

/// An effect without its revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ComparedEffect {
    Timer(SessionId, u64, u32),
    SessionEnded(SessionId, EndCause),
    Granted(Grant),
    ClaimEnded(ClaimRef, EndCause),
    BreakRequested(ClaimRef),
    /// With the grace of the closure, in milliseconds.
    LeaveRequested(ClaimRef, u32),
    /// A waiting claim was refused.
    Refused(ClaimRef, Refusal),
    Delay(LockName, DelayNumber, u32),
    /// The edge that closes a cycle, and the number of classes in it.
    Inverted((String, String), usize),
}

/// A history record, reduced to the facts that the model has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PastEvent {
    Queued(ClaimRef),
    Granted(ClaimRef, Vec<u64>),
    Ended(ClaimRef, Vec<u64>, EndCause),
    Left(ClaimRef, EndCause),
    Deadlocked(ClaimRef),
    BreakRequested(ClaimRef),
}

/// A decision of the table where several are correct.
#[derive(Clone, Debug)]
pub enum Choice {
    Grant(ClaimRef),
    Abort(ClaimRef, Vec<WaitEdge>),
}

/// The result of one command.
#[derive(Debug)]
pub struct Outcome {
    pub raw: Reply,
    pub effects: Vec<ComparedEffect>,
    pub choices: Vec<Choice>,
    pub changed: Vec<LockName>,
    pub revisions: Vec<Revision>,
    /// Effects that only say that something has changed.
    pub notices: Vec<Effect>,
    /// The table's last revision.
    pub revision: Revision,
    /// Why a claim was refused after its validators had agreed.
    pub refused_with_consent: Option<Refusal>,
    /// The claims that a transaction has made.
    pub key_claims: BTreeMap<ClaimId, ClaimRef>,
}

impl Outcome {
    pub fn new(raw: Reply, effects: Vec<Effect>, revision: Revision) -> Self {
        let mut outcome = Self {
            raw,
            effects: Vec::new(),
            choices: Vec::new(),
            changed: Vec::new(),
            revisions: Vec::new(),
            notices: Vec::new(),
            revision,
            refused_with_consent: None,
            key_claims: BTreeMap::new(),
        };
        for effect in effects {
            outcome.add_effect(effect);
        }
        outcome
    }

    fn add_effect(&mut self, effect: Effect) {
        self.effects.push(match effect {
            Effect::StartSessionTimer {
                session,
                renewal: number,
                ttl_ms,
            } => ComparedEffect::Timer(session, number.0, ttl_ms),
            Effect::SessionEnded { session, cause } => ComparedEffect::SessionEnded(session, cause),
            Effect::Granted(grant) => {
                self.revisions.push(grant.revision);
                self.choices.push(Choice::Grant(grant.claim));
                ComparedEffect::Granted(Grant {
                    revision: Revision(0),
                    ..grant
                })
            }
            Effect::ClaimEnded {
                claim,
                revision,
                cause,
                cycle,
            } => {
                self.revisions.push(revision);
                if cause == EndCause::Deadlock {
                    self.choices.push(Choice::Abort(claim, cycle));
                } else {
                    assert!(cycle.is_empty(), "a cycle without a deadlock: {cycle:?}");
                }
                ComparedEffect::ClaimEnded(claim, cause)
            }
            Effect::Delegated(_) | Effect::Recalled { .. } | Effect::ResolveRequested { .. } => {
                unreachable!("the schedules have no delegations")
            }
            Effect::Refused {
                claim,
                revision,
                refusal,
            } => {
                self.revisions.push(revision);
                ComparedEffect::Refused(claim, plain_refusal(refusal))
            }
            Effect::LeaveRequested {
                claim,
                revision,
                grace_ms,
                ..
            } => {
                self.revisions.push(revision);
                ComparedEffect::LeaveRequested(claim, grace_ms)
            }
            Effect::BreakRequested { claim, revision } => {
                self.revisions.push(revision);
                ComparedEffect::BreakRequested(claim)
            }
            Effect::UnmeasuredHold { .. } | Effect::Abandoned { .. } => return, // the model measures no durations
            Effect::DurableChanged(_)
            | Effect::PoliciesChanged
            | Effect::ClosuresChanged
            | Effect::ConsentsChanged
            | Effect::SlotsChanged
            | Effect::ClosingSlotChanged(_)
            | Effect::FleetChanged => return self.notices.push(effect),
            Effect::StartDelayTimer {
                lock,
                number: delay,
                delay_ms,
            } => ComparedEffect::Delay(lock, delay, delay_ms),
            Effect::OrderInverted(inversion) => {
                let classes = inversion.classes;
                let edge = (classes[0].to_string(), classes[1].to_string());
                ComparedEffect::Inverted(edge, classes.len())
            }
            Effect::LockChanged { lock, revision } => {
                self.revisions.push(revision);
                self.changed.push(lock);
                return;
            }
        });
    }

    pub fn new_session(&self) -> SessionId {
        match &self.raw {
            Reply::SessionOpened { session, .. } => *session,
            other => panic!("unexpected reply to an open: {other:?}"),
        }
    }

    pub fn applied(&self) -> Option<OperationReply> {
        match &self.raw {
            Reply::Operated(SequencedReply::Applied(reply)) => Some(reply.clone()),
            _ => None,
        }
    }

    pub fn raw_refusal(&self) -> Option<&Refusal> {
        match &self.raw {
            Reply::Operated(SequencedReply::Applied(OperationReply::Refused(refusal))) => {
                Some(refusal)
            }
            Reply::Durable(reply) => match &**reply {
                DurableReply::Refused(refusal) => Some(refusal),
                _ => self.refused_with_consent.as_ref(),
            },
            _ => None,
        }
    }

    /// The holder or waiter because of which a claim was refused.
    pub fn named_holder(&self) -> Option<ClaimRef> {
        match self.raw_refusal()? {
            Refusal::Held { holder, .. } => Some(holder.claim),
            _ => None,
        }
    }

    pub fn refusal(&self) -> Option<Refusal> {
        self.raw_refusal().cloned().map(plain_refusal)
    }
}

/// Removes everything that the model does not compute: revisions, texts for people and cycles.
pub fn plain(reply: Reply) -> Reply {
    let revision = Revision(0);
    let reply = match reply {
        Reply::Operated(SequencedReply::Applied(reply)) => reply,
        Reply::Durable(reply) => return Reply::Durable(Box::new(plain_durable(*reply))),
        Reply::LeasesRenewed(all) => {
            let plain = |renewed| RenewedLease {
                revision,
                ..renewed
            };
            return Reply::LeasesRenewed(all.into_iter().map(|it| it.map(plain)).collect());
        }
        reply => return reply,
    };
    Reply::Operated(SequencedReply::Applied(match reply {
        OperationReply::Granted(grant) => OperationReply::Granted(Grant { revision, ..grant }),
        OperationReply::Queued { ahead, .. } => OperationReply::Queued {
            revision,
            ahead,
            blocked_by: None,
        },
        OperationReply::Ended { previous_state, .. } => OperationReply::Ended {
            revision,
            previous_state,
        },
        OperationReply::Refused(refusal) => OperationReply::Refused(plain_refusal(refusal)),
        reply @ (OperationReply::ValueSet(_)
        | OperationReply::SessionClosed
        | OperationReply::Delegated(_)
        | OperationReply::Returned { .. }
        | OperationReply::Refilled(_)
        | OperationReply::Acknowledged) => reply,
    }))
}

fn plain_durable(reply: DurableReply) -> DurableReply {
    match reply {
        DurableReply::Found(view) => DurableReply::Found(plain_view(view)),
        DurableReply::Renewed(view) => DurableReply::Renewed(plain_view(view)),
        DurableReply::Refused(refusal) => DurableReply::Refused(plain_refusal(refusal)),
        DurableReply::Keys(mut reply) => {
            reply.keys = reply.keys.into_iter().map(plain_key).collect();
            DurableReply::Keys(reply)
        }
        reply => reply,
    }
}

pub fn plain_view(view: DurableView) -> DurableView {
    let revision = Revision(0);
    let mut stage = view.stage;
    match &mut stage {
        DurableStage::Waiting { blocked_by, .. } => *blocked_by = None,
        DurableStage::Holding { granted_at, .. } => *granted_at = revision,
        DurableStage::Ended { refusal, .. } => *refusal = refusal.take().map(plain_refusal),
        DurableStage::AwaitingConsent { .. } => {}
    }
    DurableView {
        revision,
        stage,
        ..view
    }
}

fn plain_refusal(refusal: Refusal) -> Refusal {
    match refusal {
        Refusal::Deadlock(_) => Refusal::Deadlock(Vec::new()),
        Refusal::Invalid(_) => Refusal::Invalid("".into()),
        refusal @ (Refusal::Held { .. }
        | Refusal::LockDelay { .. }
        | Refusal::SemaphoreLimit { .. }
        | Refusal::QueueFull { .. }
        | Refusal::TooManyClaims { .. }
        | Refusal::TableFull { .. }
        | Refusal::TooManyConsents { .. }
        | Refusal::Closed { .. }
        | Refusal::Moved { .. }
        | Refusal::ConsentDenied { .. }
        | Refusal::ConsentTimeout
        | Refusal::LockOrder { .. }
        | Refusal::Denied { .. }) => refusal,
    }
}

pub fn history_event(record: &HistoryRecord) -> PastEvent {
    let numbers = |tokens: &[Token]| tokens.iter().map(|token| token.get()).collect();
    let name = record.claim;
    match &record.event {
        HistoryEvent::Queued => PastEvent::Queued(name),
        HistoryEvent::Granted { tokens } => PastEvent::Granted(name, numbers(tokens)),
        HistoryEvent::Ended { tokens, cause, .. } => {
            PastEvent::Ended(name, numbers(tokens), *cause)
        }
        HistoryEvent::LeftQueue { cause, .. } => PastEvent::Left(name, *cause),
        HistoryEvent::Deadlocked { .. } => PastEvent::Deadlocked(name),
        HistoryEvent::BreakRequested { .. } => PastEvent::BreakRequested(name),
    }
}

pub fn grant(claim: ClaimRef, tokens: &[u64]) -> Grant {
    let tokens = tokens
        .iter()
        .map(|token| Token::new(*token).expect("small tokens"))
        .collect();
    Grant {
        claim,
        revision: Revision(0),
        tokens,
    }
}

/// The app's id for a claim that is not durable.
pub fn claim_id(name: ClaimRef) -> ClaimId {
    ClaimId::parse(&format!("{}-{}", name.session, name.seq)).expect("digits and a dash")
}

pub fn identity() -> Arc<str> {
    "pod".into()
}

pub fn claim_summary(claim: &Claim) -> ClaimSummary {
    ClaimSummary {
        claim: claim.name,
        info: ClaimInfo {
            owner: claim.owner.clone(),
            priority: claim.priority,
            ..ClaimInfo::new(claim.id.clone())
        },
        identity: identity(),
    }
}
