//! Holds back the parts of frames that must not reach the cluster before the state file has their records. Renewals go
//! ahead, so that a hung state directory ends neither the session nor a durable claim.

use std::collections::VecDeque;
use std::time::Duration;

use crate::cluster_client::frame::{CallRequest, OutgoingFrame};
use crate::ids::StreamRef;
use crate::recovery::state_writer::{Barrier, StateWriter};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_platform::clock::Instant;
use sidelock_wire::convert::durable::DurableRequest;

/// Further frames with only calls and queries are dropped, and those time out. The lock manager bounds the operations.
const FRAMES_MAX: usize = 1024;
/// A working disk takes less for a write without a sync.
const DELAYED_AFTER: Duration = Duration::from_millis(100);

/// For the lock manager, these frames are sent, and slow to arrive.
#[derive(Default)]
pub(super) struct HeldFrames(VecDeque<(StreamRef, Barrier, OutgoingFrame)>);

impl HeldFrames {
    /// Returns the part of a new frame that can be sent now, and keeps the rest.
    pub fn filter(
        &mut self,
        writer: &StateWriter,
        stream: StreamRef,
        mut frame: OutgoingFrame,
    ) -> Option<OutgoingFrame> {
        let barrier = writer.barrier();
        let is_first = !self.0.iter().any(|(of, ..)| *of == stream);
        if (is_first && writer.has_passed(barrier)) || mutants::is_active(Mutant::FrameUnsaved) {
            return Some(frame);
        }
        let is_session_saved = writer.has_passed(writer.session_barrier());
        let calls = frame
            .calls
            .extract_if(.., |call| needs_no_record(&call.request));
        let ahead = OutgoingFrame {
            calls: calls.collect(),
            open_session: frame.open_session.take_if(|_| is_session_saved),
            renewals: std::mem::take(&mut frame.renewals),
            wants_heartbeats: frame.wants_heartbeats,
            ..OutgoingFrame::default()
        };
        let may_be_dropped = frame.open_session.is_none() && frame.operations.is_empty();
        if !(frame.is_empty() || may_be_dropped && self.0.len() >= FRAMES_MAX) {
            self.0.push_back((stream, barrier, frame));
            writer.step_until(barrier);
        }
        (!ahead.is_empty()).then_some(ahead)
    }

    /// The streams for which [`Self::take_saved`] has a frame. A stream can appear several times.
    pub fn saved_streams<'a>(
        &'a self,
        writer: &'a StateWriter,
    ) -> impl Iterator<Item = StreamRef> + 'a {
        let saved = self
            .0
            .iter()
            .take_while(|(_, barrier, _)| writer.has_passed(*barrier));
        saved.map(|(stream, ..)| *stream)
    }

    pub fn take_saved(&mut self, writer: &StateWriter, stream: StreamRef) -> Option<OutgoingFrame> {
        let index = self.saved_streams(writer).position(|of| of == stream)?;
        self.0.remove(index).map(|(.., frame)| frame)
    }

    pub fn are_delayed(&self, writer: &StateWriter, now: Instant) -> bool {
        !self.0.is_empty() && writer.delay(now) >= DELAYED_AFTER
    }

    /// The frames are lost with their stream.
    pub fn remove_stream(&mut self, stream: StreamRef) {
        self.0.retain(|(of, ..)| *of != stream);
    }
}

/// Whether the request is about Redis keys, or only reads or renews a durable claim. The cluster alone keeps those.
fn needs_no_record(request: &CallRequest) -> bool {
    matches!(
        request,
        CallRequest::Durable(
            DurableRequest::Get { .. } | DurableRequest::Renew { .. } | DurableRequest::Transact(_)
        )
    )
}
