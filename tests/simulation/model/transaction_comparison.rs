//! Compares the keys of the lock table with those of the reference model.

use std::collections::BTreeMap;

use sidelock_table::command::{Change, Command};
use sidelock_table::durable::key_view::KeyView;
use sidelock_table::id::{ClaimId, ClaimRef, LockName, Revision};
use sidelock_table::reply::{DurableReply, Reply};
use sidelock_table::team::TeamClaimId;

use super::comparison::Run;
use super::schedule::LOCKS;
use super::transactions::plain_key;

impl Run {
    /// The names that the table has given to the claims of a transaction.
    pub fn key_claims(&self, command: &Command) -> BTreeMap<ClaimId, ClaimRef> {
        let Command::Transact(transaction) = command else {
            return BTreeMap::new();
        };
        let ids = transaction.takes().map(|take| take.id());
        ids.filter_map(|id| {
            Some((
                id.clone(),
                self.table
                    .durable_view(&TeamClaimId::without_team(id))?
                    .claim
                    .claim,
            ))
        })
        .collect()
    }

    pub fn compare_keys(&mut self) {
        for lock in LOCKS {
            let lock = LockName::parse(lock).expect("a name");
            let view = self.table.key_view(&lock);
            assert_eq!(
                plain_key(view.clone()),
                self.model.key_view(&lock),
                "left: the key in the table, right: in the model"
            );
            assert_eq!(view.version == Revision(0), view.holder.is_none());
            if view.holder.as_ref().is_some_and(|it| it.is_value_reused) {
                self.count("keys: value reused");
            }
            if let Some(before) = self.model.keys.views.insert(lock, view.clone()) {
                check_version(&before, &view);
            }
        }
    }

    /// Must be called before the model applies the command.
    pub fn count_transaction(&mut self, command: &Command, reply: &Reply) {
        let (Command::Transact(transaction), Reply::Durable(reply)) = (command, reply) else {
            return;
        };
        match &**reply {
            DurableReply::Keys(keys) if !keys.is_applied => self.count("keys: outdated"),
            DurableReply::Keys(_) if self.model.has_applied(transaction) => {
                self.count("keys: resent")
            }
            DurableReply::Keys(_) => {
                for change in &transaction.changes {
                    self.count(match change {
                        Change::Take(_) => "keys: taken",
                        Change::Renew { .. } => "keys: renewed",
                        Change::Replace { .. } => "keys: replaced",
                        Change::Release { .. } => "keys: released",
                    });
                }
            }
            DurableReply::Refused(_) if transaction.changes.len() > 1 => {
                self.count("keys: several changes refused")
            }
            _ => {}
        }
    }
}

/// Whatever a client can read of a Redis lock changes only with a greater version.
fn check_version(before: &KeyView, after: &KeyView) {
    let content = |view: &KeyView| {
        let holder = view.holder.clone().filter(|holder| holder.id.is_some());
        holder.map(|it| {
            (
                it.token,
                it.value,
                it.left_ms,
                it.renewed_at,
                it.is_renewable,
            )
        })
    };
    assert!(
        after.holder.is_none()
            || content(before) == content(after)
            || after.version > before.version,
        "{before:?} became {after:?}"
    );
}
