//! A connection of a flood. Unlike the clients in `clients`, it pipelines requests and discards large responses.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use serde_json::Value;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpSocket, TcpStream};

/// One source address has only 28,000 ports, and a closed connection keeps its port for a minute.
const SOURCE_ADDRESSES: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    Http,
    Redis,
}

/// Requests that are sent in one piece.
#[derive(Debug, Default)]
pub struct Requests {
    bytes: Vec<u8>,
    pub replies: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Reply {
    /// The status and the code of a problem, or the first words of a Redis error.
    pub label: String,
    pub is_success: bool,
}

pub struct Connection {
    stream: BufReader<TcpStream>,
    api: Api,
}

impl Requests {
    pub fn http(method: &str, path: &str, body: &str) -> Self {
        let text = format!(
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        Self {
            bytes: text.into_bytes(),
            replies: 1,
        }
    }

    pub fn redis(words: &[impl AsRef<str>], replies: usize) -> Self {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        for word in words.iter().map(AsRef::as_ref) {
            bytes.extend(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
        }
        Self { bytes, replies }
    }

    pub fn then(mut self, next: Self) -> Self {
        self.bytes.extend(next.bytes);
        self.replies += next.replies;
        self
    }
}

impl Connection {
    /// `number` chooses the source address on the loopback interface.
    pub async fn open(address: SocketAddr, api: Api, number: usize) -> io::Result<Self> {
        let host = u8::try_from(2 + number % SOURCE_ADDRESSES).map_err(io::Error::other)?;
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::new(127, 0, 0, host), 0).into())?;
        let stream = socket.connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::new(stream);
        Ok(Self { stream, api })
    }

    pub async fn send(&mut self, requests: &Requests) -> io::Result<()> {
        self.stream.write_all(&requests.bytes).await
    }

    pub async fn reply(&mut self) -> io::Result<Reply> {
        match self.api {
            Api::Http => http_reply(&mut self.stream).await,
            Api::Redis => redis_reply(&mut self.stream).await,
        }
    }

    /// Discards all input until the server closes or resets the connection.
    pub async fn closed(&mut self) {
        while let Ok(length @ 1..) = self.stream.fill_buf().await.map(<[u8]>::len) {
            self.stream.consume(length);
        }
    }
}

/// Reads a response. Of an event stream, it reads only the head.
async fn http_reply(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Reply> {
    let first = line(input).await?;
    let mut label = first.split(' ').nth(1).unwrap_or("unreadable").to_owned();
    let is_success = label.starts_with('2');
    let (mut length, mut is_chunked, mut is_stream) = (0, false, false);
    while let Some((name, value)) = line(input).await?.to_ascii_lowercase().split_once(": ") {
        match name {
            "content-length" => length = value.parse().map_err(io::Error::other)?,
            "transfer-encoding" => is_chunked = true,
            "content-type" => is_stream = value.starts_with("text/event-stream"),
            _ => {}
        }
    }
    if is_chunked && !is_stream {
        skip_chunks(input).await?;
    } else if is_success {
        skip(input, length).await?;
    } else {
        let mut body = Vec::new();
        input.take(length).read_to_end(&mut body).await?;
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        if let Some(code) = problem["code"].as_str() {
            label = format!("{label} {code}");
        }
    }
    Ok(Reply { label, is_success })
}

async fn skip_chunks(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<()> {
    loop {
        let size = u64::from_str_radix(&line(input).await?, 16).map_err(io::Error::other)?;
        skip(input, size + 2).await?;
        if size == 0 {
            return Ok(());
        }
    }
}

/// Reads a reply in RESP2.
async fn redis_reply(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Reply> {
    let (mut label, mut is_success) = ("redis ok".to_owned(), true);
    let mut values = 1_u64;
    while values > 0 {
        values -= 1;
        let head = line(input).await?;
        match head.split_at_checked(1) {
            Some(("-", error)) => {
                let words: Vec<_> = error.split(' ').take(6).collect();
                (label, is_success) = (format!("redis {}", words.join(" ")), false);
            }
            Some(("*", count)) => values += count.parse().unwrap_or(0),
            Some(("$", length)) => {
                skip(input, length.parse().map_or(0, |length: u64| length + 2)).await?;
            }
            _ => {}
        }
    }
    Ok(Reply { label, is_success })
}

async fn line(input: &mut (impl AsyncBufRead + Unpin)) -> io::Result<String> {
    let mut line = String::new();
    if input.read_line(&mut line).await? == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    line.truncate(line.trim_end().len());
    Ok(line)
}

async fn skip(input: &mut (impl AsyncBufRead + Unpin), bytes: u64) -> io::Result<()> {
    let skipped = tokio::io::copy_buf(&mut input.take(bytes), &mut tokio::io::sink()).await?;
    if skipped < bytes {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn pipelined_responses_are_labelled_by_status_and_code() {
        let mut input: &[u8] =
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n\
            HTTP/1.1 429 Too Many Requests\r\nContent-Length: 21\r\n\r\n{\"code\":\"overloaded\"}\
            HTTP/1.1 201 Created\r\ncontent-length: 9\r\n\r\n{}";
        assert_eq!(http_reply(&mut input).await.unwrap().label, "200");
        let refusal = http_reply(&mut input).await.unwrap();
        assert_eq!(
            (refusal.label.as_str(), refusal.is_success),
            ("429 overloaded", false)
        );
        assert!(http_reply(&mut input).await.is_err(), "the body is cut off");
    }

    #[tokio::test]
    async fn a_redis_array_is_one_reply() {
        let mut input: &[u8] = b"*3\r\n$2\r\n-a\r\n$-1\r\n:1\r\n-OOM no room\r\n";
        assert!(redis_reply(&mut input).await.unwrap().is_success);
        assert_eq!(
            redis_reply(&mut input).await.unwrap().label,
            "redis OOM no room"
        );
    }
}
