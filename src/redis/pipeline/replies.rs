//! Runs the commands of a connection, and puts their replies in order.

use std::collections::VecDeque;
use std::task::{Context, Poll};

use bytes::BytesMut;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::task::coop::unconstrained;

use crate::protocol::reply::{Reply, Version};

/// What a running command keeps outside of its future: its copy of a key, its transaction, and the sidecar's call. The
/// footprint benchmark `redis-pipelines` checks this estimate.
const RUNNING_BYTES: usize = 9 * 1_024;
/// An idle connection keeps room for so many replies.
const IDLE_SLOTS_MAX: usize = 64;

/// One place in the order of replies.
struct Slot {
    /// The version of the protocol when the command arrived.
    version: Version,
    /// The memory of the command, and later that of its reply.
    bytes: usize,
    reply: Option<BytesMut>,
}

#[derive(Default)]
pub struct ReplyQueue {
    /// Each future returns the number of its slot.
    running: FuturesUnordered<BoxFuture<'static, (usize, Reply)>>,
    /// The first slot has no reply yet.
    slots: VecDeque<Slot>,
    first_number: usize,
    slot_bytes: usize,
    /// The replies that can be sent.
    pub output: BytesMut,
}

impl ReplyQueue {
    /// Whether all commands have finished.
    pub fn is_idle(&self) -> bool {
        self.slots.is_empty()
    }

    /// An estimate of the memory of running commands, and of the replies that are not sent yet.
    pub fn memory_bytes(&self) -> usize {
        self.slot_bytes + self.output.len()
    }

    pub fn push_reply(&mut self, reply: &Reply, version: Version) {
        if self.is_idle() {
            return reply.write(version, &mut self.output);
        }
        let number = self.push_slot(version, 0);
        self.fill_slot(number, reply);
    }

    /// Commands start in the order of these calls. `bytes` is the memory of the arguments and values.
    pub fn push_command(
        &mut self,
        command: BoxFuture<'static, Reply>,
        version: Version,
        bytes: usize,
    ) {
        let number = self.push_slot(version, RUNNING_BYTES + size_of_val(&*command) + bytes);
        // The connection yields by itself. Once tokio's budget is used up, each ready command would be polled in vain.
        let command = unconstrained(command).map(move |reply| (number, reply));
        self.running.push(command.boxed());
    }

    /// Runs commands until `count_max` of them have finished, or all must wait. Returns how many have finished.
    pub fn run(&mut self, context: &mut Context<'_>, count_max: usize) -> usize {
        let mut count = 0;
        while count < count_max
            && let Poll::Ready(Some((number, reply))) = self.running.poll_next_unpin(context)
        {
            self.fill_slot(number, &reply);
            count += 1;
        }
        count
    }

    fn push_slot(&mut self, version: Version, bytes: usize) -> usize {
        self.slot_bytes += bytes;
        self.slots.push_back(Slot {
            version,
            bytes,
            reply: None,
        });
        self.first_number.wrapping_add(self.slots.len() - 1)
    }

    fn fill_slot(&mut self, number: usize, reply: &Reply) {
        let slot = &mut self.slots[number.wrapping_sub(self.first_number)];
        let mut encoded = BytesMut::new();
        reply.write(slot.version, &mut encoded);
        self.slot_bytes -= slot.bytes;
        // The queue of slots grows by doubling.
        slot.bytes = 2 * size_of::<Slot>() + encoded.capacity();
        self.slot_bytes += slot.bytes;
        slot.reply = Some(encoded);
        while let Some(slot) = self.slots.pop_front_if(|slot| slot.reply.is_some()) {
            self.output
                .extend_from_slice(&slot.reply.unwrap_or_default());
            self.slot_bytes -= slot.bytes;
            self.first_number = self.first_number.wrapping_add(1);
        }
        if self.is_idle() {
            self.slots.shrink_to(IDLE_SLOTS_MAX);
        }
    }
}
