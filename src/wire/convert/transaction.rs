//! Transactions over keys, on the network and in the log.

use super::error::{
    ConvertError, ConvertResult, FieldProblem, decode_all, encode_all, invalid, parse_claim_id,
    parse_lock_name, parse_token, require,
};
use crate::v1;
use sidelock_table::command::{Change, Compare, Transaction};
use sidelock_table::durable::key_view::{KEYS_MAX, KeyHolder, KeyView, KeysReply};
use sidelock_table::id::{Revision, SessionId};

impl From<&Transaction> for v1::KeyTransaction {
    fn from(transaction: &Transaction) -> Self {
        Self {
            attempt: transaction.attempt,
            session: transaction.session.0,
            compares: encode_all(&transaction.compares),
            changes: encode_all(&transaction.changes),
        }
    }
}

impl TryFrom<v1::KeyTransaction> for Transaction {
    type Error = ConvertError;

    fn try_from(transaction: v1::KeyTransaction) -> ConvertResult<Self> {
        // A client can use as many keys as it watches, and a key can be released and taken again.
        let most = 2 * KEYS_MAX;
        if transaction.compares.len() > most || transaction.changes.len() > most {
            return invalid("KeyTransaction.compares", FieldProblem::Range);
        }
        Ok(Self {
            attempt: transaction.attempt,
            session: SessionId(transaction.session),
            compares: decode_all(transaction.compares)?,
            changes: decode_all(transaction.changes)?,
        })
    }
}

impl From<&Compare> for v1::KeyCompare {
    fn from(compare: &Compare) -> Self {
        Self {
            lock: compare.lock.to_string(),
            version: compare.version.0,
            newest_token: compare.newest_token,
        }
    }
}

impl TryFrom<v1::KeyCompare> for Compare {
    type Error = ConvertError;

    fn try_from(compare: v1::KeyCompare) -> ConvertResult<Self> {
        Ok(Self {
            lock: parse_lock_name("KeyCompare.lock", &compare.lock)?,
            version: Revision(compare.version),
            newest_token: compare.newest_token,
        })
    }
}

impl From<&Change> for v1::KeyChange {
    fn from(change: &Change) -> Self {
        use v1::key_change::Change as Wire;
        let change = match change {
            Change::Take(take) => Wire::Take(take.as_ref().into()),
            Change::Renew { id, ttl_ms } => Wire::Renew(v1::RenewKey {
                id: id.to_string(),
                ttl_ms: *ttl_ms,
            }),
            Change::Replace {
                id,
                value,
                ttl_ms,
                keeps_token,
            } => Wire::Replace(v1::ReplaceKey {
                id: id.to_string(),
                ttl_ms: *ttl_ms,
                value: value.to_string(),
                keeps_token: *keeps_token,
            }),
            Change::Release { id } => Wire::Release(id.to_string()),
        };
        Self {
            change: Some(change),
        }
    }
}

impl TryFrom<v1::KeyChange> for Change {
    type Error = ConvertError;

    fn try_from(change: v1::KeyChange) -> ConvertResult<Self> {
        use v1::key_change::Change as Wire;
        Ok(match require("KeyChange.change", change.change)? {
            Wire::Take(take) => Self::Take(Box::new(take.try_into()?)),
            Wire::Renew(v1::RenewKey { ttl_ms: 0, .. }) => {
                return invalid("RenewKey.ttl_ms", FieldProblem::Range);
            }
            Wire::Renew(renew) => Self::Renew {
                id: parse_claim_id("RenewKey.id", &renew.id)?,
                ttl_ms: renew.ttl_ms,
            },
            Wire::Replace(v1::ReplaceKey { ttl_ms: 0, .. }) => {
                return invalid("ReplaceKey.ttl_ms", FieldProblem::Range);
            }
            Wire::Replace(replace) => Self::Replace {
                id: parse_claim_id("ReplaceKey.id", &replace.id)?,
                value: replace.value.into(),
                ttl_ms: replace.ttl_ms,
                keeps_token: replace.keeps_token,
            },
            Wire::Release(id) => Self::Release {
                id: parse_claim_id("KeyChange.release", &id)?,
            },
        })
    }
}

impl From<&KeysReply> for v1::Keys {
    fn from(reply: &KeysReply) -> Self {
        Self {
            applied: reply.is_applied,
            keys: encode_all(&reply.keys),
        }
    }
}

impl TryFrom<v1::Keys> for KeysReply {
    type Error = ConvertError;

    fn try_from(reply: v1::Keys) -> ConvertResult<Self> {
        Ok(Self {
            is_applied: reply.applied,
            keys: decode_all(reply.keys)?,
        })
    }
}

impl From<&KeyView> for v1::Key {
    fn from(key: &KeyView) -> Self {
        let holder = key.holder.as_ref().map(|holder| v1::KeyHolder {
            id: holder
                .id
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            value: holder.value.as_deref().map(str::to_owned),
            left_ms: holder.left_ms,
            token: holder.token.get(),
            renewable: holder.is_renewable,
            value_reused: holder.is_value_reused,
            delegated: holder.is_delegated,
            replaceable: holder.is_replaceable,
            hold_left_ms: holder.hold_left_ms,
        });
        Self {
            lock: key.lock.to_string(),
            version: key.version.0,
            newest_token: key.newest_token,
            closed: key.is_closed,
            holder,
        }
    }
}

impl TryFrom<v1::Key> for KeyView {
    type Error = ConvertError;

    fn try_from(key: v1::Key) -> ConvertResult<Self> {
        let holder = key.holder.map(|holder| {
            let id = Some(holder.id).filter(|id| !id.is_empty());
            ConvertResult::Ok(KeyHolder {
                id: id
                    .map(|id| parse_claim_id("KeyHolder.id", &id))
                    .transpose()?,
                value: holder.value.map(Into::into),
                left_ms: holder.left_ms,
                // Only the nodes need it.
                renewed_at: Revision::default(),
                token: parse_token("KeyHolder.token", holder.token)?,
                is_renewable: holder.renewable,
                is_value_reused: holder.value_reused,
                is_delegated: holder.delegated,
                is_replaceable: holder.replaceable,
                hold_left_ms: holder.hold_left_ms,
            })
        });
        Ok(Self {
            lock: parse_lock_name("Key.lock", &key.lock)?,
            version: Revision(key.version),
            newest_token: key.newest_token,
            is_closed: key.closed,
            holder: holder.transpose()?,
        })
    }
}
