//! Follows ZooKeeper's lock recipe as Curator does: an ephemeral sequential node, and a watch on the previous one. Each
//! worker has its own session.
//!
//! The `lock` of the client library has no time limit. If its future is dropped while it creates the node, the node stays
//! and blocks the lock.

use std::time::Duration;

use async_trait::async_trait;
use sidelock::platform::clock::{BootClock, Clock, Instant};
use zookeeper_client::{Acls, Client as Session, CreateMode, Error};

use super::client::{AcquireRequest, Client, Failure, HeldLock};

pub struct Zookeeper {
    session: Session,
}

impl Zookeeper {
    pub async fn connect(cluster: &str) -> anyhow::Result<Self> {
        // Curator's default. With the library's, sessions expire during an overload.
        let connector = Session::connector().with_session_timeout(Duration::from_secs(60));
        Ok(Self {
            session: connector.connect(cluster).await?,
        })
    }

    /// Returns the name of the new node. Names sort by their sequence numbers.
    async fn enqueue(&self, folder: &str) -> Result<String, Error> {
        let node = CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());
        let parents = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let prefix = format!("{folder}/lock-");
        loop {
            match self.session.create(&prefix, b"", &node).await {
                Err(Error::NoNode) => self.session.mkdir(folder, &parents).await?,
                created => return Ok(format!("lock-{}", created?.1)),
            }
        }
    }

    async fn wait_until_first(
        &self,
        folder: &str,
        own: &str,
        deadline: Option<Instant>,
    ) -> Result<(), Failure> {
        loop {
            let nodes = self.session.list_children(folder).await?;
            let Some(previous) = nodes.into_iter().filter(|node| node.as_str() < own).max() else {
                return Ok(());
            };
            let watcher = match self
                .session
                .get_and_watch_data(&format!("{folder}/{previous}"))
                .await
            {
                Err(Error::NoNode) => continue,
                found => found?.2,
            };
            let left = deadline.map_or(Duration::MAX, |at| at.since(BootClock.now()));
            if left.is_zero() {
                return Err(Failure::timeout());
            }
            // Curator also reads the queue once more when the time is over.
            tokio::time::timeout(left, watcher.changed()).await.ok();
        }
    }
}

#[async_trait]
impl Client for Zookeeper {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let deadline = request.limit.map(|limit| BootClock.now() + limit.after);
        let folder = format!("/{}", request.lock);
        let own = self.enqueue(&folder).await?;
        let node = HeldLock(format!("{folder}/{own}"));
        if let Err(failure) = self.wait_until_first(&folder, &own, deadline).await {
            self.release(&node).await?;
            return Err(failure);
        }
        Ok(node)
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        self.session.delete(&held.0, None).await?;
        Ok(())
    }
}
