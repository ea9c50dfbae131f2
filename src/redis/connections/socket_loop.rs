//! Reads the commands of one client and sends their replies, within the memory budget.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use bytes::{Buf, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::connection::Connection;
use crate::pipeline::replies::ReplyQueue;
use crate::protocol::reply::Reply;
use crate::protocol::request::{RequestError, RequestReader};
use crate::transactions::executor::error_reply;
use sidelock_config::limits::{REDIS_PIPELINE_BYTES_MAX, REDIS_REQUEST_BYTES_MAX};
use sidelock_platform::memory_budget::{
    BudgetFull, MemoryBudget, MemoryUse, Priority, Reservation,
};
use sidelock_sidecar::service::Unavailable;

/// Bytes that are read at once. A request is usually much shorter.
const READ_BYTES: usize = 4 * 1_024;
/// Commands of one client that start, or finish, before others get their turn.
const BATCH_MAX: usize = 64;
/// With so many bytes of unsent replies, no further command starts.
const OUTPUT_BYTES_MAX: usize = 64 * 1_024;
/// What a connection may keep without a reservation beyond that of its slot.
const FREE_BYTES: usize = 8 * 1_024;
/// The running commands of one connection take at most this part of the memory budget.
const PIPELINE_DIVISOR: usize = 4;
/// If the budget is full, all Redis clients together may still use this part of it, so that their renewals share commits.
const UPKEEP_DIVISOR: usize = 10;

/// Why no further command has started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pause {
    NeedsInput,
    BatchFull,
    /// See [`SocketLoop::can_start`].
    CannotStart,
}

pub struct SocketLoop<'a> {
    socket: &'a mut TcpStream,
    connection: Connection,
    reader: RequestReader,
    input: BytesMut,
    replies: ReplyQueue,
    /// The client has left, or the sidecar stops. As in Redis, the commands that were read still run.
    has_input_ended: bool,
    has_write_failed: bool,
    /// For the buffers, and for what the connection keeps between commands.
    memory: Reservation,
    pipeline_memory: Reservation,
}

impl<'a> SocketLoop<'a> {
    pub fn new(socket: &'a mut TcpStream, connection: Connection, memory: &MemoryBudget) -> Self {
        Self {
            socket,
            connection,
            reader: RequestReader::default(),
            input: BytesMut::new(),
            replies: ReplyQueue::default(),
            has_input_ended: false,
            has_write_failed: false,
            memory: memory.charge(MemoryUse::Redis, 0),
            pipeline_memory: memory.charge(MemoryUse::Redis, 0),
        }
    }

    pub async fn run(mut self, closing: &CancellationToken) {
        loop {
            let pause = self.start_commands();
            let finished = poll_fn(|context| Poll::Ready(self.replies.run(context, BATCH_MAX)));
            let finished = finished.await;
            self.send_replies();
            if let Err(full) = self.reserve_memory() {
                return self.refuse(full);
            }
            let has_more = match pause {
                Pause::NeedsInput => false,
                Pause::BatchFull => true,
                Pause::CannotStart => self.can_start(),
            };
            if has_more || finished == BATCH_MAX {
                // Other clients and the session with the cluster get their turn.
                tokio::task::yield_now().await;
                continue;
            }
            if self.has_input_ended && (pause == Pause::NeedsInput || self.connection.is_blocked())
            {
                self.connection.close();
            }
            if self.connection.is_closed()
                && self.replies.is_idle()
                && self.replies.output.is_empty()
            {
                return;
            }
            self.wait(pause, closing).await;
        }
    }

    fn start_commands(&mut self) -> Pause {
        for _ in 0..BATCH_MAX {
            if !self.can_start() {
                return Pause::CannotStart;
            }
            match self.reader.read(&mut self.input) {
                Ok(Some(request)) => self.connection.start(request, &mut self.replies),
                Ok(None) => return Pause::NeedsInput,
                Err(error @ RequestError::TooLarge) => {
                    self.close_with(format_args!("Protocol error: {error}"));
                }
                Err(RequestError::OtherProtocol) => self.connection.close(),
            }
            self.pipeline_memory.resize(self.replies.memory_bytes());
        }
        Pause::BatchFull
    }

