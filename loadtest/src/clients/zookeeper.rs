//! Follows ZooKeeper's lock recipe: an ephemeral sequential node, and a watch on the previous one. Each worker
//! has its own session.

use async_trait::async_trait;
use zookeeper_client::{Acls, Client as Session, CreateMode, LockOptions, LockPrefix};

use super::client::{AcquireRequest, Client, Failure, HeldLock};

pub struct Zookeeper {
    session: Session,
}

impl Zookeeper {
    pub async fn connect(cluster: &str) -> anyhow::Result<Self> {
        Ok(Self {
            session: Session::connect(cluster).await?,
        })
    }
}

#[async_trait]
impl Client for Zookeeper {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let folder = format!("/{}", request.lock);
        let prefix = LockPrefix::new_curator(&folder, "lock-")?;
        let parents = CreateMode::Persistent.with_acls(Acls::anyone_all());
        let options = LockOptions::new(Acls::anyone_all()).with_ancestor_options(parents)?;
        let lock = self.session.lock(prefix, b"", options).await?;
        let key = lock.lock_path().to_owned();
        // The destructor would delete the node in the background. `release` deletes it and waits for the response.
        std::mem::forget(lock);
        Ok(HeldLock(key))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        self.session.delete(&held.0, None).await?;
        Ok(())
    }
}
