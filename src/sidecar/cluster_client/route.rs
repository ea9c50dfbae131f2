//! Finds a way to the leader through other nodes.
//!
//! One carrier is usually enough. If the carrier is cut off from the leader too, the way continues through a second node. More
//! are never needed: a majority that is connected to the carrier has a node in common with the leader's majority.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered, StreamExt};
use rand::seq::SliceRandom;
use tokio::time::{sleep, timeout};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::transport::Channel;

use super::connection::{StreamHost, authorized_request, endpoint};
use super::links::Link;
use super::stream_error::StreamError;
use sidelock_config::limits::TUNNEL_CHUNK_BYTES;
use sidelock_wire::v1::cluster_client::ClusterClient;
use sidelock_wire::v1::tunnel_client::TunnelClient;
use sidelock_wire::{FRAME_BYTES_MAX, v1};

const CARRIERS_MAX: usize = 2;
/// The next way is tried beside the earlier ones after this time, as in RFC 8305.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// A member's Raft id and HOST:PORT.
pub type Target = (u64, Arc<str>);

/// A connection to the leader, which has accepted the sidecar's credentials.
#[derive(Debug)]
pub struct Route {
    pub channel: Channel,
    pub leader: Target,
    /// HOST:PORT of the node to which the sidecar is connected itself.
    pub carrier: Arc<str>,
}

/// Tries each way once. Without a `leader`, asks the members that the sidecar does not reach whether they know one.
///
/// # Errors
/// Why the best way has failed; `None` if there is no way to try.
pub async fn find_route<H: StreamHost>(
    host: &H,
    leader: Option<&Target>,
) -> Result<Route, Option<StreamError>> {
    let ways = list_ways(host, leader).into_iter().zip(0..);
    let attempts = ways.map(|((carrier, target), rank)| async move {
        sleep(ATTEMPT_DELAY * rank).await;
        let route = timeout(ATTEMPT_TIMEOUT, follow_way(host, &carrier, target)).await;
        (rank, route.unwrap_or(Err(StreamError::AcceptTimeout)))
    });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut first_error = None;
    while let Some((rank, result)) = attempts.next().await {
        match result {
            Ok(route) => return Ok(route),
            Err(error) if rank == 0 => first_error = Some(error),
            Err(_) => {}
        }
    }
    Err(first_error)
}

/// The members to which the sidecar has no working link.
pub fn unreached_members<H: StreamHost>(host: &H) -> Vec<Target> {
    let links = host.links().direct();
    let mut members = host.node_directory().members();
    members.retain(|(id, _)| !links.iter().any(|it| it.raft_id == *id && !it.is_stalled()));
    members
}

/// Pairs of a carrier and the member to ask it for, the shortest ways first. Carriers come in random order, which spreads the
/// sidecars over them.
fn list_ways<H: StreamHost>(host: &H, leader: Option<&Target>) -> Vec<(Arc<Link>, Target)> {
    let is_leader = |raft_id: u64| leader.is_some_and(|(id, _)| *id == raft_id);
    let mut carriers = host.links().direct();
    carriers.retain(|link| !is_leader(link.raft_id) && !link.is_stalled());
    carriers.shuffle(&mut rand::rng());
    // A tunnel that is still open has stalled.
    let failing = host.links().tunnel().and_then(|it| it.carrier.clone());
    carriers.sort_by_key(|link| Some(&link.address) == failing.as_ref());
    let others = unreached_members(host).into_iter();
    let others = others.filter(|(id, _)| !is_leader(*id));
    let targets = leader.cloned().into_iter().chain(others);
    targets
        .flat_map(|target| carriers.iter().map(move |it| (it.clone(), target.clone())))
        .collect()
}

async fn follow_way<H: StreamHost>(
    host: &H,
    carrier: &Link,
    mut target: Target,
) -> Result<Route, StreamError> {
    let mut channel = carrier.channel.clone();
    for _ in 0..CARRIERS_MAX {
        channel = open_tunnel(host, channel, &target).await?;
        let leader = ask_for_leader(host, channel.clone(), &target).await?;
        if leader.0 == target.0 {
            let carrier = carrier.address.clone();
            return Ok(Route {
                channel,
                leader,
                carrier,
            });
        }
        target = leader;
    }
    Err(StreamError::NoLeader)
}

/// A connection to `target` inside a call on `carrier`. With TLS, it verifies the target's name.
async fn open_tunnel<H: StreamHost>(
    host: &H,
    carrier: Channel,
    (raft_id, address): &Target,
) -> Result<Channel, StreamError> {
    let options = host.connect_options();
    let first = v1::TunnelRequest {
        cluster_id: host.cluster_identity().id().to_string(),
        to: *raft_id,
        sidecar: options.sidecar_name.to_string(),
        ..v1::TunnelRequest::default()
    };
    let (writer, written) = tokio::io::duplex(TUNNEL_CHUNK_BYTES);
    let chunks = ReaderStream::with_capacity(written, TUNNEL_CHUNK_BYTES);
    let chunks = chunks.map(|data| v1::TunnelRequest {
        data: data.unwrap_or_default(), // reading from memory does not fail
        ..v1::TunnelRequest::default()
    });
    let request = authorized_request(host, stream::iter([first]).chain(chunks)).await?;
    let replies = TunnelClient::new(carrier).open(request).await;
    let replies = replies.map_err(StreamError::Tunnel)?.into_inner();
    let chunks = replies.map(|reply| reply.map(|it| it.data).map_err(io::Error::other));
    let tunnel = tokio::io::join(StreamReader::new(chunks), writer);
    let connector = &options.connector;
    Ok(connector.connect_over(endpoint(address)?, tunnel).await?)
}

/// A node names the leader in the first frame of each stream.
async fn ask_for_leader<H: StreamHost>(
    host: &H,
    channel: Channel,
    (raft_id, _): &Target,
) -> Result<Target, StreamError> {
    let mut client = ClusterClient::new(channel).max_decoding_message_size(FRAME_BYTES_MAX);
    let request = authorized_request(host, stream::empty()).await?;
    let frame = client
        .session(request)
        .await?
        .into_inner()
        .message()
        .await?;
    let frame = frame.ok_or(StreamError::AcceptTimeout)?;
    if frame.from != *raft_id || *frame.cluster_id != *host.cluster_identity().id() {
        return Err(StreamError::OtherNode);
    }
    let leader = frame.leader.filter(|leader| leader.id != 0);
    let leader = leader.ok_or(StreamError::NoLeader)?;
    Ok((leader.id, leader.address.into()))
}
