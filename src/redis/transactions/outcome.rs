//! The outcome of a transaction, and how later commands of the connection reuse it (rule R11).

use std::collections::BTreeMap;

use crate::pipeline::ticket::{KeyReport, SendMark, Ticket};
use crate::protocol::reply::Reply;
use sidelock_platform::clock::{BootClock, Clock, Instant};
use sidelock_sidecar::service::ClaimError;
use sidelock_table::command::Transaction;
use sidelock_table::durable::key_view::{KeyView, KeysReply};
use sidelock_table::id::LockName;

/// The cluster's response to a transaction.
pub enum Sent {
    /// With the tokens of the keys that it has taken or renewed.
    Applied(BTreeMap<LockName, u64>),
    /// Nothing has changed. These were the keys at that time.
    Keys(Vec<KeyView>, Instant),
    /// Others wait for the lock, or it is closed. So it counts as held.
    LockUnavailable(LockName),
    /// The changes break a rule, such as the `max_hold_ms` of a policy.
    Invalid(Reply),
}

/// Passes the cluster's reply on to the later commands of the connection.
pub fn share_outcome(
    ticket: &Ticket,
    mark: SendMark,
    transaction: &Transaction,
    result: &Result<KeysReply, ClaimError>,
) {
    match (result, &transaction.compares[..]) {
        (Ok(reply), _) => {
            for key in &reply.keys {
                let report = || KeyReport::State(key.clone(), BootClock.now());
                ticket.share_report(mark, &key.lock, report);
            }
        }
        (
            Err(ClaimError::Held(_) | ClaimError::LockDelay { .. } | ClaimError::Closed { .. }),
            [compare],
        ) => ticket.share_report(mark, &compare.lock, || {
            KeyReport::TakeRefused(compare.version)
        }),
        (Err(_), _) => {}
    }
}

/// Answers a transaction from the reply to an earlier command, if that reply shows that the transaction would change nothing.
/// The transaction must have one key: the replies for several keys are from different times.
pub fn shared_outcome(ticket: &Ticket, transaction: &Transaction) -> Option<Sent> {
    let [compare] = &transaction.compares[..] else {
        return None;
    };
    match ticket.shared_report(&compare.lock)? {
        KeyReport::State(key, since) => {
            let is_unchanged = transaction.changes.is_empty() || key.version != compare.version;
            is_unchanged.then(|| Sent::Keys(vec![key], since))
        }
        KeyReport::TakeRefused(version) => {
            let is_same = version == compare.version && transaction.takes().next().is_some();
            let is_watched = compare.newest_token.is_some();
            (is_same && !is_watched).then(|| Sent::LockUnavailable(compare.lock.clone()))
        }
    }
}
