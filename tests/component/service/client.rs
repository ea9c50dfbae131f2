//! A sidecar without any logic: the test decides what it sends and what it waits for.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use sidelock::core::timings::RaftTimings;
use sidelock::wire::v1;
use sidelock::wire::v1::cluster_client::ClusterClient;
use sidelock_testkit::cluster::test_cluster::TestCluster;
use sidelock_testkit::cluster::wait::in_time;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// Far longer than any message takes, so that only a missing one exceeds it.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(20);

pub async fn cluster() -> TestCluster {
    cluster_with(false).await
}

pub async fn cluster_with(breaks_allowed: bool) -> TestCluster {
    let builder = TestCluster::of(1).configure(move |config| {
        config.breaks_allowed = breaks_allowed;
        config.timings = RaftTimings {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(300),
        };
    });
    builder.start_in_process().await
}

pub struct Client {
    sender: mpsc::Sender<v1::SidecarFrame>,
    frames: Streaming<v1::CoreFrame>,
    /// Parts of received frames that the test has not read yet, in order.
    leaders: Vec<v1::Leader>,
    pub cluster_id: String,
    pub node: u64,
    pub attached: Vec<v1::Attached>,
    pub policies: Vec<v1::Policies>,
    pub renewals: Vec<v1::RenewalReply>,
    pub replies: Vec<v1::OperationReply>,
    pub events: Vec<v1::event::Event>,
    queries: Vec<v1::QueryReply>,
    pub session: u64,
    pub generation: u32,
}

