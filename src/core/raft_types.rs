//! The types that openraft works with: log entries, replies, nodes and votes. Their encoding is in `raft_codec.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use openraft::alias;
use prost::Message;

use sidelock_table::{Command, Reply};
use sidelock_telemetry::spans::traces::SpanHandle;
use sidelock_wire::convert::disk::{self as stored, StoredDataError};
use sidelock_wire::disk;

openraft::declare_raft_types!(
    /// The Raft group of a cluster.
    pub TypeConfig:
        D = CommandBatch,
        R = BatchReply,
        NodeId = u64,
        Node = Member,
        Term = u64,
        LeaderId = openraft::vote::leader_id_std::LeaderId<u64, u64>,
);

/// Term and index of an entry. A term has one leader, so the leader's id is not part of it.
pub type LogId = alias::LogIdOf<TypeConfig>;
pub type Vote = alias::VoteOf<TypeConfig>;
pub type LogEntry = alias::EntryOf<TypeConfig>;
/// Voters and learners, by Raft id.
pub type Membership = openraft::Membership<u64, Member>;
/// A membership with the log id of the entry that set it.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
/// The last entry that a snapshot covers, and the membership at that entry.
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;

/// Commands that form one log entry and are applied in order. The proposer encodes them once; the log of every node
/// holds the same bytes.
#[derive(Clone)]
pub struct CommandBatch {
    commands: Arc<Vec<Command>>,
    /// When the leader proposed them, in milliseconds since 1970; 0 if that is unknown.
    unix_ms: u64,
    encoded: Bytes,
    /// Only on the node that proposed the batch. Weak, because the log keeps entries in memory for long, and the proposal ends
    /// with the reply.
    local: Weak<LocalProposal>,
}

/// The part of a proposal that is neither stored nor sent.
#[derive(Default)]
pub struct LocalProposal {
    pub span: SpanHandle,
    /// Runs on the disk thread once this node has synced the entry.
    pub on_synced: Option<Box<dyn Fn() + Send + Sync>>,
}

impl PartialEq for CommandBatch {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Eq for CommandBatch {}

impl CommandBatch {
    pub fn new(commands: Vec<Command>) -> Self {
        Self::proposed_at(0, commands)
    }

    /// A batch whose history records get this time of day.
    pub fn proposed_at(unix_ms: u64, commands: Vec<Command>) -> Self {
        let batch = disk::Batch {
            unix_ms,
            ..stored::encode_batch(&commands)
        };
        Self {
            unix_ms,
            encoded: batch.encode_to_vec().into(),
            commands: Arc::new(commands),
            local: Weak::new(),
        }
    }

    pub fn with_local(self, local: &Arc<LocalProposal>) -> Self {
        Self {
            local: Arc::downgrade(local),
            ..self
        }
    }

    /// `None` on other nodes, and once the proposal is answered.
    pub fn local(&self) -> Option<Arc<LocalProposal>> {
        self.local.upgrade()
    }

    /// Decodes a batch from the log or from another node, and keeps its bytes.
    ///
    /// # Errors
    /// If no node of this version would propose it.
    pub fn decode(encoded: Bytes) -> Result<Self, StoredDataError> {
        let batch = disk::Batch::decode(encoded.clone())?;
        Ok(Self {
            unix_ms: batch.unix_ms,
            commands: Arc::new(stored::decode_batch(batch)?),
            encoded,
            local: Weak::new(),
        })
    }

    pub fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// The bytes of a `log.proto` Batch.
    pub fn encoded(&self) -> Bytes {
        self.encoded.clone()
    }
}

impl fmt::Display for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commands", self.commands.len())
    }
}

/// openraft logs entries. Commands contain session keys, the ids of durable claims, and values.
impl fmt::Debug for CommandBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The replies to a [`CommandBatch`], in the order of its commands; empty for entries without commands.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct BatchReply(pub Vec<Reply>);

/// Replies contain the same secrets as commands.
impl fmt::Debug for BatchReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} replies", self.0.len())
    }
}

/// 128 random bits, created with the data directory and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct DiskId(pub u128);

impl fmt::Debug for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// One node in the membership. `Default` exists only for openraft's test suite.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Member {
    /// The operator's node id, 1 to 65535.
    pub node_id: u16,
    /// Counts the disks that this node id has had, from 1.
    pub incarnation: u16,
    pub disk_id: DiskId,
    /// `HOST:PORT` of the node's gRPC server.
    pub grpc_address: String,
    /// `HOST:PORT` of the node's operator HTTP server.
    pub http_address: String,
    /// Node ids that have left the cluster, with the last incarnation of each. A later disk with that node id then gets
    /// another Raft id. Each of them is remembered by some member.
    pub retired: BTreeMap<u16, u16>,
}

impl Member {
    /// The member's Raft id. No other disk ever gets it: that node would have forgotten its log and its votes.
    pub fn raft_id(&self) -> u64 {
        raft_id(self.node_id, self.incarnation)
    }
}

/// Whether the nodes for which `is_included` holds are a majority in each set of voters. There are two sets while the
/// membership changes.
pub fn is_quorum(voter_sets: &[BTreeSet<u64>], is_included: impl Fn(&u64) -> bool) -> bool {
    let has_majority = |voters: &BTreeSet<u64>| {
        voters.iter().filter(|id| is_included(id)).count() > voters.len() / 2
    };
    voter_sets.iter().all(has_majority)
}

/// The Raft id of one incarnation of a node: `node_id << 16 | incarnation`.
pub fn raft_id(node_id: u16, incarnation: u16) -> u64 {
    u64::from(node_id) << 16 | u64::from(incarnation)
}

/// Node id and incarnation of a Raft id; `None` if no node can have this Raft id.
pub fn split_raft_id(id: u64) -> Option<(u16, u16)> {
    let node_id = u16::try_from(id >> 16).ok()?;
    let incarnation = (id & 0xffff) as u16;
    Some((node_id, incarnation))
}

/// The node id in a Raft id, for operators; 0 if no node can have this Raft id.
pub fn node_id_of(id: u64) -> u16 {
    split_raft_id(id).map_or(0, |(node_id, _)| node_id)
}
