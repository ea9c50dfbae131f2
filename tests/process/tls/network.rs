//! Faults between a sidecar and single nodes, and name servers with old addresses, without root.

use std::process::Command;

use sidelock_testkit::cluster::certificates::replace;
use sidelock_testkit::cluster::child::TimedCommand;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Gives processes such as `node-1` or `sidecar-0` their own views of the network, with the library `network.c`.
pub struct Networks(tempfile::TempDir);

impl Networks {
    pub fn compile() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let [source, library] = ["network.c", "network.so"].map(|name| dir.path().join(name));
        std::fs::write(&source, include_str!("network.c")).expect("written");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-o"]);
        compiler.args([&library, &source]).arg("-ldl");
        assert!(compiler.status_in_time().expect("cc runs").success());
        Self(dir)
    }

    /// The words to put before the command of a process.
    pub fn launcher(&self, process: &str) -> [String; 3] {
        let dir = self.0.path().display();
        [
            "env".to_owned(),
            format!("LD_PRELOAD={dir}/network.so"),
            format!("FAULT_CONTROL={dir}/{process}"),
        ]
    }

    /// Gives an order of `network.c` to a process.
    pub fn set(&self, process: &str, subject: &str, order: &str) {
        let dir = self.0.path().join(process);
        std::fs::create_dir_all(&dir).expect("a folder");
        replace(&dir.join(subject), order);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Connections end, and new ones at once.
    Reset,
    /// Connections are accepted, but nothing arrives.
    BlackHole,
    /// Requests arrive, but no replies.
    OneWay,
}

/// A relay in front of a node.
pub struct Way {
    pub port: u16,
    fault: watch::Sender<Option<Fault>>,
    _task: JoinSet<()>,
}

impl Way {
    pub async fn to(node: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let port = listener.local_addr().expect("is bound").port();
        let (fault, faults) = watch::channel(None);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((caller, _)) = listener.accept().await {
                connections.spawn(relay(caller, node.clone(), faults.clone()));
            }
        });
        Self {
            port,
            fault,
            _task: task,
        }
    }

    pub fn set(&self, fault: Option<Fault>) {
        self.fault.send_replace(fault);
    }
}

async fn relay(
    mut caller: TcpStream,
    node: String,
    mut faults: watch::Receiver<Option<Fault>>,
) -> Option<()> {
    let mut node = TcpStream::connect(node).await.ok()?;
    caller.set_nodelay(true).and(node.set_nodelay(true)).ok()?;
    let ((requests, to_caller), (replies, to_node)) = (caller.split(), node.split());
    let forward = copy(requests, to_node, faults.clone(), &[Fault::BlackHole]);
    let back = copy(
        replies,
        to_caller,
        faults.clone(),
        &[Fault::BlackHole, Fault::OneWay],
    );
    tokio::select! {
        biased;
        _ = faults.wait_for(|fault| *fault == Some(Fault::Reset)) => None,
        ended = forward => ended,
        ended = back => ended,
    }
}

/// Holds the bytes back during these faults, as TCP repeats lost ones afterwards.
async fn copy(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut faults: watch::Receiver<Option<Fault>>,
    blocking: &[Fault],
) -> Option<()> {
    let mut bytes = vec![0; 1 << 16];
    loop {
        let length = from.read(&mut bytes).await.unwrap_or(0);
        let is_open = |fault: &Option<Fault>| fault.is_none_or(|it| !blocking.contains(&it));
        faults.wait_for(is_open).await.ok()?;
        if length == 0 {
            return None;
        }
        to.write_all(&bytes[..length]).await.ok()?;
    }
}
