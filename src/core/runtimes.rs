//! The threads of a node. Raft has its own, so that saturated processors cause no election. See decision 17.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use sidelock_platform::delay_gauge::DelayGauge;
use sidelock_platform::runtime_thread::RuntimeThread;

/// The pause between two probes of the edge, and between two reports while one is unanswered.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// Dropping this ends the threads in the order of the fields, so that Raft never finds the apply thread gone.
pub(super) struct NodeThreads {
    accept: RuntimeThread,
    raft: RuntimeThread,
    apply: RuntimeThread,
}

/// Where the tasks of a node run.
#[derive(Clone)]
pub(super) struct Runtimes {
    /// Accepts on the gRPC port, and tells nodes from sidecars.
    pub(super) accept: Handle,
    /// openraft, the connections between nodes, failover, and short entries. Nothing here may block or wait for the table's lock.
    pub(super) raft: Handle,
    /// Applies all other entries to the table, and distributes their effects.
    pub(super) apply: Handle,
    /// Everything else: sidecars, proposals, reads, timers and HTTP. This is the runtime that has started the node.
    pub(super) edge: Handle,
}

impl NodeThreads {
    pub(super) fn start() -> io::Result<Self> {
        Ok(Self {
            accept: RuntimeThread::start("sidelock-accept")?,
            raft: RuntimeThread::start("sidelock-raft")?,
            apply: RuntimeThread::start("sidelock-apply")?,
        })
    }

    /// Call this on the edge.
    pub(super) fn runtimes(&self) -> Runtimes {
        Runtimes {
            accept: self.accept.handle().clone(),
            raft: self.raft.handle().clone(),
            apply: self.apply.handle().clone(),
            edge: Handle::current(),
        }
    }
}

/// Measures how long a message waits until the edge reads it. Run this on another runtime.
///
/// The probe uses a socket, as renewals do. A timer would not show this delay: tokio fires all timers in each turn, but
/// takes only 1,024 of the sockets that are ready.
pub(super) async fn probe_edge(edge: Handle, edge_delay: DelayGauge) {
    if let Err(error) = send_probes(&edge, &edge_delay).await {
        tracing::warn!(%error, "cannot measure the delay of sidecars' messages");
    }
}

async fn send_probes(edge: &Handle, edge_delay: &DelayGauge) -> io::Result<()> {
    let (mut near, far) = UnixStream::pair()?;
    let far = far.into_std()?;
    let _echo = AbortOnDropHandle::new(edge.spawn(async move {
        let (mut reader, mut writer) = UnixStream::from_std(far)?.into_split();
        tokio::io::copy(&mut reader, &mut writer).await
    }));
    loop {
        sleep(PROBE_INTERVAL).await;
        let sent = edge_delay.now();
        near.write_u8(0).await?;
        loop {
            let echo = timeout(PROBE_INTERVAL, near.read_u8()).await;
            edge_delay.record_since(sent);
            if let Ok(echo) = echo {
                echo?;
                break;
            }
        }
    }
}
