//! Transactions over keys, on the network and in the log.

use super::error::{ConvertResult, FieldProblem, invalid, parse_claim_id};
use super::field::zero_if_none;
use crate::{convert_oneof, convert_struct, convert_wrapper, v1};
use sidelock_table::command::{Change, Compare, Transaction};
use sidelock_table::durable::key_view::{KEYS_MAX, KeyHolder, KeyView, KeysReply};

convert_struct!(Transaction <=> v1::KeyTransaction, before_decode = check_length {
    attempt,
    session,
    compares,
    changes,
});

fn check_length(transaction: &v1::KeyTransaction) -> ConvertResult<()> {
    // A client can use as many keys as it watches, and a key can be released and taken again.
    let most = 2 * KEYS_MAX;
    if transaction.compares.len() > most || transaction.changes.len() > most {
        return invalid("KeyTransaction.compares", FieldProblem::Range);
    }
    Ok(())
}

convert_struct!(Compare <=> v1::KeyCompare { lock, version, newest_token });

convert_wrapper!(Change <=> v1::KeyChange.change, else Missing);

convert_oneof!(Change <=> v1::key_change::Change, in KeyChange {
    Take(take) <=> Take,
    Renew { id, ttl_ms } <=> Renew(v1::RenewKey),
    Replace { id, value, ttl_ms, keeps_token } <=> Replace(v1::ReplaceKey),
} encode {
    Change::Release { id } => Wire::Release(id.to_string()),
} decode {
    Wire::Release(id) => Change::Release { id: parse_claim_id("KeyChange.release", &id)? },
    Wire::Renew(v1::RenewKey { ttl_ms: 0, .. }) => {
        return invalid("RenewKey.ttl_ms", FieldProblem::Range);
    }
    Wire::Replace(v1::ReplaceKey { ttl_ms: 0, .. }) => {
        return invalid("ReplaceKey.ttl_ms", FieldProblem::Range);
    }
});

convert_struct!(KeysReply <=> v1::Keys { is_applied: applied, keys });

convert_struct!(KeyView <=> v1::Key { lock, version, newest_token, is_closed: closed, holder });

convert_struct!(KeyHolder <=> v1::KeyHolder {
    id as zero_if_none,
    value,
    left_ms,
    token,
    is_renewable: renewable,
    is_value_reused: value_reused,
    is_delegated: delegated,
    is_replaceable: replaceable,
    hold_left_ms;
    // Only the nodes need it.
    unsent renewed_at
});
