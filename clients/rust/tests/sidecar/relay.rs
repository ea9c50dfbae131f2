//! An HTTP proxy that routes and records each request. It has its own thread, so it outlives the runtime of an app.

use std::io;
use std::sync::{Arc, Mutex};

use sidelock_client::Client;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::server::Server;

pub enum Route {
    /// The URL of a sidecar.
    To(String),
    /// As `To`, but the response never arrives.
    Unanswered(String),
    /// A status and a body.
    Respond(&'static str, &'static str),
}

type Router = Box<dyn FnMut(&mut String) -> Route + Send>;

struct Shared {
    router: Mutex<Router>,
    /// Requests, responses, and `closed` before the request of each stream that the app has closed.
    log: watch::Sender<Vec<String>>,
    cuts: watch::Sender<()>,
}

pub struct Relay {
    pub port: u16,
    shared: Arc<Shared>,
    runtime: Option<Runtime>,
}

impl Relay {
    /// The router may change the request.
    pub fn start(router: impl FnMut(&mut String) -> Route + Send + 'static) -> Self {
        let router = Mutex::new(Box::new(router) as Router);
        let shared = Arc::new(Shared { router, log: watch::Sender::default(), cuts: watch::Sender::default() });
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (port, served) = (listener.local_addr().unwrap().port(), shared.clone());
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            while let Ok((app, _)) = listener.accept().await {
                tokio::spawn(served.clone().serve(BufReader::new(app)));
            }
        });
        Self { port, shared, runtime: Some(runtime) }
    }

    pub fn to(server: &Server) -> Self {
        let url = server.url.clone();
        Self::start(move |_| Route::To(url.clone()))
    }

    pub fn client(&self) -> Client {
        Client::new().url(format!("http://127.0.0.1:{}", self.port))
    }

    pub fn cut_streams(&self) {
        self.shared.cuts.send_replace(());
    }

    pub fn requests(&self, method: &str) -> Vec<String> {
        self.shared.log.borrow().iter().filter(|it| it.starts_with(method)).cloned().collect()
    }

    /// Waits until so many entries of the log contain the text.
    pub async fn has_seen(&self, count: usize, text: &str) {
        let is_seen = |log: &Vec<String>| log.iter().filter(|it| it.contains(text)).count() >= count;
        self.shared.log.subscribe().wait_for(is_seen).await.unwrap();
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

impl Shared {
    fn record(&self, entry: &str) {
        self.log.send_modify(|log| log.push(entry.into()));
    }

    async fn serve(self: Arc<Self>, mut app: BufReader<TcpStream>) -> io::Result<()> {
        loop {
            let mut request = read_message(&mut app).await?.replacen("\r\n", "\r\nVia: 1.1 relay\r\n", 1);
            let mut cuts = self.cuts.subscribe();
            let route = self.router.lock().unwrap()(&mut request);
            self.record(&request);
            let url = match &route {
                Route::To(url) | Route::Unanswered(url) => url,
                Route::Respond(status, body) => {
                    let response = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                    app.write_all(response.as_bytes()).await?;
                    continue;
                }
            };
            let mut sidecar = BufReader::new(TcpStream::connect(url.trim_start_matches("http://")).await?);
            sidecar.write_all(request.as_bytes()).await?;
            if request.contains("text/event-stream") {
                let (mut from_app, mut to_app) = app.get_mut().split();
                tokio::select! {
                    _ = from_app.read_u8() => self.record(&format!("closed {request}")),
                    _ = tokio::io::copy(&mut sidecar, &mut to_app) => {}
                    _ = cuts.changed() => {}
                }
                return Ok(());
            }
            let response = tokio::select! {
                _ = app.read_u8() => return Ok(()),
                response = read_message(&mut sidecar) => response?,
            };
            if let Route::To(_) = route {
                app.write_all(response.as_bytes()).await?;
            }
            self.record(&response);
        }
    }
}

async fn read_message(from: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut message = String::new();
    while !message.ends_with("\r\n\r\n") {
        if from.read_line(&mut message).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let length = message.to_lowercase().lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    from.take(length.unwrap_or(0)).read_to_string(&mut message).await?;
    Ok(message)
}
