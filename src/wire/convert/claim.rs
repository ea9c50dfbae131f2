//! Parts that several messages about claims share.

use std::sync::Arc;

use super::error::{
    ConvertError, ConvertResult, FieldProblem, encode_tokens, invalid, parse_claim_id,
    parse_lock_name, parse_owner_id, parse_priority, parse_tokens, require,
};
use crate::v1;
use sidelock_table::claim::{AppInfo, ClaimInfo, ClaimSummary, EndCause, LockRequest, Mode};
use sidelock_table::id::{ClaimRef, OwnerId, Revision, Seq, SessionId};
use sidelock_table::reply::Grant;

impl From<&ClaimInfo> for v1::ClaimInfo {
    fn from(info: &ClaimInfo) -> Self {
        let is_own_owner = info.owner.stored() == info.claim_id.as_str();
        Self {
            claim_id: info.claim_id.to_string(),
            owner: if is_own_owner {
                String::new()
            } else {
                info.owner.stored().to_owned()
            },
            priority: info.priority.into(),
            trace_id: info.trace_id.to_string(),
            app: info.app.as_deref().map(|app| Box::new(encode_app(app))),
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
            trace_id: info.trace_id.into(),
            app: info.app.map(|app| Arc::new(decode_app(&app))),
        })
    }
}

fn encode_app(app: &AppInfo) -> v1::AppInfo {
    v1::AppInfo {
        service: app.service.to_string(),
        program: app.program.to_string(),
        pid: app.pid,
        thread: app.thread.to_string(),
        call_site: app.call_site.to_string(),
    }
}

fn decode_app(app: &v1::AppInfo) -> AppInfo {
    AppInfo {
        service: AppInfo::text(&app.service),
        program: AppInfo::text(&app.program),
        pid: app.pid,
        thread: AppInfo::text(&app.thread),
        call_site: AppInfo::text(&app.call_site),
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

impl From<&ClaimSummary> for v1::ClaimSummary {
    fn from(summary: &ClaimSummary) -> Self {
        encode_claim_summary(summary.claim, &summary.info, &summary.identity)
    }
}

impl TryFrom<v1::ClaimSummary> for ClaimSummary {
    type Error = ConvertError;

    fn try_from(summary: v1::ClaimSummary) -> ConvertResult<Self> {
        Ok(Self {
            claim: claim_ref(SessionId(summary.session), summary.seq),
            info: require("ClaimSummary.info", summary.info)?.try_into()?,
            identity: summary.identity.into(),
        })
    }
}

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

impl From<&LockRequest> for v1::LockRequest {
    fn from(request: &LockRequest) -> Self {
        let (mode, permits, limit) = encode_mode(request.mode);
        Self {
            name: request.name.to_string(),
            mode: mode.into(),
            permits,
            limit,
        }
    }
}

impl TryFrom<v1::LockRequest> for LockRequest {
    type Error = ConvertError;

    fn try_from(request: v1::LockRequest) -> ConvertResult<Self> {
        Ok(Self {
            name: parse_lock_name("LockRequest.name", &request.name)?,
            mode: decode_mode(
                "LockRequest.mode",
                request.mode,
                request.permits,
                request.limit,
            )?,
        })
    }
}

/// A mode with its permits and limit, which only a semaphore has.
pub(super) fn encode_mode(mode: Mode) -> (v1::Mode, u32, u32) {
    match mode {
        Mode::Exclusive => (v1::Mode::Exclusive, 0, 0),
        Mode::Shared => (v1::Mode::Shared, 0, 0),
        Mode::Semaphore { permits, limit } => (v1::Mode::Semaphore, permits, limit),
    }
}

pub(super) fn decode_mode(
    field: &'static str,
    raw: i32,
    permits: u32,
    limit: u32,
) -> ConvertResult<Mode> {
    match v1::Mode::try_from(raw) {
        Ok(v1::Mode::Exclusive) => Ok(Mode::Exclusive),
        Ok(v1::Mode::Shared) => Ok(Mode::Shared),
        Ok(v1::Mode::Semaphore) => Ok(Mode::Semaphore { permits, limit }),
        Ok(v1::Mode::Unspecified) | Err(_) => invalid(field, FieldProblem::Missing),
    }
}

impl From<EndCause> for v1::EndCause {
    fn from(cause: EndCause) -> Self {
        match cause {
            EndCause::Released => Self::Released,
            EndCause::Cancelled => Self::Cancelled,
            EndCause::LeaseExpired => Self::LeaseExpired,
            EndCause::StreamClosed => Self::StreamClosed,
            EndCause::GrantTooLate => Self::GrantTooLate,
            EndCause::SessionExpired => Self::SessionExpired,
            EndCause::SessionClosed => Self::SessionClosed,
            EndCause::Broken => Self::Broken,
            EndCause::MaxHold => Self::MaxHold,
            EndCause::ClusterRestored => Self::ClusterRestored,
            EndCause::Deadlock => Self::Deadlock,
        }
    }
}

pub(super) fn decode_end_cause(field: &'static str, raw: i32) -> ConvertResult<EndCause> {
    Ok(match v1::EndCause::try_from(raw) {
        Ok(v1::EndCause::Released) => EndCause::Released,
        Ok(v1::EndCause::Cancelled) => EndCause::Cancelled,
        Ok(v1::EndCause::LeaseExpired) => EndCause::LeaseExpired,
        Ok(v1::EndCause::StreamClosed) => EndCause::StreamClosed,
        Ok(v1::EndCause::GrantTooLate) => EndCause::GrantTooLate,
        Ok(v1::EndCause::SessionExpired) => EndCause::SessionExpired,
        Ok(v1::EndCause::SessionClosed) => EndCause::SessionClosed,
        Ok(v1::EndCause::Broken) => EndCause::Broken,
        Ok(v1::EndCause::MaxHold) => EndCause::MaxHold,
        Ok(v1::EndCause::ClusterRestored) => EndCause::ClusterRestored,
        Ok(v1::EndCause::Deadlock) => EndCause::Deadlock,
        Ok(v1::EndCause::Unspecified) | Err(_) => return invalid(field, FieldProblem::Missing),
    })
}
