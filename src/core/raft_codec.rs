//! Encodes Raft's entries, votes, log ids and memberships as protobuf, for the disk and the network. openraft's serde
//! formats may change between versions, so they are not used.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Buf;
use openraft::EntryPayload;
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use prost::Message;

use super::raft_types::{
    CommandBatch, DiskId, LogEntry, LogId, Member, Membership, SnapshotMeta, StoredMembership, Vote,
};
use sidelock_wire::convert::disk::{self as stored, StoredDataError};
use sidelock_wire::{disk, v1};

/// Why bytes cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("it is not valid protobuf: {0}")]
    Protobuf(#[from] prost::DecodeError),
    #[error("{0} is missing or has an impossible value")]
    Field(&'static str),
    /// No node would propose these commands.
    #[error(transparent)]
    Commands(#[from] StoredDataError),
    #[error("it has the unknown format {0}")]
    Format(u32),
}

/// Encodes an entry as a `log.proto` Entry.
pub fn entry_to_bytes(entry: &LogEntry) -> Vec<u8> {
    entry_to_proto(entry).encode_to_vec()
}

pub fn entry_from_bytes(bytes: impl Buf) -> Result<LogEntry, CodecError> {
    entry_from_proto(disk::Entry::decode(bytes)?)
}

pub(super) fn entry_to_proto(entry: &LogEntry) -> disk::Entry {
    use disk::entry::Payload;
    let commands = match &entry.payload {
        EntryPayload::Normal(batch) => batch.commands(),
        EntryPayload::Blank | EntryPayload::Membership(_) => &[],
    };
    let payload = match &entry.payload {
        EntryPayload::Blank => Payload::Blank(disk::Blank {}),
        EntryPayload::Normal(batch) => Payload::Normal(batch.encoded()),
        EntryPayload::Membership(membership) => {
            Payload::Membership(membership_to_proto(membership))
        }
    };
    disk::Entry {
        format: stored::entry_format(commands),
        log_id: Some(log_id_to_proto(&entry.log_id)),
        payload: Some(payload),
    }
}

pub(super) fn entry_from_proto(entry: disk::Entry) -> Result<LogEntry, CodecError> {
    use disk::entry::Payload;
    if entry.format > stored::NEWEST_ENTRY_FORMAT {
        return Err(CodecError::Format(entry.format));
    }
    let log_id = entry.log_id.ok_or(CodecError::Field("Entry.log_id"))?;
    let payload = match entry.payload.ok_or(CodecError::Field("Entry.payload"))? {
        Payload::Blank(disk::Blank {}) => EntryPayload::Blank,
        Payload::Normal(batch) => EntryPayload::Normal(CommandBatch::decode(batch)?),
        Payload::Membership(membership) => {
            EntryPayload::Membership(membership_from_proto(membership)?)
        }
    };
    Ok(LogEntry {
        log_id: log_id_from_proto(&log_id),
        payload,
    })
}

/// A term has only one leader, so the message's `node` is always 0.
pub fn log_id_to_proto(id: &LogId) -> v1::LogId {
    v1::LogId {
        term: id.leader_id.term,
        node: 0,
        index: id.index,
    }
}

pub fn log_id_from_proto(id: &v1::LogId) -> LogId {
    LogId {
        leader_id: CommittedLeaderId::new(id.term),
        index: id.index,
    }
}

pub fn vote_to_proto(vote: &Vote) -> v1::Vote {
    v1::Vote {
        term: vote.leader_id.term,
        node: vote.leader_id.voted_for,
        committed: vote.committed,
    }
}

pub fn vote_from_proto(vote: &v1::Vote) -> Vote {
    Vote {
        leader_id: LeaderId {
            term: vote.term,
            voted_for: vote.node,
        },
        committed: vote.committed,
    }
}

pub fn member_to_proto(member: &Member) -> v1::Member {
    v1::Member {
        node_id: member.node_id.into(),
        incarnation: member.incarnation.into(),
        disk_id: member.disk_id.0.to_be_bytes().into(),
        grpc_address: member.grpc_address.clone(),
        http_address: member.http_address.clone(),
        retired: member
            .retired
            .iter()
            .map(|(node_id, incarnation)| (u32::from(*node_id), u32::from(*incarnation)))
            .collect(),
    }
}

pub fn member_from_proto(member: v1::Member) -> Result<Member, CodecError> {
    let to_u16 = |field, number: u32| u16::try_from(number).map_err(|_| CodecError::Field(field));
    let disk = member
        .disk_id
        .try_into()
        .map_err(|_| CodecError::Field("Member.disk_id"))?;
    Ok(Member {
        node_id: to_u16("Member.node_id", member.node_id)?,
        incarnation: to_u16("Member.incarnation", member.incarnation)?,
        disk_id: DiskId(u128::from_be_bytes(disk)),
        grpc_address: member.grpc_address,
        http_address: member.http_address,
        retired: member
            .retired
            .into_iter()
            .map(|(node_id, incarnation)| {
                let field = "Member.retired";
                Ok((to_u16(field, node_id)?, to_u16(field, incarnation)?))
            })
            .collect::<Result<_, CodecError>>()?,
    })
}

pub fn membership_to_proto(membership: &Membership) -> disk::Membership {
    let voters = membership.get_joint_config().iter();
    let configs = voters.map(|set| disk::VoterSet {
        ids: set.iter().copied().collect(),
    });
    let nodes = membership.nodes();
    disk::Membership {
        configs: configs.collect(),
        nodes: nodes
            .map(|(id, member)| (*id, member_to_proto(member)))
            .collect(),
    }
}

pub fn membership_from_proto(membership: disk::Membership) -> Result<Membership, CodecError> {
    let configs = membership.configs.into_iter();
    let configs = configs.map(|set| set.ids.into_iter().collect::<BTreeSet<_>>());
    let nodes = membership.nodes.into_iter();
    let nodes = nodes.map(|(id, member)| Ok((id, member_from_proto(member)?)));
    let nodes = nodes.collect::<Result<BTreeMap<_, _>, CodecError>>()?;
    Membership::new(configs.collect(), nodes).map_err(|_| CodecError::Field("Membership.configs"))
}

/// The last applied entry, and the membership at that entry.
pub(super) fn applied_to_proto(
    last: Option<LogId>,
    membership: &StoredMembership,
) -> disk::Applied {
    disk::Applied {
        log_id: last.as_ref().map(log_id_to_proto),
        membership_log_id: membership.log_id().as_ref().map(log_id_to_proto),
        membership: Some(membership_to_proto(membership.membership())),
    }
}

pub(super) fn applied_from_proto(
    applied: disk::Applied,
) -> Result<(Option<LogId>, StoredMembership), CodecError> {
    let meta = snapshot_meta_from_proto(disk::SnapshotMeta {
        last_log_id: applied.log_id,
        membership_log_id: applied.membership_log_id,
        membership: applied.membership,
    })?;
    Ok((meta.last_log_id, meta.last_membership))
}

pub fn snapshot_meta_to_proto(meta: &SnapshotMeta) -> disk::SnapshotMeta {
    let applied = applied_to_proto(meta.last_log_id, &meta.last_membership);
    disk::SnapshotMeta {
        last_log_id: applied.log_id,
        membership_log_id: applied.membership_log_id,
        membership: applied.membership,
    }
}

pub fn snapshot_meta_from_proto(meta: disk::SnapshotMeta) -> Result<SnapshotMeta, CodecError> {
    let membership = meta.membership.unwrap_or_default();
    Ok(SnapshotMeta {
        last_log_id: meta.last_log_id.as_ref().map(log_id_from_proto),
        last_membership: StoredMembership::new(
            meta.membership_log_id.as_ref().map(log_id_from_proto),
            membership_from_proto(membership)?,
        ),
    })
}
