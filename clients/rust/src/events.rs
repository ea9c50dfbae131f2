//! Reads Server-Sent Events from the body of an answer.

use std::mem::take;

use serde_json::Value;
use tokio::io::AsyncBufReadExt;

use crate::connection::Connection;
use crate::http::Head;

/// All progress is kept here, so that dropping a future loses nothing.
#[derive(Debug)]
pub(crate) struct Events {
    connection: Connection,
    preferences: Vec<String>,
    /// A body without chunks counts as one endless chunk.
    chunk_bytes_left: usize,
    chunk_header: Vec<u8>,
    line: Vec<u8>,
}

impl Events {
    pub(crate) fn new(connection: Connection, head: Head) -> Self {
        let (preferences, chunk_bytes_left) = (head.preferences, if head.is_chunked { 0 } else { usize::MAX });
        Self { connection, preferences, chunk_bytes_left, chunk_header: Vec::new(), line: Vec::new() }
    }

    pub(crate) fn has_applied(&self, preference: &str) -> bool {
        self.preferences.iter().any(|it| it == preference)
    }

    /// The data of the next event; `None` if the stream has ended. Dropping the future loses no event.
    pub(crate) async fn next(&mut self) -> Option<Value> {
        loop {
            let line = self.next_line().await?;
            if let Some(Ok(data)) = line.strip_prefix(b"data:").map(serde_json::from_slice) {
                return Some(data);
            }
        }
    }

    async fn next_line(&mut self) -> Option<Vec<u8>> {
        while !self.line.ends_with(b"\n") {
            if self.chunk_bytes_left == 0 {
                self.chunk_bytes_left = self.next_chunk_size().await.filter(|size| *size > 0)?;
            }
            let buffered = self.connection.fill_buf().await.ok()?;
            let in_chunk = &buffered[..buffered.len().min(self.chunk_bytes_left)];
            let part = in_chunk.split_inclusive(|byte| *byte == b'\n').next()?;
            let length = part.len();
            self.line.extend_from_slice(part);
            self.connection.consume(length);
            self.chunk_bytes_left -= length;
        }
        Some(take(&mut self.line))
    }

    async fn next_chunk_size(&mut self) -> Option<usize> {
        loop {
            self.connection.read_until(b'\n', &mut self.chunk_header).await.ok().filter(|length| *length > 0)?;
            let header = String::from_utf8(take(&mut self.chunk_header)).ok()?;
            match header.split(';').next()?.trim() {
                "" => {} // the end of the previous chunk
                size => return usize::from_str_radix(size, 16).ok(),
            }
        }
    }
}
