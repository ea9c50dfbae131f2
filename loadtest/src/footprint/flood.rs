//! Sends one kind of traffic to a sidecar, and counts the answers.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::Context;
use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::connection::{Api, Connection, Reply};
use super::kinds::{Kind, Pattern, Size};
use crate::peers::sidelock::Pod;

/// A flood ends if nearly all units of this time were refused.
const REFUSED_FOR: Duration = Duration::from_secs(2);
/// Leaves room for one repeated SYN. After that, the sidecar's backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECTING_MAX: usize = 256;
/// File descriptors that a flood leaves to the rest of the generator.
const SPARE_FILES: u64 = 256;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The end of a flood, unless it is refused earlier.
#[derive(Debug, Clone, Copy)]
pub struct Extent {
    pub units: usize,
    pub time: Duration,
    /// How long kept connections stay open after the last one was opened.
    pub hold: Duration,
}

#[derive(Debug, Default, Clone)]
pub struct Tally {
    /// Units whose requests were sent.
    pub sent: usize,
    pub accepted: usize,
    /// Units with a refusal or a broken connection.
    pub refused: usize,
    pub failed_connects: usize,
    pub answers: BTreeMap<String, u64>,
}

impl Tally {
    fn count(&mut self, label: &str, times: u64) {
        *self.answers.entry(label.to_owned()).or_default() += times;
    }

    fn decide(&mut self, is_accepted: bool) {
        self.accepted += usize::from(is_accepted);
        self.refused += usize::from(!is_accepted);
    }

    pub fn add(&mut self, other: &Self) {
        self.sent += other.sent;
        self.accepted += other.accepted;
        self.refused += other.refused;
        self.failed_connects += other.failed_connects;
        for (label, times) in &other.answers {
            self.count(label, *times);
        }
    }

    fn is_refused_since(&self, earlier: &Self) -> bool {
        let failures = |tally: &Self| tally.refused + tally.failed_connects;
        failures(self) - failures(earlier) > 100 * (self.accepted - earlier.accepted)
    }
}

struct Flood {
    kind: &'static Kind,
    address: SocketAddr,
    extent: Extent,
    next_unit: AtomicUsize,
    tally: Mutex<Tally>,
}

/// Returns when the extent is reached, the sidecar refuses steadily, or `stop` completes. All connections are closed then.
pub async fn run(
    kind: &'static Kind,
    pod: &Pod,
    extent: Extent,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<Tally> {
    let url = match kind.api {
        Api::Http => &pod.url,
        Api::Redis => &pod.redis,
    };
    let flood = Arc::new(Flood {
        kind,
        address: url.split_once("://").context("no URL")?.1.parse()?,
        extent,
        next_unit: AtomicUsize::new(0),
        tally: Mutex::default(),
    });
    let mut tasks = JoinSet::new();
    let work = async {
        match kind.pattern {
            Pattern::Pipelined { connections, depth } => {
                flood.pipelined(&mut tasks, connections, depth).await;
            }
            Pattern::KeptConnections | Pattern::Burst => flood.concurrent(&mut tasks).await,
        }
    };
    tokio::select! {
        () = work => {}
        () = stop => {}
    }
    tasks.shutdown().await;
    let mut tally = flood.tally().clone();
    let pending = tally.sent.saturating_sub(tally.accepted + tally.refused);
    if pending > 0 {
        tally.count("no answer by the end", u64::try_from(pending)?);
    }
    Ok(tally)
}

/// Raises the soft limit of open files to the hard limit. Child processes inherit it.
pub fn raise_file_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let current = maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current, maximum })?)
}

fn connections_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let free = usize::try_from(files.saturating_sub(SPARE_FILES)).unwrap_or(usize::MAX);
    free.min(Semaphore::MAX_PERMITS)
}

