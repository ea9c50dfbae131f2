//! The data of claims that commands, replies, effects and history share.

use std::fmt;
use std::sync::Arc;

use crate::id::{ClaimId, ClaimRef, LockName, OwnerId};

/// Locks in one claim. The APIs refuse more, and the bounds on the work of a command rely on that.
pub const CLAIM_LOCKS_MAX: usize = 64;

/// The data that describes a claim in requests, in the lock table, in history and in the messages between processes. A
/// field that is added here reaches all of them. Code that must decide about a new field takes this struct apart without
/// `..`, so the compiler lists the steps.
///
/// The app's metadata is not part of it. One claim may have 5 KiB of metadata, and a history record of a deadlock
/// names up to 64 claims: ten thousand such records would need 3 GiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimInfo {
    /// The app's id of the claim, unique within its sidecar.
    pub claim_id: ClaimId,
    /// Claims of one owner count as one party in deadlocks. Unique within the session.
    pub owner: OwnerId,
    /// 0 to [`super::id::PRIORITY_MAX`]; higher goes first.
    pub priority: u8,
    /// The W3C trace id of the request, 32 hex digits, or empty.
    pub trace_id: Arc<str>,
    pub app: Option<Arc<AppInfo>>,
}

impl ClaimInfo {
    /// A claim that is its own owner, with the lowest priority and without a trace.
    pub fn new(claim_id: ClaimId) -> Self {
        Self {
            owner: OwnerId::of(&claim_id),
            claim_id,
            priority: 0,
            trace_id: Arc::default(),
            app: None,
        }
    }

    /// See [`AppInfo::is_candidate`].
    pub fn is_candidate(&self) -> bool {
        self.app.as_ref().is_some_and(|app| app.is_candidate)
    }

    /// The greatest result of [`Self::detail_bytes`].
    pub const DETAIL_BYTES_MAX: usize = 4 * APP_TEXT_BYTES_MAX;

    /// Bytes of all texts but the three ids. The quota and the limits of entries and frames count them.
    pub fn detail_bytes(&self) -> usize {
        let Self {
            claim_id: _,
            owner: _,
            priority: _,
            trace_id: _,
            app,
        } = self;
        let bytes = app.as_deref().map_or(0, AppInfo::text_bytes);
        debug_assert!(bytes <= Self::DETAIL_BYTES_MAX);
        bytes
    }
}

/// Bytes of each text in an [`AppInfo`]. Every record of the history has them.
pub const APP_TEXT_BYTES_MAX: usize = 128;

/// The code that has made a claim, as it describes itself. Only for people. Unknown parts are empty or 0.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppInfo {
    pub service: Box<str>,
    pub program: Box<str>,
    pub pid: u32,
    /// The thread or task.
    pub thread: Box<str>,
    pub call_site: Box<str>,
    /// The claim is for an election. Until it leads, it is a standby, whose wait is not contention.
    pub is_candidate: bool,
}

impl AppInfo {
    /// Makes any text fit a field. Apps have not chosen these texts, so none is a reason to refuse a claim.
    pub fn text(text: &str) -> Box<str> {
        let short = &text[..text.floor_char_boundary(APP_TEXT_BYTES_MAX)];
        short.replace(char::is_control, " ").into()
    }

    /// Whether it names no code. A candidate need not.
    pub fn is_anonymous(&self) -> bool {
        self.pid == 0 && self.text_bytes() == 0
    }

    pub fn text_bytes(&self) -> usize {
        let Self {
            service,
            program,
            pid: _,
            thread,
            call_site,
            is_candidate: _,
        } = self;
        service.len() + program.len() + thread.len() + call_site.len()
    }
}

impl fmt::Display for AppInfo {
    /// As in `billing: worker.py[4242] Thread-1 at jobs.py:17`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let process = match self.pid {
            0 => self.program.to_string(),
            pid => format!("{}[{pid}]", self.program),
        };
        let parts = [
            ("", &*self.service),
            (": ", process.as_str()),
            (" ", &*self.thread),
            (" at ", &*self.call_site),
        ];
        let known = parts.into_iter().filter(|(_, text)| !text.is_empty());
        for (index, (separator, text)) in known.enumerate() {
            write!(f, "{}{text}", if index == 0 { "" } else { separator })?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockRequest {
    pub name: LockName,
    pub mode: Mode,
}

/// The mode in which a claim requests or holds a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Mode {
    /// No other claim can hold the lock.
    Exclusive,
    /// Other shared claims can hold the lock too.
    Shared,
    /// Some permits out of a limit; `1 <= permits <= limit`.
    Semaphore {
        /// How many permits this claim takes.
        permits: u32,
        /// How many permits the lock has in total. A policy or the first live claim fixes this number.
        limit: u32,
    },
}

impl Mode {
    /// The name in the API and in logs.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Exclusive => "exclusive",
            Self::Shared => "shared",
            Self::Semaphore { .. } => "semaphore",
        }
    }

    /// The limit that a semaphore claim states.
    pub fn limit(self) -> Option<u32> {
        match self {
            Self::Semaphore { limit, .. } => Some(limit),
            Self::Exclusive | Self::Shared => None,
        }
    }
}

/// Why a claim ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndCause {
    /// The app released it. No lock-delay.
    Released,
    /// The app stopped waiting or closed its connection. No lock-delay.
    Cancelled,
    /// The lease of the claim expired. This counts as a death, so the lock-delay applies.
    LeaseExpired,
    /// The app's stream closed without a release. This counts as a death.
    StreamClosed,
    /// The grant came after the wait had ended, and the app never learned of it. No lock-delay.
    GrantTooLate,
    /// The session expired. This counts as a death.
    SessionExpired,
    /// The sidecar closed its session while the claim held. This counts as a death.
    SessionClosed,
    /// An operator broke the lock. No lock-delay.
    Broken,
    /// The claim was the victim of a deadlock. It held nothing.
    Deadlock,
    /// The claim held for as long as its policy allows. No lock-delay.
    MaxHold,
    /// The cluster was restored from a backup, which ends all sessions. This counts as a death.
    ClusterRestored,
}

impl EndCause {
    /// Whether the holder died instead of releasing, so that the lock stays closed for its lock-delay.
    pub fn is_death(self) -> bool {
        match self {
            Self::LeaseExpired
            | Self::StreamClosed
            | Self::SessionExpired
            | Self::SessionClosed
            | Self::ClusterRestored => true,
            Self::Released
            | Self::Cancelled
            | Self::GrantTooLate
            | Self::Broken
            | Self::MaxHold
            | Self::Deadlock => false,
        }
    }
}

/// A claim as other claims and operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimSummary {
    pub claim: ClaimRef,
    pub info: ClaimInfo,
    /// The identity of its sidecar: a host or pod name.
    pub identity: Arc<str>,
}

/// One edge of a deadlock: `waiter` waits for `lock` because of `blocker`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitEdge {
    pub lock: LockName,
    pub waiter: ClaimSummary,
    /// The claim through which the next owner of the cycle blocks the waiter.
    pub blocker: ClaimSummary,
    /// Whether the blocker holds the lock. Otherwise it is ahead of the waiter in the queue.
    pub blocker_holds: bool,
}
