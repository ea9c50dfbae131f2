//! The gRPC service for tunnels. It copies bytes between a sidecar and a member's gRPC port. The sidecar speaks TLS with the
//! member inside, so this node can neither read nor change anything, and the member checks the sidecar's own credentials.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::stream::{self, BoxStream, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use super::reachability::Reachability;
use super::registry::TunnelRegistry;
use crate::auth::access::{AccessControl, Rights};
use crate::raft::group::CurrentGroup;
use crate::raft::peer_addresses::PeerAddresses;
use crate::streams::stream_permits::{StreamPermits, stated_team};
use crate::timings::RaftTimings;
use sidelock_config::limits::{SIDECAR_NAME_BYTES_MAX, TUNNEL_CHUNK_BYTES};
use sidelock_leader::requests::rights::sidecar_label;
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_tls::connection::ConnectionInfo;
use sidelock_tls::connector::Connector;
use sidelock_wire::v1;
use sidelock_wire::v1::tunnel_server::{Tunnel, TunnelServer};

/// How long the sidecar may take to name the member.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// What tunnels need of the node.
pub struct TunnelContext {
    pub group: CurrentGroup,
    pub peer_addresses: PeerAddresses,
    pub access_control: AccessControl,
    pub connector: Connector,
    pub registry: TunnelRegistry,
    /// A tunnel needs a file descriptor, as the stream of a sidecar does. So both take these permits.
    pub session_permits: Arc<StreamPermits>,
    pub shutdown: CancellationToken,
    pub timings: RaftTimings,
}

pub struct TunnelService {
    context: TunnelContext,
    reachability: Reachability,
    /// Half of the permits: each sidecar with a tunnel also has a stream.
    tunnels_max: usize,
}

/// The gRPC service for a tonic server.
pub fn tunnel_server(context: TunnelContext) -> TunnelServer<TunnelService> {
    let service = TunnelService {
        reachability: Reachability::new(context.connector.clone()),
        tunnels_max: context.session_permits.capacity() / 2,
        context,
    };
    TunnelServer::new(service).max_decoding_message_size(TUNNEL_CHUNK_BYTES + 64)
}

#[tonic::async_trait]
impl Tunnel for TunnelService {
    type OpenStream = BoxStream<'static, Result<v1::TunnelReply, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<v1::TunnelRequest>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let context = &self.context;
        let caller = request.extensions().get::<ConnectionInfo>();
        let connection = caller.map(|caller| caller.address);
        let access = &context.access_control;
        let has_session = |key, identity: &str| {
            let group = context.group.borrow().clone();
            group.is_some_and(|it| {
                it.applied_table()
                    .read(|table, _| table.has_session(key, identity))
            })
        };
        let admission = access
            .authenticate(caller, request.metadata(), has_session)
            .await?;
        let rights = admission.rights;
        // A holder needs its tunnel also after it has lost its rule.
        if !admission.is_returning {
            check_rights(&rights)?;
        }
        let is_full = || Status::resource_exhausted("this node carries no further tunnels");
        let registration = context.registry.reserve(connection, self.tunnels_max);
        let registration = registration.ok_or_else(is_full)?;
        let team = stated_team(request.metadata());
        let mut incoming = request.into_inner();
        let first = timeout(FIRST_MESSAGE_TIMEOUT, incoming.message()).await;
        let first = first.unwrap_or(Ok(None))?;
        let first = first.ok_or_else(|| Status::invalid_argument("the tunnel names no member"))?;
        let address = self.member_address(&first)?;
        let permit = context
            .session_permits
            .try_acquire(team.unwrap_or_default());
        let permit = permit.ok_or_else(is_full)?;
        let socket = self.connect(&address).await?;
        let sidecar = sidecar_name(&first.sidecar, &rights);
        tracing::info!(sidecar, to = address, "tunnel opened for a sidecar");
        registration.set_open(v1::CarriedTunnel {
            sidecar,
            to: first.to,
        });
        let (reader, writer) = socket.into_split();
        let shutdown = context.shutdown.clone();
        let ended = async move {
            let _held = (registration, permit);
            let copy = copy_to_member(incoming, writer);
            shutdown.run_until_cancelled(copy).await;
        };
        // A task of its own, because nobody polls the replies while the sidecar does not read them.
        let ended = tokio_util::task::AbortOnDropHandle::new(tokio::spawn(ended));
        let replies = stream::try_unfold(reader, read_from_member);
        Ok(Response::new(replies.take_until(ended).boxed()))
    }

    async fn ping(&self, _: Request<v1::PingRequest>) -> Result<Response<v1::PingReply>, Status> {
        Ok(Response::new(v1::PingReply {}))
    }
}

impl TunnelService {
    /// The caller chooses only among the other members, never an address.
    fn member_address(&self, request: &v1::TunnelRequest) -> Result<String, Status> {
        let group = self.context.group.borrow().clone();
        let group = group.filter(|group| group.cluster_id() == request.cluster_id);
        let group =
            group.ok_or_else(|| Status::failed_precondition("this node is not in that cluster"))?;
        let members = group.leadership().borrow().members.nodes.clone();
        let mut others = members.into_iter().filter(|(id, _)| *id != group.raft_id());
        let member = others.find(|(id, _)| *id == request.to);
        let (id, address) =
            member.ok_or_else(|| Status::not_found("no other member has this Raft id"))?;
        Ok(self.context.peer_addresses.get(id).unwrap_or(address))
    }

    async fn connect(&self, address: &str) -> Result<TcpStream, Status> {
        let unreachable =
            |why: String| Status::unavailable(format!("this node cannot reach {address}: {why}"));
        self.reachability
            .check(address, self.context.timings.ping_timeout())
            .await
            .map_err(unreachable)?;
        let socket = self.context.connector.open_socket(address).await;
        socket.map_err(|error| unreachable(error.to_string()))
    }
}

fn check_rights(rights: &Rights) -> Result<(), Status> {
    if mutants::is_active(Mutant::TunnelWithoutRights) {
        return Ok(());
    }
    match rights.allows_some_lock() {
        true => Ok(()),
        false => Err(Status::permission_denied(
            "no access rule lets this sidecar read or claim any lock",
        )),
    }
}

/// The name that the sidecar has sent, and its verified identity.
fn sidecar_name(name: &str, rights: &Rights) -> String {
    let name = &name[..name.floor_char_boundary(SIDECAR_NAME_BYTES_MAX)];
    sidecar_label(name, rights)
}

/// Ends when either side closes. Reads the next chunk only when the last one is written.
async fn copy_to_member(mut incoming: Streaming<v1::TunnelRequest>, mut member: OwnedWriteHalf) {
    while let Ok(Some(chunk)) = incoming.message().await {
        if member.write_all(&chunk.data).await.is_err() {
            return;
        }
    }
}

/// An idle tunnel has no buffer.
async fn read_from_member(
    member: OwnedReadHalf,
) -> Result<Option<(v1::TunnelReply, OwnedReadHalf)>, Status> {
    loop {
        member.readable().await?;
        let mut data = BytesMut::with_capacity(TUNNEL_CHUNK_BYTES);
        match member.try_read_buf(&mut data) {
            Ok(0) => return Ok(None),
            Ok(_) => {
                return Ok(Some((
                    v1::TunnelReply {
                        data: data.freeze(),
                    },
                    member,
                )));
            }
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(Status::unavailable(error.to_string())),
        }
    }
}