impl Flood {
    fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock()
    }

    async fn connect(&self, number: usize) -> Option<Connection> {
        let opened = Connection::open(self.address, self.kind.api, number);
        let error = match timeout(CONNECT_TIMEOUT, opened).await {
            Ok(Ok(connection)) => return Some(connection),
            Ok(Err(error)) => error.kind(),
            Err(_) => io::ErrorKind::TimedOut,
        };
        let mut tally = self.tally();
        tally.failed_connects += 1;
        tally.count(&format!("connect: {error}"), 1);
        None
    }

    async fn pipelined(
        self: &Arc<Self>,
        tasks: &mut JoinSet<()>,
        connections: usize,
        depth: usize,
    ) {
        for number in 0..connections {
            tasks.spawn(Arc::clone(self).send_batches(number, depth));
        }
        let may_end_early = matches!(self.kind.size, Size::Units(..));
        tokio::select! {
            () = async { while tasks.join_next().await.is_some() {} } => {}
            () = sleep(self.extent.time) => {}
            () = self.steadily_refused(), if may_end_early => {}
        }
    }

    async fn steadily_refused(&self) {
        loop {
            let earlier = self.tally().clone();
            sleep(REFUSED_FOR).await;
            if self.tally().is_refused_since(&earlier) {
                return;
            }
        }
    }

    /// Opens a new connection whenever the sidecar has closed the previous one.
    async fn send_batches(self: Arc<Self>, number: usize, depth: usize) {
        while self.next_unit.load(Relaxed) < self.extent.units {
            if let Some(mut connection) = self.connect(number).await {
                while self.send_batch(&mut connection, number, depth).await {}
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether to send another batch on this connection.
    async fn send_batch(&self, connection: &mut Connection, number: usize, depth: usize) -> bool {
        let first = self.next_unit.fetch_add(depth, Relaxed);
        let units = first..(first + depth).min(self.extent.units);
        let count = units.len();
        if count == 0 {
            return false;
        }
        let requests = self.kind.batch(units, number);
        self.tally().sent += count;
        let mut replies: Vec<Reply> = Vec::new();
        let exchange = async {
            connection.send(&requests).await?;
            for _ in 0..requests.replies {
                replies.push(connection.reply().await?);
            }
            io::Result::Ok(())
        };
        let done = timeout(REPLY_TIMEOUT, exchange).await;
        let done = done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mut tally = self.tally();
        for reply in &replies {
            tally.count(&reply.label, 1);
        }
        for unit in 0..count {
            let first_reply = replies.get(unit * requests.replies / count);
            tally.decide(first_reply.is_some_and(|reply| reply.is_success));
        }
        if let Err(error) = &done {
            tally.count(&error.kind().to_string(), 1);
        }
        done.is_ok()
    }

    async fn concurrent(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        let is_burst = self.kind.pattern == Pattern::Burst;
        let work = async {
            tokio::select! {
                () = self.open_connections(tasks) => {}
                () = self.steadily_refused() => {}
            }
            while is_burst && tasks.join_next().await.is_some() {}
        };
        tokio::select! {
            () = work => {}
            () = sleep(self.extent.time) => {}
        }
        if !is_burst {
            sleep(self.extent.hold).await;
        }
    }

    /// Stops early if the generator has no file descriptor left, or the sidecar's backlog stays full.
    async fn open_connections(self: &Arc<Self>, tasks: &mut JoinSet<()>) {
        let files = Arc::new(Semaphore::new(connections_max()));
        let connecting = Arc::new(Semaphore::new(CONNECTING_MAX));
        for number in 0..self.extent.units {
            let file = timeout(REFUSED_FOR, Arc::clone(&files).acquire_owned()).await;
            let turn = Arc::clone(&connecting).acquire_owned().await;
            if file.is_err() || self.tally().failed_connects >= CONNECTING_MAX {
                return;
            }
            let flood = Arc::clone(self);
            tasks.spawn(async move {
                let connection = flood.connect(number).await;
                drop(turn);
                if let Some(connection) = connection {
                    flood.use_connection(connection, number).await;
                }
                drop(file);
            });
        }
    }

    async fn use_connection(&self, mut connection: Connection, number: usize) {
        let requests = (self.kind.unit)(number, number);
        self.tally().sent += 1;
        let exchange = async {
            connection.send(&requests).await?;
            let mut reply = connection.reply().await?;
            for _ in 1..requests.replies {
                if reply.is_success {
                    reply = connection.reply().await?;
                }
            }
            io::Result::Ok(reply)
        };
        let reply = exchange.await.unwrap_or_else(|error| Reply {
            label: error.kind().to_string(),
            is_success: false,
        });
        self.tally().count(&reply.label, 1);
        self.tally().decide(reply.is_success);
        if reply.is_success && self.kind.pattern == Pattern::KeptConnections {
            connection.closed().await;
            self.tally().count("closed later", 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_steadily_refused_only_if_almost_nothing_is_accepted() {
        let tally = |accepted, refused| Tally {
            accepted,
            refused,
            ..Tally::default()
        };
        let earlier = tally(5_000, 10);
        assert!(tally(5_002, 900).is_refused_since(&earlier));
        assert!(!tally(5_100, 900).is_refused_since(&earlier));
        assert!(
            !earlier.is_refused_since(&earlier),
            "a stall is not a refusal"
        );
    }
}
