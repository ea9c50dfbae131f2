//! Why a lock is in its present state.

use super::history::{redact_records, strip_records};
use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::id::{LockName, Revision};
use sidelock_table::views::diagnostics::LockExplanation;
use sidelock_table::views::locks::PAGE_MAX;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::error::parse_lock_name;
use sidelock_wire::{fields, truncate_to_bytes, v1};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExplainLock {
    pub name: LockName,
    /// Set in the later parts, which only search older history.
    before: Option<Revision>,
}

impl ExplainLock {
    pub fn new(name: LockName) -> Self {
        Self { name, before: None }
    }
}

fields! {
    ExplainLock as String:
        |query| query.name.to_string(),
        |_, name| parse_lock_name("DiagnosticQuery.lock_explanation", &name).map(Self::new);
}

impl Query for ExplainLock {
    type Output = LockExplanation;
    type Reply = v1::LockExplanation;

    fn profile(&self) -> Profile<'_> {
        Profile {
            items_max: Some(PAGE_MAX),
            shows_local_grants: false,
            ..Profile::of_lock(&self.name)
        }
    }

    fn add_prefix(mut self, prefix: &NamePrefix) -> Option<Self> {
        self.name = prefix.add(&self.name).ok()?;
        Some(self)
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let age = |revision| source.min_age(revision);
        let mut explanation = source.read(|table| match self.before {
            None => {
                let mut lock = table.explain_lock(&self.name, age);
                source.fill_leases(table, lock.holders.iter_mut().map(|it| &mut it.holder));
                lock
            }
            Some(_) => {
                let (history, unsearched_before) = table.last_records(&self.name, self.before);
                LockExplanation {
                    name: self.name.clone(),
                    holders: Vec::new(),
                    holder_count: 0,
                    queue: Vec::new(),
                    waiter_count: 0,
                    lock_delay_ms: None,
                    chain: Vec::new(),
                    has_hidden_chain: false,
                    dropped_up_to: Revision(0),
                    history,
                    unsearched_before,
                }
            }
        });
        source.fill_times(&mut explanation.history);
        redact(&mut explanation, visible);
        explanation
    }

    fn next_part(&self, output: &Self::Output) -> Option<Self> {
        Some(Self {
            name: self.name.clone(),
            before: Some(output.unsearched_before?),
        })
    }

    fn shorten(reply: &mut Self::Reply) {
        truncate_to_bytes(&mut reply.holders, LIST_BYTES_MAX / 2);
        truncate_to_bytes(&mut reply.queue, LIST_BYTES_MAX / 2);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        output.name = prefix.strip(&output.name);
        for waiter in &mut output.queue {
            for name in &mut waiter.other_blocked_locks {
                *name = prefix.strip(name);
            }
        }
        prefix.strip_edges(&mut output.chain);
        strip_records(&mut output.history, prefix);
    }

    fn merge(&self, one: Self::Output, older: Self::Output) -> Self::Output {
        LockExplanation {
            history: older.history,
            unsearched_before: older.unsearched_before,
            ..one
        }
    }
}

/// Removes the names of other locks that the caller may not read.
fn redact(output: &mut LockExplanation, visible: &NameFilter) {
    redact_records(&mut output.history, visible);
    if let Some(hidden) = output
        .chain
        .iter()
        .position(|it| !visible.contains(&it.lock))
    {
        output.chain.truncate(hidden);
        output.has_hidden_chain = true;
    }
    for waiter in &mut output.queue {
        let all = waiter.other_blocked_locks.len();
        waiter
            .other_blocked_locks
            .retain(|name| visible.contains(name));
        let hidden = all - waiter.other_blocked_locks.len();
        waiter.hidden_lock_count = u32::try_from(hidden).unwrap_or(u32::MAX);
    }
}
