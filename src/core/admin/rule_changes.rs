//! Changes policies and closures, one request at a time, and writes each difference to the audit trail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::MutexGuard;
use tokio::task::spawn_blocking;

use super::audit::result_of_problem;
use super::context::{AdminContext, LastRuleChange};
use super::problem::task_ended;
use crate::reads::table_reader::TableReader;
use sidelock_http::closure_bodies::ClosureBody;
use sidelock_table::command::{Closure, Command, PolicySet};
use sidelock_table::reply::Reply;
use sidelock_telemetry::logging::audit::{ActionResult, OperatorAction, RuleChange};
use sidelock_views::policies::PolicyBody;
use sidelock_views::problem::Problem;

/// The turn of one request. While it lasts, this node's table has all earlier changes, and no other request makes one.
pub(super) struct RuleEditor<'a> {
    admin: &'a AdminContext,
    action: OperatorAction,
    last_change: MutexGuard<'a, LastRuleChange>,
}

impl<'a> RuleEditor<'a> {
    /// Waits for the turn. A problem if this node does not lead.
    pub(super) async fn begin(
        admin: &'a AdminContext,
        action: OperatorAction,
    ) -> Result<Self, Problem> {
        let mut last_change = admin.rule_changes.lock().await;
        let is_serving = admin.table()?.group().leadership().borrow().serving;
        if !is_serving || *last_change == LastRuleChange::InDoubt {
            // An empty entry is applied after all earlier ones. A linearizable read would wait only for the committed ones.
            admin.propose_entry(Vec::new()).await?;
            *last_change = LastRuleChange::Settled;
        }
        Ok(Self {
            admin,
            action,
            last_change,
        })
    }

    /// Proposes the commands as one log entry. The records are written within the turn, so they have the order of the changes.
    pub(super) async fn commit(
        mut self,
        mut commands: Vec<Command>,
    ) -> Result<Vec<Reply>, Problem> {
        let before = PrefixRules::read(self.admin.table()?.reader());
        let replies = self.admin.propose_entry(commands.clone()).await;
        let (result, detail) = match &replies {
            Ok(replies) => {
                let mut replies = replies.iter();
                commands.retain(|_| !matches!(replies.next(), Some(Reply::PolicySet(Err(_)))));
                (ActionResult::Succeeded, String::new())
            }
            Err(problem) => result_of_problem(problem),
        };
        match result {
            ActionResult::Succeeded => {}
            // If the entry is applied later, a retry finds no difference. So these may be its only records.
            ActionResult::Unknown => *self.last_change = LastRuleChange::InDoubt,
            ActionResult::Denied | ActionResult::Failed | ActionResult::Redirected => {
                return replies;
            }
        }
        let action = self.action;
        // Thousands of records would hold up the other tasks of this thread.
        let recorded = spawn_blocking(move || {
            for change in before.changes_by(commands) {
                action.record_change(change, result, &detail);
            }
        });
        recorded.await.map_err(task_ended)?;
        replies
    }
}

#[derive(Clone)]
struct PrefixRules {
    policies: PolicySet,
    closures: BTreeMap<Arc<str>, Closure>,
}

impl PrefixRules {
    fn read(reader: &TableReader) -> Self {
        Self {
            policies: reader.policies(),
            closures: reader.closures().into_iter().collect(),
        }
    }

    /// The net effect of the commands, several of which may concern one prefix.
    fn changes_by(&self, commands: Vec<Command>) -> Vec<RuleChange> {
        let mut after = self.clone();
        for command in commands {
            match command {
                Command::ReplacePolicies(policies) => after.policies = policies,
                Command::SetPolicy { prefix, policy } => set(&mut after.policies, prefix, policy),
                Command::SetClosure { prefix, closure } => {
                    set(&mut after.closures, prefix, closure)
                }
                other => unreachable!("{other:?} changes no policy and no closure"),
            }
        }
        let policies = differences("policy", &self.policies, &after.policies, |prefix, it| {
            serde_json::to_string(&PolicyBody::new(prefix, it))
        });
        let closures = differences("closure", &self.closures, &after.closures, |prefix, it| {
            serde_json::to_string(&ClosureBody::from(&(prefix.clone(), it.clone())))
        });
        policies.into_iter().chain(closures).collect()
    }
}

fn set<T>(rules: &mut BTreeMap<Arc<str>, T>, prefix: Arc<str>, rule: Option<T>) {
    match rule {
        Some(rule) => rules.insert(prefix, rule),
        None => rules.remove(&prefix),
    };
}

/// Sorted by prefix. Closing a prefix again is a difference even with the same fields, because the grace period starts again.
fn differences<T: PartialEq>(
    kind: &'static str,
    before: &BTreeMap<Arc<str>, T>,
    after: &BTreeMap<Arc<str>, T>,
    to_json: fn(&Arc<str>, &T) -> serde_json::Result<String>,
) -> Vec<RuleChange> {
    let prefixes = before.keys().chain(after.keys());
    let changed: BTreeSet<_> = prefixes
        .filter(|it| before.get(*it) != after.get(*it))
        .collect();
    let describe = |prefix: &Arc<str>| {
        let show = |rule| to_json(prefix, rule).expect("a rule has only texts and numbers");
        RuleChange {
            kind,
            prefix: prefix.to_string(),
            before: before.get(prefix).map(show),
            after: after.get(prefix).map(show),
        }
    };
    changed.into_iter().map(describe).collect()
}
