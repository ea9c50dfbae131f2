//! Proxies between client and sidecar.

use std::io;

use sidelock_client::{Client, Request, FOREVER};
use tokio::io::{copy, sink, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::relay::{Relay, Route};
use crate::server::Server;

#[derive(Clone, Copy)]
enum Streams {
    Buffered,
    InChunksOfOneByte,
}

async fn behind_proxy(server: &Server, streams: Streams) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::new().url(format!("http://{}", listener.local_addr().unwrap()));
    let sidecar = server.url.replace("http://", "");
    tokio::spawn(async move {
        while let Ok((app, _)) = listener.accept().await {
            tokio::spawn(relay(app, TcpStream::connect(&sidecar).await.unwrap(), streams));
        }
    });
    client
}

/// Refuses HTTP/1.0, as Envoy does.
async fn relay(app: TcpStream, sidecar: TcpStream, streams: Streams) -> io::Result<()> {
    let (mut app, mut sidecar, mut line) = (BufReader::new(app), BufReader::new(sidecar), String::new());
    app.read_line(&mut line).await?;
    if line.contains("HTTP/1.0") {
        return app.write_all(b"HTTP/1.1 426 Upgrade Required\r\ncontent-length: 0\r\n\r\n").await;
    }
    if !line.contains("/events") {
        sidecar.write_all(line.as_bytes()).await?;
        return tokio::io::copy_bidirectional(&mut app, &mut sidecar).await.map(drop);
    }
    if let Streams::Buffered = streams {
        return copy(&mut app, &mut sink()).await.map(drop);
    }
    // With 1.0, the sidecar sends no chunks of its own.
    sidecar.write_all(line.replace("HTTP/1.1", "HTTP/1.0").as_bytes()).await?;
    while !line.ends_with("\r\n\r\n") {
        let start = line.len();
        app.read_line(&mut line).await?;
        sidecar.write_all(&line.as_bytes()[start..]).await?;
    }
    while sidecar.read_line(&mut line).await? > 2 {}
    app.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await?;
    loop {
        let byte = sidecar.read_u8().await?;
        app.write_all(&[b'1', b'\r', b'\n', byte, b'\r', b'\n']).await?;
    }
}

#[tokio::test]
async fn events_arrive_through_a_proxy_that_needs_http_1_1() {
    let server = Server::start();
    let election = behind_proxy(&server, Streams::InChunksOfOneByte).await.election("e");
    let _lock = election.campaign("me").await.unwrap();
    let mut observer = election.observe();
    let leader = loop {
        if let Some(leader) = observer.next().await.unwrap() {
            break leader;
        }
    };
    assert_eq!(leader.value.as_deref(), Some("me"));
}

#[tokio::test]
async fn a_proxy_that_buffers_streams_is_named() {
    let server = Server::start();
    let error = behind_proxy(&server, Streams::Buffered).await.lock("a").await.unwrap_err();
    assert!(error.code == "sidecar-unreachable" && error.detail.contains("proxy"), "{error}");
}

#[tokio::test]
async fn the_429_of_a_proxy_is_an_outage() {
    let server = Server::start();
    for body in ["<html>slow down</html>", r#"{"code":"TooManyRequests"}"#] {
        let (url, mut refusals) = (server.url.clone(), 0..3);
        let relay = Relay::start(move |request| match request.starts_with("PUT") && refusals.next().is_some() {
            true => Route::Respond("429 Too Many Requests", body),
            false => Route::To(url.clone()),
        });
        relay.client().with_lock(Request::new("a").wait(FOREVER), |_| async {}).await.unwrap();
        assert_eq!(relay.requests("PUT").len(), 4);
    }
}

#[tokio::test]
async fn the_path_of_an_address_is_refused() {
    let server = Server::start();
    for url in [server.url.clone(), server.url.replace("http:", "https:")] {
        let error = Client::new().url(url + "/team-a").lock(Request::new("a").wait(FOREVER)).await.unwrap_err();
        assert!(error.code == "invalid-request" && error.detail.contains("without a path"), "{error}");
    }
}

#[tokio::test]
async fn a_body_may_come_in_chunks_or_end_with_its_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::new().url(format!("http://{}", listener.local_addr().unwrap()));
    let chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n\
                   f;x=y\r\n{\"queue_length\"\r\n3\r\n:7}\r\n0\r\nA-Trailer: 1\r\n\r\n";
    tokio::spawn(async move {
        let mut app = BufReader::new(listener.accept().await.unwrap().0);
        for response in [chunked, "HTTP/1.1 200 OK\r\n\r\n{\"queue_length\":8}"] {
            while app.read_line(&mut String::new()).await.unwrap() > 2 {}
            app.write_all(response.as_bytes()).await.unwrap();
        }
    });
    assert_eq!(client.read("a").await.unwrap().queue_length, 7);
    assert_eq!(client.read("a").await.unwrap().queue_length, 8);
}
