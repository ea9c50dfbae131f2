//! Counts large responses against the memory budget.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use sidelock_platform::memory_budget::{MemoryBudget, MemoryUse, Reservation};

/// Smaller frames are covered by the reservation of their connection.
const FREE_FRAME_BYTES: usize = 4 * 1024;

/// A body whose large frames count until the client has read them or is gone.
pub(crate) struct ChargedBody<B> {
    pub(crate) body: B,
    pub(crate) memory: MemoryBudget,
}

struct ChargedBytes {
    bytes: Bytes,
    _memory: Reservation,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ChargedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        frame.map_ok(|frame| frame.map_data(|bytes| charge(&self.memory, bytes)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn charge(memory: &MemoryBudget, bytes: Bytes) -> Bytes {
    if bytes.len() <= FREE_FRAME_BYTES {
        return bytes;
    }
    let _memory = memory.charge(MemoryUse::Requests, bytes.len());
    Bytes::from_owner(ChargedBytes { bytes, _memory })
}
