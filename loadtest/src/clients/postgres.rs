//! Uses the advisory locks of a Postgres session. Each acquire and each release is one round trip.

use async_trait::async_trait;
use tokio_postgres::{NoTls, Statement};

use super::client::{AcquireRequest, Client, Failure, HeldLock};

const LOCK: &str = "select pg_advisory_lock(hashtextextended($1, 0))";
const UNLOCK: &str = "select pg_advisory_unlock(hashtextextended($1, 0))";

pub struct Postgres {
    session: tokio_postgres::Client,
    lock: Statement,
    unlock: Statement,
}

impl Postgres {
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        let (session, connection) = tokio_postgres::connect(url, NoTls).await?;
        tokio::spawn(connection);
        Ok(Self {
            lock: session.prepare(LOCK).await?,
            unlock: session.prepare(UNLOCK).await?,
            session,
        })
    }
}

#[async_trait]
impl Client for Postgres {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        self.session.execute(&self.lock, &[&request.lock]).await?;
        Ok(HeldLock(request.lock.to_owned()))
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        let row = self.session.query_one(&self.unlock, &[&held.0]).await?;
        match row.try_get(0)? {
            true => Ok(()),
            false => Err(Failure::Refused("lost".to_owned())),
        }
    }
}
