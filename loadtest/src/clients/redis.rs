//! Uses Redis as a lock: `SET NX PX`, and a script that deletes only the holder's own key.

use std::time::Duration;

use async_trait::async_trait;
use redis::IntoConnectionInfo;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;

use super::client::{AcquireRequest, Client, Failure, HeldLock, LEASE, unique};
use super::retry_delay::{PAUSE_MAX, RetryDelay};

const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";

/// Clones share the connection, and do not wait for each other's replies.
#[derive(Clone)]
pub struct Redis {
    connection: MultiplexedConnection,
    release: redis::Script,
    pause_max: Duration,
}

impl Redis {
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        // As in ioredis and Lettuce. Nagle's algorithm would hold a command back while an earlier one is not acknowledged.
        let tcp = TcpSettings::default().set_nodelay(true);
        let client = redis::Client::open(url.into_connection_info()?.set_tcp_settings(tcp))?;
        // A `SET` whose response comes too late would block the lock for its whole lease.
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        Ok(Self {
            connection: client
                .get_multiplexed_async_connection_with_config(&config)
                .await?,
            release: redis::Script::new(RELEASE),
            pause_max: PAUSE_MAX,
        })
    }

    pub fn with_slow_retry(self) -> Self {
        Self {
            pause_max: 2 * PAUSE_MAX,
            ..self
        }
    }
}

#[async_trait]
impl Client for Redis {
    async fn acquire(&mut self, request: AcquireRequest<'_>) -> Result<HeldLock, Failure> {
        let value = unique();
        let lease = u64::try_from(LEASE.as_millis())?;
        let mut patience = RetryDelay::new(request.limit).with_pause_max(self.pause_max);
        loop {
            let set: Option<String> = redis::cmd("SET")
                .arg(request.lock)
                .arg(&value)
                .arg("NX")
                .arg("PX")
                .arg(lease)
                .query_async(&mut self.connection)
                .await?;
            if set.is_some() {
                return Ok(HeldLock(format!("{}\n{value}", request.lock)));
            }
            patience.pause().await?;
        }
    }

    async fn release(&mut self, held: &HeldLock) -> Result<(), Failure> {
        let (lock, value) = held
            .0
            .split_once('\n')
            .ok_or_else(|| anyhow::anyhow!("a key that no acquire gave"))?;
        let deleted: u64 = self
            .release
            .key(lock)
            .arg(value)
            .invoke_async(&mut self.connection)
            .await?;
        match deleted {
            1 => Ok(()),
            _ => Err(Failure::Refused("lost".to_owned())),
        }
    }
}
