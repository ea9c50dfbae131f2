//! A simulated idle sidecar: a stream to every node, and renewals to the leader. It counts deadlines that passed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use rand::Rng;
use sidelock::platform::clock::{BootClock, Clock};
use sidelock::tls::connector::Connector;
use sidelock::wire::v1::cluster_client::ClusterClient;
use sidelock::wire::v1::{CoreFrame, OpenSession, Renewal, SidecarFrame, renewal_reply};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Endpoint;

/// The default of a sidecar.
pub const TTL: Duration = Duration::from_secs(10);
const LEASE_MS: u64 = 10_000;
const MARGIN_MS: u64 = 100;
const RECONNECT_AFTER: Duration = Duration::from_millis(250);
/// The default of a sidecar for the keep-alive interval.
pub const PING_EVERY: Duration = sidelock::sidecar::cluster_client::connection::PING_INTERVAL;

/// Counts of all sessions.
#[derive(Debug, Default)]
pub struct Counts {
    /// Sessions that were attached. Attaching again after an election does not count.
    pub attached: AtomicU64,
    pub acknowledged: AtomicU64,
    /// Attempts to connect that failed and were repeated.
    pub failed_connects: AtomicU64,
    /// Ended streams, and sessions that the cluster no longer knew.
    pub lost: AtomicU64,
    /// How often a safe deadline passed before the next acknowledgement.
    pub jeopardies: AtomicU64,
    sessions: Mutex<Vec<Arc<Safety>>>,
}

impl Counts {
    /// Counts the deadlines that have passed. Call this regularly.
    pub fn look(&self) {
        let now = now_ms();
        let sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let late = sessions
            .iter()
            .filter(|session| session.passed(now))
            .count();
        self.jeopardies.fetch_add(late as u64, Ordering::Relaxed);
    }
}

/// The safe deadline of a session.
#[derive(Debug, Default)]
struct Safety {
    /// In milliseconds since boot. 0 before the session is open and after a missed deadline.
    until_ms: AtomicU64,
    was_attached: AtomicBool,
}

impl Safety {
    /// Handles an acknowledgement. The deadline counts from when the renewal was sent. Returns true if it was
    /// already over.
    fn renewed(&self, sent_ms: u64) -> bool {
        let until = sent_ms + LEASE_MS - LEASE_MS / 100 - MARGIN_MS;
        let former = self.until_ms.fetch_max(until, Ordering::Relaxed);
        former != 0 && now_ms() > former
    }

    fn passed(&self, now_ms: u64) -> bool {
        let until = self.until_ms.load(Ordering::Relaxed);
        let passed = until != 0 && now_ms > until;
        if passed {
            self.until_ms.store(0, Ordering::Relaxed);
        }
        passed
    }
}

fn now_ms() -> u64 {
    u64::try_from(BootClock.now().since_boot().as_millis()).unwrap_or(u64::MAX)
}

#[derive(Debug, Clone)]
pub struct Way {
    /// The keep-alive interval.
    pub ping: Duration,
    pub connector: Connector,
}

/// The index of the node that leads now.
pub async fn serving(cores: &[String], way: &Way) -> Option<usize> {
    for (place, core) in cores.iter().enumerate() {
        let Ok(mut stream) = Stream::connect(core, 0, way, [0; 16], Arc::default()).await else {
            continue;
        };
        let first = stream.incoming.message().await.ok().flatten();
        if first
            .and_then(|frame| frame.leader)
            .is_some_and(|leader| leader.serving)
        {
            return Some(place);
        }
    }
    None
}

/// A session. Its streams end when it is dropped.
pub struct Session {
    _streams: JoinSet<()>,
}