impl Client {
    /// Connects, and waits until the node serves.
    pub async fn connect(cluster: &TestCluster) -> Self {
        let mut client = in_time(async {
            loop {
                match Self::dial(cluster).await {
                    Ok(client) => break client,
                    // The cluster is not formed yet.
                    Err(status) => {
                        assert_eq!(status.code(), tonic::Code::Unavailable, "{status}");
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                }
            }
        })
        .await;
        while !client.leaders.last().is_some_and(|leader| leader.serving) {
            client.read().await.expect("a leader frame");
        }
        client
    }

    async fn dial(cluster: &TestCluster) -> Result<Self, Status> {
        let address = format!("http://{}", cluster.place(1).grpc);
        let mut client = ClusterClient::connect(address).await.expect("a connection");
        let (sender, receiver) = mpsc::channel(1024);
        let response = client.session(ReceiverStream::new(receiver)).await?;
        let mut client = Self {
            sender,
            frames: response.into_inner(),
            leaders: Vec::new(),
            cluster_id: String::new(),
            node: 0,
            attached: Vec::new(),
            policies: Vec::new(),
            renewals: Vec::new(),
            replies: Vec::new(),
            events: Vec::new(),
            queries: Vec::new(),
            session: 0,
            generation: 0,
        };
        client.read().await?;
        assert_eq!(client.leaders.len(), 1, "the first frame names the leader");
        Ok(client)
    }

    /// Connects, and opens the session with this key.
    pub async fn open(cluster: &TestCluster, key: u8, ttl_ms: u32) -> (Self, v1::Attached) {
        let mut client = Self::connect(cluster).await;
        let attached = client.attach(key, ttl_ms).await;
        (client, attached)
    }

    pub async fn attach(&mut self, key: u8, ttl_ms: u32) -> v1::Attached {
        self.attach_with(key, ttl_ms, Vec::new()).await
    }

    /// Sends the operations in the frame that opens the session.
    pub async fn attach_with(
        &mut self,
        key: u8,
        ttl_ms: u32,
        operations: Vec<v1::Operation>,
    ) -> v1::Attached {
        self.send(v1::SidecarFrame {
            operations,
            open: Some(v1::OpenSession {
                key: vec![key; 16],
                ttl_ms,
                identity: format!("test-{key}"),
                generation: 1,
                principal: String::new(),
                name_prefix: "".into(),
            }),
            ..v1::SidecarFrame::default()
        })
        .await;
        while self.attached.is_empty() {
            self.read().await.expect("the answer to an open");
        }
        let attached = self.attached.remove(0);
        self.session = attached.session;
        self.generation = attached.generation;
        attached
    }

    /// Sends a frame. Sets the receiver unless the frame has one.
    pub async fn send(&self, mut frame: v1::SidecarFrame) {
        if frame.cluster_id.is_empty() {
            frame.cluster_id = self.cluster_id.clone();
        }
        if frame.to == 0 {
            frame.to = self.node;
        }
        in_time(self.sender.send(frame))
            .await
            .expect("the stream takes frames");
    }

    /// Reads one frame.
    pub async fn read(&mut self) -> Result<(), Status> {
        let frame = tokio::time::timeout(MESSAGE_TIMEOUT, self.frames.message())
            .await
            .expect("a frame in time")?;
        let frame = frame.ok_or_else(|| Status::ok("the core closed the stream"))?;
        assert!(!frame.cluster_id.is_empty());
        self.cluster_id = frame.cluster_id;
        self.node = frame.from;
        self.leaders.extend(frame.leader);
        self.attached.extend(frame.attached);
        self.policies.extend(frame.policies);
        self.renewals.extend(frame.renewals);
        self.replies.extend(frame.replies);
        let events = frame.events.into_iter();
        self.events
            .extend(events.map(|event| event.event.expect("set")));
        self.queries.extend(frame.queries);
        Ok(())
    }

    /// Reads until the stream ends, and returns its status.
    pub async fn read_to_end(&mut self) -> Status {
        loop {
            if let Err(status) = self.read().await {
                return status;
            }
        }
    }

    /// Closes the stream, and waits until the core has closed it too.
    pub async fn close(mut self) {
        let (unused, _) = mpsc::channel(1);
        self.sender = unused;
        assert_eq!(self.read_to_end().await.code(), tonic::Code::Ok);
    }

    pub fn operation(&self, seq: u64, operation: v1::operation::Operation) -> v1::Operation {
        v1::Operation {
            reserved_by: 0,
            waited_ms: 0,
            session: self.session,
            generation: self.generation,
            seq,
            acked: 0,
            traceparent: String::new(),
            tracestate: String::new(),
            operation: Some(operation),
        }
    }

    pub async fn operate(&self, operations: Vec<v1::Operation>) {
        self.send(v1::SidecarFrame {
            operations,
            ..v1::SidecarFrame::default()
        })
        .await;
    }

    pub async fn reply(&mut self, seq: u64) -> v1::operation_reply::Outcome {
        loop {
            if let Some(at) = self.replies.iter().position(|reply| reply.seq == seq) {
                return self.replies.remove(at).outcome.expect("set");
            }
            self.read().await.expect("a reply");
        }
    }

    /// Claims an exclusive lock and returns the reply.
    pub async fn acquire(
        &mut self,
        seq: u64,
        lock: &str,
        wait: bool,
    ) -> v1::operation_reply::Outcome {
        self.operate(vec![
            self.operation(seq, acquire_operation(seq, lock, wait)),
        ])
        .await;
        self.reply(seq).await
    }

    pub async fn release(&mut self, seq: u64, claim: u64) -> v1::operation_reply::Outcome {
        self.operate(vec![self.operation(seq, release_operation(claim))])
            .await;
        self.reply(seq).await
    }

    /// Waits for the node's next status. Ignores those that were read before.
    pub async fn next_status(&mut self) -> v1::Leader {
        self.leaders.clear();
        while self.leaders.is_empty() {
            self.read().await.expect("a leader frame");
        }
        self.leaders.remove(0)
    }

    pub async fn event(&mut self) -> v1::event::Event {
        while self.events.is_empty() {
            self.read().await.expect("an event");
        }
        self.events.remove(0)
    }

    pub async fn renew(&mut self, number: u64) -> v1::renewal_reply::Outcome {
        let renewal = v1::Renewal {
            session: self.session,
            generation: self.generation,
            number,
            acked: 0,
            requests_rest: false,
        };
        self.send(v1::SidecarFrame {
            renewals: vec![renewal],
            ..v1::SidecarFrame::default()
        })
        .await;
        while self.renewals.is_empty() {
            self.read().await.expect("the answer to a renewal");
        }
        let reply = self.renewals.remove(0);
        assert_eq!((reply.session, reply.number), (self.session, number));
        reply.outcome.expect("set")
    }

    /// Sends a query. [`Client::answer`] returns its reply.
    pub async fn query(&mut self, linearizable: bool, query: v1::query::Query) -> u64 {
        static IDS: AtomicU64 = AtomicU64::new(1);
        let id = IDS.fetch_add(1, Ordering::Relaxed);
        self.send(v1::SidecarFrame {
            queries: vec![v1::Query {
                id,
                linearizable,
                query: Some(query),
            }],
            ..v1::SidecarFrame::default()
        })
        .await;
        id
    }

    pub async fn answer(&mut self, id: u64) -> v1::QueryReply {
        loop {
            if let Some(at) = self.queries.iter().position(|reply| reply.id == id) {
                return self.queries.remove(at);
            }
            self.read().await.expect("an answer");
        }
    }
}

/// An exclusive claim on one lock, with its own owner.
pub fn acquire_operation(seq: u64, lock: &str, wait: bool) -> v1::operation::Operation {
    v1::operation::Operation::Acquire(v1::Acquire {
        info: Some(v1::ClaimInfo {
            claim_id: format!("claim-{seq}"),
            owner: format!("owner-{seq}"),
            ..v1::ClaimInfo::default()
        }),
        locks: vec![v1::LockRequest {
            name: lock.into(),
            mode: v1::Mode::Exclusive.into(),
            permits: 0,
            limit: 0,
        }],
        wait,
        ..v1::Acquire::default()
    })
}

pub fn release_operation(claim: u64) -> v1::operation::Operation {
    v1::operation::Operation::Release(v1::Release {
        claim,
        cause: v1::EndCause::Released.into(),
        waited_ms: 0,
        held_ms: 1,
        ..v1::Release::default()
    })
}
