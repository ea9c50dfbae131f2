//! Events that the cluster sends to a session, and the list of its claims after it attaches.

use super::claim::{claim_ref, decode_end_cause, decode_grant};
use super::delegation;
use super::error::{
    ConvertError, ConvertResult, decode_all, encode_all, encode_tokens, parse_claim_id,
    parse_session_id, parse_tokens, require,
};
use crate::v1;
use sidelock_table::claim::ClaimSummary;
use sidelock_table::effect::Effect;
use sidelock_table::id::{ClaimRef, Generation, RenewalNumber, Revision, Seq, SessionId};
use sidelock_table::views::session_snapshot::{ClaimSnapshot, SessionSnapshot};

/// The event for an effect, and the session that receives it. `None` for effects that no session receives, such as
/// timers.
pub fn encode_event(effect: &Effect) -> Option<(SessionId, v1::Event)> {
    use v1::event::Event as Wire;
    // Sidecars ask for their durable claims by id.
    if effect.claim().is_some_and(ClaimRef::is_durable) {
        return None;
    }
    let (session, event) = match effect {
        Effect::Granted(grant) => (grant.claim.session, Wire::Granted(grant.into())),
        Effect::ClaimEnded {
            claim,
            revision,
            cause,
            cycle,
        } => {
            let ended = v1::ClaimEnded {
                claim: claim.seq.0,
                revision: revision.0,
                cause: v1::EndCause::from(*cause).into(),
                cycle: encode_all(cycle),
            };
            (claim.session, Wire::ClaimEnded(ended))
        }
        Effect::BreakRequested { claim, revision } => {
            let requested = v1::BreakRequested {
                claim: claim.seq.0,
                revision: revision.0,
            };
            (claim.session, Wire::BreakRequested(requested))
        }
        Effect::LeaveRequested {
            claim,
            revision,
            reason,
            grace_ms,
        } => {
            let requested = v1::LeaveRequested {
                claim: claim.seq.0,
                revision: revision.0,
                reason: reason.to_string(),
                grace_ms: *grace_ms,
            };
            (claim.session, Wire::LeaveRequested(requested))
        }
        Effect::SessionEnded { session, cause } => {
            let ended = v1::SessionEnded {
                session: session.0,
                cause: v1::EndCause::from(*cause).into(),
            };
            (*session, Wire::SessionEnded(ended))
        }
        Effect::Delegated(delegated) => (
            delegated.grant.claim.session,
            Wire::Delegated(delegated.into()),
        ),
        Effect::Recalled {
            claim,
            revision,
            usage_requested,
            requested_by,
        } => {
            let recalled =
                encode_recalled(*claim, *revision, *usage_requested, requested_by.as_ref());
            (claim.session, Wire::Recalled(recalled))
        }
        Effect::ResolveRequested { claim } => {
            let claim_seq = claim.seq.0;
            (
                claim.session,
                Wire::ResolveRequested(v1::ResolveRequested { claim: claim_seq }),
            )
        }
        Effect::Refused {
            claim,
            revision,
            refusal,
        } => {
            let refused = v1::Refused {
                claim: claim.seq.0,
                revision: revision.0,
                refusal: Some(refusal.into()),
            };
            (claim.session, Wire::Refused(refused))
        }
        Effect::StartSessionTimer { .. }
        | Effect::StartDelayTimer { .. }
        | Effect::OrderInverted(_)
        | Effect::UnmeasuredHold { .. }
        | Effect::Abandoned { .. }
        | Effect::DurableChanged(_)
        | Effect::PoliciesChanged
        | Effect::ClosuresChanged
        | Effect::ConsentsChanged
        | Effect::SlotsChanged
        | Effect::ClosingSlotChanged(_)
        | Effect::FleetChanged
        | Effect::LockChanged { .. } => return None,
    };
    Some((session, v1::Event { event: Some(event) }))
}

fn encode_recalled(
    claim: ClaimRef,
    revision: Revision,
    usage_requested: bool,
    requested_by: Option<&ClaimSummary>,
) -> v1::Recalled {
    v1::Recalled {
        claim: claim.seq.0,
        revision: revision.0,
        usage_requested,
        requested_by: requested_by.map(Into::into),
    }
}

