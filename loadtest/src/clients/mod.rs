//! The clients of the compared systems. Each of them retries and waits as the official client of its system does.

pub mod bulk_claims;
mod client;
mod consul;
mod dapr;
mod echo;
mod etcd_gateway;
mod etcd_grpc;
pub mod http;
mod postgres;
mod redis;
mod retry_delay;
pub mod session;
mod sidelock;
mod zookeeper;

use futures::StreamExt;
use futures::future::try_join_all;

pub(crate) use self::client::unique;
pub use self::client::{
    AcquireRequest, Client, Failure, GiveUp, LEASE, Protocol, Shape, WaitLimit,
};

/// The number of connections that are opened at the same time.
const CONNECTING_MAX: usize = 64;

pub async fn connect(protocol: Protocol, url: &str) -> anyhow::Result<Box<dyn Client>> {
    Ok(match protocol {
        Protocol::Sidelock | Protocol::SidelockAsync | Protocol::SidelockDurable => {
            Box::new(sidelock::Sidelock::connect(url, protocol).await?)
        }
        Protocol::EtcdGateway => Box::new(etcd_gateway::EtcdGateway::connect(url).await?),
        Protocol::EtcdGrpc => Box::new(etcd_grpc::EtcdGrpc::connect(url, true).await?),
        Protocol::EtcdGrpcLeaseless => Box::new(etcd_grpc::EtcdGrpc::connect(url, false).await?),
        Protocol::Redis | Protocol::RedisShared => Box::new(redis::Redis::connect(url).await?),
        Protocol::RedisSlowRetry => Box::new(redis::Redis::connect(url).await?.with_slow_retry()),
        Protocol::Postgres => Box::new(postgres::Postgres::connect(url).await?),
        Protocol::Zookeeper => Box::new(zookeeper::Zookeeper::connect(url).await?),
        Protocol::Consul => Box::new(consul::Consul::connect(url).await?),
        Protocol::Dapr => Box::new(dapr::Dapr::connect(url).await?),
        Protocol::Echo => Box::new(echo::Echo::connect(url).await?),
    })
}

/// The clients of several workers, spread over the URLs.
pub async fn connect_workers(
    protocol: Protocol,
    urls: &[String],
    workers: usize,
) -> anyhow::Result<Vec<Box<dyn Client>>> {
    if protocol == Protocol::RedisShared {
        let shared = try_join_all(urls.iter().map(|url| redis::Redis::connect(url))).await?;
        let clients = shared.into_iter().cycle().take(workers);
        return Ok(clients.map(|it| Box::new(it) as Box<dyn Client>).collect());
    }
    let dials = (0..workers).map(|number| connect(protocol, &urls[number % urls.len()]));
    let dialled: Vec<_> = futures::stream::iter(dials)
        .buffered(CONNECTING_MAX)
        .collect()
        .await;
    dialled.into_iter().collect()
}
