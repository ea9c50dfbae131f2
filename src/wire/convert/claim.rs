//! Parts that several messages about claims share.

use std::sync::Arc;

use super::error::{
    ConvertError, ConvertResult, FieldProblem, encode_tokens, invalid, parse_claim_id,
    parse_owner_id, parse_priority, parse_tokens,
};
use super::field::Field;
use crate::{convert_enum, convert_struct, message_field, v1};
use sidelock_table::claim::{AppInfo, ClaimInfo, ClaimSummary, EndCause, LockRequest, Mode};
use sidelock_table::id::{ClaimRef, OwnerId, Revision, Seq, SessionId};
use sidelock_table::reply::Grant;

impl From<&ClaimInfo> for v1::ClaimInfo {
    fn from(info: &ClaimInfo) -> Self {
        let is_own_owner = info.owner.stored() == info.claim_id.as_str();
        Self {
            claim_id: info.claim_id.as_str().to_owned(),
            owner: if is_own_owner {
                String::new()
            } else {
                info.owner.stored().to_owned()
            },
            priority: info.priority.into(),
            trace_id: String::from(&*info.trace_id),
            app: info.app.as_deref().map(|app| Box::new(app.into())),
        }
    }
}

impl TryFrom<v1::ClaimInfo> for ClaimInfo {
    type Error = ConvertError;

    fn try_from(info: v1::ClaimInfo) -> ConvertResult<Self> {
        let claim_id = parse_claim_id("ClaimInfo.claim_id", &info.claim_id)?;
        // Most claims are their own owner. They share one text, which saves memory with a million claims.
        let is_own_owner = info.owner.is_empty() || info.owner == info.claim_id;
        Ok(Self {
            owner: if is_own_owner {
                OwnerId::of(&claim_id)
            } else {
                parse_owner_id("ClaimInfo.owner", &info.owner)?
            },
            claim_id,
            priority: parse_priority("ClaimInfo.priority", info.priority)?,
            // The default needs no allocation.
            trace_id: match info.trace_id.is_empty() {
                true => Arc::default(),
                false => info.trace_id.into(),
            },
            app: match info.app {
                Some(app) => Some(Arc::new(AppInfo::try_from(*app)?)),
                None => None,
            },
        })
    }
}

message_field!(ClaimInfo <=> v1::ClaimInfo);

convert_struct!(AppInfo <=> v1::AppInfo {
    service as app_text,
    program as app_text,
    pid,
    thread as app_text,
    call_site as app_text,
    is_candidate,
});

mod app_text {
    use crate::convert::error::ConvertResult;
    use sidelock_table::claim::AppInfo;

    pub fn encode(text: &str) -> String {
        text.to_owned()
    }

    pub fn decode(_: &'static str, text: String) -> ConvertResult<Box<str>> {
        Ok(AppInfo::text(&text))
    }
}

/// Describes a claim of a session to other clients.
pub(super) fn encode_claim_summary(
    claim: ClaimRef,
    info: &ClaimInfo,
    identity: &str,
) -> v1::ClaimSummary {
    v1::ClaimSummary {
        session: claim.session.0,
        seq: claim.seq.0,
        info: Some(info.into()),
        identity: identity.to_owned(),
    }
}

convert_struct!(ClaimSummary <=> v1::ClaimSummary { claim: session + seq, info, identity });

impl From<&Grant> for v1::Granted {
    fn from(grant: &Grant) -> Self {
        Self {
            claim: grant.claim.seq.0,
            revision: grant.revision.0,
            tokens: encode_tokens(&grant.tokens),
        }
    }
}

pub(super) fn decode_grant(session: SessionId, granted: v1::Granted) -> ConvertResult<Grant> {
    Ok(Grant {
        claim: claim_ref(session, granted.claim),
        revision: Revision(granted.revision),
        tokens: parse_tokens("Granted.tokens", granted.tokens)?,
    })
}

pub(super) fn claim_ref(session: SessionId, seq: u64) -> ClaimRef {
    ClaimRef {
        session,
        seq: Seq(seq),
    }
}

convert_struct!(LockRequest <=> v1::LockRequest { name, mode: mode + permits + limit });

/// A mode with its permits and limit, which only a semaphore has.
impl Field<(i32, u32, u32)> for Mode {
    fn encode(&self) -> (i32, u32, u32) {
        match *self {
            Mode::Exclusive => (v1::Mode::Exclusive.into(), 0, 0),
            Mode::Shared => (v1::Mode::Shared.into(), 0, 0),
            Mode::Semaphore { permits, limit } => (v1::Mode::Semaphore.into(), permits, limit),
        }
    }

    fn decode(field: &'static str, (raw, permits, limit): (i32, u32, u32)) -> ConvertResult<Self> {
        match v1::Mode::try_from(raw) {
            Ok(v1::Mode::Exclusive) => Ok(Mode::Exclusive),
            Ok(v1::Mode::Shared) => Ok(Mode::Shared),
            Ok(v1::Mode::Semaphore) => Ok(Mode::Semaphore { permits, limit }),
            Ok(v1::Mode::Unspecified) | Err(_) => invalid(field, FieldProblem::Missing),
        }
    }
}

convert_enum!(EndCause <=> v1::EndCause, else Missing {
    Released,
    Cancelled,
    LeaseExpired,
    StreamClosed,
    GrantTooLate,
    SessionExpired,
    SessionClosed,
    Broken,
    MaxHold,
    ClusterRestored,
    Deadlock,
});

pub(super) fn decode_end_cause(field: &'static str, raw: i32) -> ConvertResult<EndCause> {
    EndCause::decode(field, raw)
}