/// The effect that an event reports to `session`.
pub fn decode_event(session: SessionId, event: v1::Event) -> Result<Effect, ConvertError> {
    use v1::event::Event as Wire;
    Ok(match require("Event.event", event.event)? {
        Wire::Granted(granted) => Effect::Granted(decode_grant(session, granted)?),
        Wire::ClaimEnded(ended) => Effect::ClaimEnded {
            claim: claim_ref(session, ended.claim),
            revision: Revision(ended.revision),
            cause: decode_end_cause("ClaimEnded.cause", ended.cause)?,
            cycle: decode_all(ended.cycle)?,
        },
        Wire::BreakRequested(requested) => Effect::BreakRequested {
            claim: claim_ref(session, requested.claim),
            revision: Revision(requested.revision),
        },
        Wire::Delegated(delegated) => {
            Effect::Delegated(delegation::decode_delegated(session, delegated)?)
        }
        Wire::Recalled(recalled) => Effect::Recalled {
            claim: claim_ref(session, recalled.claim),
            revision: Revision(recalled.revision),
            usage_requested: recalled.usage_requested,
            requested_by: recalled
                .requested_by
                .map(ClaimSummary::try_from)
                .transpose()?,
        },
        Wire::ResolveRequested(requested) => Effect::ResolveRequested {
            claim: claim_ref(session, requested.claim),
        },
        Wire::Refused(refused) => Effect::Refused {
            claim: claim_ref(session, refused.claim),
            revision: Revision(refused.revision),
            refusal: require("Refused.refusal", refused.refusal)?.try_into()?,
        },
        Wire::LeaveRequested(requested) => Effect::LeaveRequested {
            claim: claim_ref(session, requested.claim),
            revision: Revision(requested.revision),
            reason: requested.reason.into(),
            grace_ms: requested.grace_ms,
        },
        Wire::SessionEnded(ended) => Effect::SessionEnded {
            session: SessionId(ended.session),
            cause: decode_end_cause("SessionEnded.cause", ended.cause)?,
        },
    })
}

impl From<&SessionSnapshot> for v1::Attached {
    fn from(snapshot: &SessionSnapshot) -> Self {
        Self {
            session: snapshot.session.0,
            generation: snapshot.generation.0,
            ttl_ms: snapshot.ttl_ms,
            last_seq: snapshot.last_seq.0,
            last_renewal: snapshot.last_renewal.0,
            revision: snapshot.revision.0,
            claims: encode_all(&snapshot.claims),
            unknown: false,
            more: false,
        }
    }
}

impl TryFrom<v1::Attached> for SessionSnapshot {
    type Error = ConvertError;

    fn try_from(attached: v1::Attached) -> ConvertResult<Self> {
        let session = parse_session_id("Attached.session", attached.session)?;
        let claims = attached.claims.into_iter().map(|claim| {
            Ok(ClaimSnapshot {
                delegation: delegation::decode_attached(&claim)?,
                claim: claim_ref(session, claim.claim),
                claim_id: parse_claim_id("AttachedClaim.claim_id", &claim.claim_id)?,
                tokens: parse_tokens("AttachedClaim.tokens", claim.tokens)?,
                break_requested: claim.break_requested,
            })
        });
        Ok(Self {
            session,
            generation: Generation(attached.generation),
            ttl_ms: attached.ttl_ms,
            last_seq: Seq(attached.last_seq),
            last_renewal: RenewalNumber(attached.last_renewal),
            revision: Revision(attached.revision),
            claims: claims.collect::<ConvertResult<_>>()?,
        })
    }
}

impl From<&ClaimSnapshot> for v1::AttachedClaim {
    fn from(claim: &ClaimSnapshot) -> Self {
        Self {
            claim: claim.claim.seq.0,
            claim_id: claim.claim_id.to_string(),
            tokens: encode_tokens(&claim.tokens),
            break_requested: claim.break_requested,
            block: claim.delegation.as_ref().map(|held| (&held.block).into()),
            recalled: claim.delegation.as_ref().is_some_and(|held| held.recalled),
            usage_requested: claim
                .delegation
                .as_ref()
                .is_some_and(|held| held.usage_requested),
        }
    }
}