impl Session {
    /// Connects to all nodes and opens the session at the leader. Like a sidecar, it tries until each node answers.
    pub async fn open(cores: &[String], number: usize, way: &Way, counts: Arc<Counts>) -> Self {
        let key: [u8; 16] = rand::rng().random();
        let safety = Arc::new(Safety::default());
        {
            let sessions = counts.sessions.lock();
            let mut sessions = sessions.unwrap_or_else(PoisonError::into_inner);
            sessions.push(Arc::clone(&safety));
        }
        let mut streams = JoinSet::new();
        for core in cores {
            let stream = loop {
                match Stream::connect(core, number, way, key, Arc::clone(&safety)).await {
                    Ok(stream) => break stream,
                    Err(_) => counts.failed_connects.fetch_add(1, Ordering::Relaxed),
                };
                tokio::time::sleep(RECONNECT_AFTER).await;
            };
            let counts = Arc::clone(&counts);
            streams.spawn(async move {
                if stream.live(&counts).await.is_err() {
                    counts.lost.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        Self { _streams: streams }
    }
}

struct Stream {
    frames: mpsc::Sender<SidecarFrame>,
    incoming: Streaming<CoreFrame>,
    number: usize,
    key: [u8; 16],
    /// The session after it was attached, and the number of the last renewal.
    session: Option<(u64, u32)>,
    last: u64,
    acked: u64,
    safety: Arc<Safety>,
    /// When each unanswered renewal was sent, by its number. Number 0 is the opening.
    sent: BTreeMap<u64, u64>,
}

impl Stream {
    async fn connect(
        core: &str,
        number: usize,
        way: &Way,
        key: [u8; 16],
        safety: Arc<Safety>,
    ) -> anyhow::Result<Self> {
        let channel = Endpoint::from_shared(format!("http://{core}"))?
            .http2_keep_alive_interval(way.ping)
            // With 10,000 sidecars on one machine, a response may be late.
            .keep_alive_timeout(Duration::from_secs(20))
            .keep_alive_while_idle(true)
            .connect_with_connector(way.connector.clone())
            .await?;
        let (frames, outgoing) = mpsc::channel(4);
        let mut client = ClusterClient::new(channel);
        let session = client.session(ReceiverStream::new(outgoing));
        Ok(Self {
            frames,
            incoming: session.await?.into_inner(),
            number,
            key,
            session: None,
            last: 0,
            acked: 0,
            safety,
            sent: BTreeMap::new(),
        })
    }

    /// Handles messages until the stream ends.
    async fn live(mut self, counts: &Counts) -> anyhow::Result<()> {
        let mut renew = tokio::time::interval(TTL / 3);
        renew.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                frame = self.incoming.message() => {
                    let frame = frame?.context("the node ended the stream")?;
                    self.hear(frame, counts).await?;
                }
                _ = renew.tick(), if self.session.is_some() => self.renew().await?,
            }
        }
    }

    async fn hear(&mut self, frame: CoreFrame, counts: &Counts) -> anyhow::Result<()> {
        if let Some(attached) = frame.attached {
            self.session = Some((attached.session, attached.generation));
            self.last = attached.last_renewal;
            self.acked = attached.last_renewal;
            if !self.safety.was_attached.swap(true, Ordering::Relaxed) {
                counts.attached.fetch_add(1, Ordering::Relaxed);
            }
            // The lease counts from the first opening. Attaching again after an election does not renew it.
            let opened = self.sent.remove(&0);
            if let Some(sent) = opened.filter(|_| attached.last_renewal == 0) {
                self.renewed(sent, counts);
            }
        }
        let serves = frame.leader.is_some_and(|leader| leader.serving);
        if serves && self.session.is_none() {
            self.sent = BTreeMap::from([(0, now_ms())]);
            self.send(SidecarFrame {
                open: Some(self.opening()?),
                ..SidecarFrame::default()
            })
            .await?;
        }
        for reply in frame.renewals {
            match reply.outcome {
                Some(renewal_reply::Outcome::RenewedTtlMs(_)) => {
                    self.acked = self.acked.max(reply.number);
                    if let Some(sent) = self.sent.remove(&reply.number) {
                        self.renewed(sent, counts);
                    }
                    counts.acknowledged.fetch_add(1, Ordering::Relaxed);
                }
                // After an election, the next leader gets the renewals.
                Some(renewal_reply::Outcome::NotLeader(_)) => self.session = None,
                _ => anyhow::bail!("the session is gone"),
            }
        }
        Ok(())
    }

    fn renewed(&self, sent_ms: u64, counts: &Counts) {
        if self.safety.renewed(sent_ms) {
            counts.jeopardies.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn opening(&self) -> anyhow::Result<OpenSession> {
        Ok(OpenSession {
            key: self.key.to_vec(),
            ttl_ms: u32::try_from(TTL.as_millis())?,
            identity: format!("idle-{}", self.number),
            generation: 1,
            principal: String::new(),
            name_prefix: "".into(),
        })
    }

    async fn renew(&mut self) -> anyhow::Result<()> {
        let Some((session, generation)) = self.session else {
            return Ok(());
        };
        self.last += 1;
        self.sent.insert(self.last, now_ms());
        let renewal = Renewal {
            session,
            generation,
            number: self.last,
            acked: self.acked,
        };
        self.send(SidecarFrame {
            renewals: vec![renewal],
            ..SidecarFrame::default()
        })
        .await
    }

    async fn send(&self, frame: SidecarFrame) -> anyhow::Result<()> {
        self.frames
            .send(frame)
            .await
            .context("the stream has ended")
    }
}
