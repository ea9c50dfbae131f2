//! A small HTTP/1.1 client with one open connection. All systems with HTTP are called by it.

use std::os::fd::AsFd;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1;
use hyper::http::request::Builder;
use hyper::{Method, Request};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use super::client::Failure;

pub struct Http {
    sender: http1::SendRequest<Full<Bytes>>,
    host: String,
}

pub struct Answer {
    pub status: u16,
    pub body: Bytes,
}

impl Http {
    /// To `http://HOST:PORT`, or to the socket `unix:PATH`.
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        if let Some(path) = url.strip_prefix("unix:") {
            let stream = UnixStream::connect(path).await.context(path.to_owned())?;
            return Self::over(stream, "localhost").await;
        }
        let (stream, host) = dial(url).await?;
        Self::over(stream, host).await
    }

    /// Also returns a second handle of the socket, with which the caller can shut it down during a request.
    pub async fn connect_with_socket(url: &str) -> anyhow::Result<(Self, std::net::TcpStream)> {
        let (stream, host) = dial(url).await?;
        let socket = stream.as_fd().try_clone_to_owned()?;
        Ok((Self::over(stream, host).await?, socket.into()))
    }

    async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        host: &str,
    ) -> anyhow::Result<Self> {
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(Self {
            sender,
            host: host.to_owned(),
        })
    }

    pub async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> anyhow::Result<Answer> {
        let request = Request::builder().method(method).uri(path);
        self.send_request(request, body).await
    }

    pub async fn send_request(
        &mut self,
        request: Builder,
        body: impl Into<Bytes>,
    ) -> anyhow::Result<Answer> {
        let request = request
            .header("host", &self.host)
            .header("content-type", "application/json")
            .body(Full::new(body.into()))?;
        // The connection may still be reading the end of the previous response.
        self.sender.ready().await?;
        let answer = self.sender.send_request(request).await?;
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await?.to_bytes();
        Ok(Answer { status, body })
    }

    /// Sends a POST with JSON, which must succeed.
    pub async fn post(&mut self, path: &str, body: &Value) -> Result<Value, Failure> {
        self.send(Method::POST, path, serde_json::to_vec(body)?)
            .await?
            .success()
    }
}

async fn dial(url: &str) -> anyhow::Result<(TcpStream, &str)> {
    let host = url
        .strip_prefix("http://")
        .ok_or_else(|| anyhow!("{url:?} is neither http://HOST:PORT nor unix:PATH"))?;
    let stream = TcpStream::connect(host).await.context(host.to_owned())?;
    stream.set_nodelay(true)?;
    Ok((stream, host))
}

impl Answer {
    /// The JSON of a successful response (null without a body), or the refusal.
    pub fn success(&self) -> Result<Value, Failure> {
        if !(200..300).contains(&self.status) {
            return Err(self.refusal());
        }
        if self.body.is_empty() {
            return Ok(Value::Null);
        }
        Ok(serde_json::from_slice(&self.body)?)
    }

    /// The code of a problem, or the status.
    pub fn refusal(&self) -> Failure {
        let problem: Option<Value> = serde_json::from_slice(&self.body).ok();
        let code = problem.and_then(|problem| Some(problem.get("code")?.as_str()?.to_owned()));
        Failure::Refused(code.unwrap_or_else(|| format!("status {}", self.status)))
    }
}

/// Sends one request over a new connection.
pub async fn once(method: Method, url: &str, path: &str, body: &Value) -> anyhow::Result<Answer> {
    let body = match body {
        Value::Null => Vec::new(),
        body => serde_json::to_vec(body)?,
    };
    Http::connect(url).await?.send(method, path, body).await
}

/// Sends a GET, which must return JSON.
pub async fn get(url: &str, path: &str) -> anyhow::Result<Value> {
    let answer = once(Method::GET, url, path, &Value::Null).await?;
    match answer.success() {
        Ok(value) => Ok(value),
        Err(Failure::Refused(word)) => Err(anyhow!("{url}{path}: {word}")),
        Err(Failure::Broken(error)) => Err(error.context(format!("{url}{path}"))),
    }
}
