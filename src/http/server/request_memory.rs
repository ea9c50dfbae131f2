//! Counts what a client has sent against the memory budget, from the first byte that its connection does not cover.

use sidelock_platform::memory_budget::{
    BudgetFull, MemoryBudget, MemoryUse, Priority, Reservation,
};

/// The first read buffer of hyper.
const FREE_REQUEST_BYTES: usize = 8 * 1024;
/// After a larger request, the read buffer stays larger by this much.
const GROWN_BUFFER_BYTES: usize = 32 * 1024;
/// A body is in memory as bytes and in its parsed form.
const COPIES: usize = 2;

pub(super) struct RequestMemory {
    reservation: Reservation,
    /// Bytes since the last response.
    received: usize,
}

impl RequestMemory {
    pub(super) fn new(memory: &MemoryBudget) -> Self {
        Self {
            reservation: memory.charge(MemoryUse::Requests, 0),
            received: 0,
        }
    }

    pub(super) fn on_received(
        &mut self,
        bytes: usize,
        priority: Priority,
    ) -> Result<(), BudgetFull> {
        self.received += bytes;
        match self.received > FREE_REQUEST_BYTES {
            true => self.reservation.try_resize(self.large_bytes(), priority),
            false => Ok(()),
        }
    }

    /// `read_ahead` bytes of later requests have arrived already.
    pub(super) fn on_response(&mut self, read_ahead: usize) {
        self.received = read_ahead;
        if self.reservation.bytes() > 0 {
            self.reservation.resize(self.large_bytes());
        }
    }

    fn large_bytes(&self) -> usize {
        GROWN_BUFFER_BYTES + COPIES * self.received
    }
}
