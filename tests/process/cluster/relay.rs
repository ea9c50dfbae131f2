//! A TCP relay in front of a node. It changes no byte, but can delay the replies to node 1 and to sidecars.

use std::net::SocketAddr;

use prost::Message;
use sidelock::core::raft_types::raft_id;
use sidelock::wire::v1;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Nodes 2 and 3 are served as usual in all phases.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    Forwarding,
    /// Replies are held back.
    Delaying,
    /// The node also sees the connections of node 1 end. Node 1 notices nothing.
    CutOff,
    /// Node 1 gets the replies that were written before it was cut off.
    Delivering,
}

pub struct Relay {
    pub address: SocketAddr,
    phase: watch::Sender<Phase>,
    task: JoinSet<()>,
}

impl Relay {
    pub async fn to(node_id: u16, target: SocketAddr) -> Self {
        let port = sidelock_testkit::cluster::ports::free_port();
        let listener = TcpListener::bind(("127.0.0.1", port)).await.expect("binds");
        let address = listener.local_addr().expect("is bound");
        let (phase, phases) = watch::channel(Phase::Forwarding);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, _)) = listener.accept().await {
                connections.spawn(relay(caller, (node_id, target), phases.clone()));
            }
        });
        Self {
            address,
            phase,
            task,
        }
    }

    pub fn enter(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    /// Closes all connections and the port.
    pub async fn close(&mut self) {
        self.task.shutdown().await;
    }
}

/// The node id of the sender, if the bytes contain the route of a Raft message.
fn sender_in(bytes: &[u8], receiver: u16) -> Option<u16> {
    (1..=3).find(|sender| {
        let route = v1::Route {
            from: raft_id(*sender, 1),
            to: raft_id(receiver, 1),
            ..v1::Route::default()
        };
        let route = route.encode_to_vec();
        bytes.windows(route.len()).any(|window| window == route)
    })
}

async fn relay(
    mut caller: TcpStream,
    (node_id, target): (u16, SocketAddr),
    mut phases: watch::Receiver<Phase>,
) -> Option<()> {
    let mut node = TcpStream::connect(target).await.ok()?;
    caller.set_nodelay(true).and(node.set_nodelay(true)).ok()?;
    let (mut request, mut reply) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    let (mut sender, mut held) = (None, Vec::new());
    while sender != Some(1) || *phases.borrow() < Phase::CutOff {
        tokio::select! {
            read = caller.read(&mut request) => {
                let bytes = &request[..read.ok().filter(|length| *length > 0)?];
                sender = sender.or_else(|| sender_in(bytes, node_id));
                if sender != Some(1) || *phases.borrow() < Phase::CutOff {
                    node.write_all(bytes).await.ok()?;
                }
            }
            read = node.read(&mut reply) => {
                held.extend(&reply[..read.ok().filter(|length| *length > 0)?]);
            }
            changed = phases.changed() => changed.ok()?,
        }
        if *phases.borrow() == Phase::Forwarding || sender > Some(1) {
            caller.write_all(&std::mem::take(&mut held)).await.ok()?;
        }
    }
    drop(node);
    phases.wait_for(|it| *it == Phase::Delivering).await.ok()?;
    caller.write_all(&held).await.ok()?;
    let ignored = tokio::io::copy(&mut caller, &mut tokio::io::sink()).await;
    ignored.map(drop).ok()
}