    /// Otherwise the client's commands wait in its socket.
    fn can_start(&self) -> bool {
        self.connection.accepts_commands() && self.has_room()
    }

    /// There is always room for one command, so that no client stands still.
    fn has_room(&self) -> bool {
        let budget = self.pipeline_memory.budget();
        let has_budget = || {
            let priority = match self.pipeline_memory.is_use_beyond(UPKEEP_DIVISOR) {
                true => Priority::Normal,
                false => Priority::Upkeep,
            };
            self.replies.memory_bytes() < self.pipeline_bytes_max()
                && budget.has_room(MemoryUse::Redis, 0, priority)
        };
        self.replies.output.len() < OUTPUT_BYTES_MAX && (self.replies.is_idle() || has_budget())
    }

    fn pipeline_bytes_max(&self) -> usize {
        let share = self.pipeline_memory.budget().share(PIPELINE_DIVISOR);
        REDIS_PIPELINE_BYTES_MAX.min(share)
    }

    fn send_replies(&mut self) {
        let output = &mut self.replies.output;
        while !output.is_empty() && !self.has_write_failed {
            match self.socket.try_write(output) {
                Ok(count) => output.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) => {
                    tracing::debug!(%error, "connection of a Redis client has ended");
                    (self.has_write_failed, self.has_input_ended) = (true, true);
                }
            }
        }
        output.clear();
    }

    fn reserve_memory(&mut self) -> Result<(), BudgetFull> {
        for buffer in [&mut self.input, &mut self.replies.output] {
            if buffer.is_empty() && buffer.try_reclaim(FREE_BYTES + 1) {
                *buffer = BytesMut::new();
            }
        }
        // Replies take the place of their commands, which were admitted. Only a large one can need more memory than its command.
        let replies = self.replies.memory_bytes();
        match replies > self.pipeline_memory.bytes() + FREE_BYTES {
            true => self.pipeline_memory.try_resize(replies, Priority::Upkeep)?,
            false => self.pipeline_memory.resize(replies),
        }
        let kept = self.reader.memory_bytes() + self.input.len() + self.connection.memory_bytes();
        // Buffers grow by doubling.
        let bytes = 2 * kept.saturating_sub(FREE_BYTES);
        self.memory.try_resize(bytes, Priority::Normal)
    }

    /// The replies are dropped, so the connection must end. The error must not take the place of another reply's rest.
    fn refuse(&self, full: BudgetFull) {
        if self.replies.output.is_empty() && self.replies.is_idle() {
            let mut refusal = BytesMut::new();
            let error = error_reply(Unavailable::MemoryFull(full).into());
            error.write(self.connection.version(), &mut refusal);
            self.socket.try_write(&refusal).ok();
        }
    }

    fn close_with(&mut self, problem: impl std::fmt::Display) {
        self.connection.close();
        self.replies
            .push_reply(&Reply::error(problem), self.connection.version());
    }

    /// Waits until there is something to do.
    async fn wait(&mut self, pause: Pause, closing: &CancellationToken) {
        // A blocked client may leave.
        let needs_input = pause == Pause::NeedsInput || self.connection.is_blocked();
        let needs_input = needs_input && !self.has_input_ended;
        // Running commands keep the old buffer alive, so it is filled first.
        if needs_input && self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
        let (has_room, has_output) = (self.has_room(), !self.replies.output.is_empty());
        let (mut reading, writing) = self.socket.split();
        let finished = poll_fn(|context| match self.replies.run(context, 1) {
            0 => Poll::Pending,
            _ => Poll::Ready(()),
        });
        tokio::select! {
            biased;
            () = closing.cancelled(), if !self.has_input_ended => self.has_input_ended = true,
            reply = self.connection.next_wake_up(has_room) => {
                self.replies.push_reply(&reply, self.connection.version());
            }
            _ = writing.writable(), if has_output => {}
            read = reading.read_buf(&mut self.input), if needs_input => {
                self.has_input_ended = !read.is_ok_and(|count| count > 0);
            }
            () = finished => {}
        }
        if self.connection.is_blocked() && self.input.len() > REDIS_REQUEST_BYTES_MAX {
            self.close_with(format_args!(
                "a blocked client can send at most {REDIS_REQUEST_BYTES_MAX} bytes"
            ));
        }
    }
}
