//! Step 2 of a claim's path: the trait through which the HTTP API calls the sidecar, with its requests, views and
//! errors.

mod claim_request;
mod claim_view;
mod denial;
mod errors;
mod interface;
mod read_result;
mod status;

pub use claim_request::{Binding, ClaimRequest, ClientNumber, Sampling, TraceContext};
pub use claim_view::{
    ClaimAnswer, ClaimEvent, ClaimEventKind, ClaimView, LeaveNotice, QueueEntry, ReleaseAnswer,
};
pub use denial::Denial;
pub use errors::{ClaimError, LockContention, PolicyNote, Unavailable};
pub use interface::{ClusterScope, OutageSwitch, ReleaseMode, Sidecar, TypedRead};
pub use read_result::ReadResult;
pub use status::{
    ClusterMode, DrainView, ModeReason, ModeStatus, ModeView, NodeConnectionView, SessionView,
    SidecarMode, StatusView,
};

pub use crate::claim_state::{ClaimReason, ClaimState};
pub use crate::outage::{Outage, OutageKind};
pub use sidelock_queries::Page;
pub use sidelock_table::views::contention::{ContentionView, TimeWindow};
pub use sidelock_table::views::locks::{
    BreakAnswer, Consistency, HolderView, LockStateFilter, LockView, TokenStatus, WaiterView,
};
