//! The syntax of HTTP/1.1.

use std::io;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

use crate::connection::Connection;
use crate::LockError;

/// The head of an answer. The sidecar states the length of every body but a stream, while a proxy may not.
pub(crate) struct Head {
    pub(crate) status: String,
    length: Option<u64>,
    pub(crate) is_chunked: bool,
    pub(crate) is_kept: bool,
    /// The values of `Preference-Applied`.
    pub(crate) preferences: Vec<String>,
}

impl Head {
    pub(crate) async fn exchange(connection: &mut Connection, request: &str) -> Result<Self, LockError> {
        connection.write_all(request.as_bytes()).await?;
        connection.flush().await?;
        let status = read_line(connection).await?;
        let length = (status.split(' ').nth(1) == Some("204")).then_some(0);
        let mut head = Self {
            is_kept: status.starts_with("HTTP/1.1"),
            status,
            length,
            is_chunked: false,
            preferences: Vec::new(),
        };
        loop {
            let line = read_line(connection).await?.to_ascii_lowercase();
            match line.split_once(':').map(|(name, value)| (name, value.trim())) {
                Some(("content-length", length)) => head.length = Some(length.parse().map_err(LockError::unreachable)?),
                Some(("connection", "close")) => head.is_kept = false,
                Some(("transfer-encoding", _)) => head.is_chunked = true,
                Some(("preference-applied", list)) => {
                    head.preferences.extend(list.split(',').map(|it| it.trim().into()))
                }
                Some(_) => {}
                None => break,
            }
        }
        head.is_kept &= head.is_chunked || head.length.is_some();
        Ok(head)
    }

    pub(crate) fn is_success(&self) -> bool {
        self.status.split(' ').nth(1).is_some_and(|code| code.starts_with('2'))
    }

    pub(crate) async fn read_body(&self, connection: &mut Connection) -> Result<Vec<u8>, LockError> {
        let mut body = Vec::new();
        match self.length {
            _ if self.is_chunked => read_chunks(connection, &mut body).await?,
            Some(length) => read_exactly(connection, length, &mut body).await?,
            None => match connection.read_to_end(&mut body).await {
                // TLS has ended without `close_notify`. If that has cut the body, it is not valid JSON.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && !body.is_empty() => {}
                read => read.map(drop)?,
            },
        }
        Ok(body)
    }
}

async fn read_chunks(connection: &mut Connection, body: &mut Vec<u8>) -> Result<(), LockError> {
    loop {
        let header = read_line(connection).await?;
        let size = header.split(';').next().unwrap_or_default().trim();
        let size = u64::from_str_radix(size, 16).map_err(LockError::unreachable)?;
        read_exactly(connection, size, body).await?;
        // Trailers may follow the last chunk.
        while !read_line(connection).await?.is_empty() {}
        if size == 0 {
            return Ok(());
        }
    }
}

async fn read_exactly(connection: &mut Connection, length: u64, body: &mut Vec<u8>) -> Result<(), LockError> {
    let read = connection.take(length).read_to_end(body).await?;
    (read as u64 == length).then_some(()).ok_or_else(closed_early)
}

async fn read_line(connection: &mut Connection) -> Result<String, LockError> {
    connection.lines().next_line().await?.ok_or_else(closed_early)
}

fn closed_early() -> LockError {
    LockError::unreachable("the connection closed before the answer")
}

/// Empty if the value cannot be in a header.
pub(crate) fn header_line(name: &str, value: &str) -> String {
    match value.is_empty() || value.contains(char::is_control) {
        true => String::new(),
        false => format!("{name}: {value}\r\n"),
    }
}

/// Any text as one segment of a path.
pub(crate) fn segment(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => escaped.push(byte.into()),
            false => escaped += &format!("%{byte:02X}"),
        }
    }
    escaped
}
