//! The deadlocks that were resolved, newest first: each by itself, or grouped by cycle.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::name_prefix::NamePrefix;
use crate::query::{LIST_BYTES_MAX, Profile, Query, QuerySource};
use sidelock_table::views::diagnostics::{
    DEADLOCKS_SHOWN_MAX, DeadlockPage, DeadlockRange, DeadlockView,
};
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::{fields, truncate_to_bytes, v1};

/// How many of the newest deadlocks are grouped.
const GROUPED_MAX: usize = 1_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListDeadlocks {
    limit: u32,
    /// What earlier parts have left to read.
    rest: Option<DeadlockRange>,
}

impl ListDeadlocks {
    pub fn new(limit: u32) -> Self {
        Self { limit, rest: None }
    }
}

fields! {
    ListDeadlocks as u32: |query| query.limit, |_, limit| Ok(Self::new(limit));
}

impl Query for ListDeadlocks {
    type Output = DeadlockPage;
    type Reply = v1::Deadlocks;

    fn profile(&self) -> Profile<'_> {
        Profile::of_prefix("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let limit = DEADLOCKS_SHOWN_MAX.min(self.limit as usize);
        let range = self.rest.unwrap_or(DeadlockRange::newest(limit));
        source.read(|table| table.deadlocks_in(range, visible))
    }

    fn next_part(&self, output: &Self::Output) -> Option<Self> {
        let rest = Some(output.rest?);
        Some(Self { rest, ..*self })
    }

    fn shorten(reply: &mut Self::Reply) {
        truncate_to_bytes(&mut reply.deadlocks, LIST_BYTES_MAX);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        for deadlock in &mut output.deadlocks {
            prefix.strip_edges(Arc::make_mut(&mut deadlock.edges));
        }
    }

    fn merge(&self, mut one: Self::Output, other: Self::Output) -> Self::Output {
        one.rest = other.rest;
        one.deadlocks.extend(other.deadlocks);
        one.deadlocks
            .sort_by_key(|deadlock| Reverse(deadlock.unix_ms));
        one.deadlocks.truncate(self.limit as usize);
        one
    }
}

/// The newest deadlock of each cycle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListDeadlockCycles {
    limit: u32,
    /// What earlier parts have left to read.
    rest: Option<DeadlockRange>,
}

impl ListDeadlockCycles {
    pub fn new(limit: u32) -> Self {
        Self { limit, rest: None }
    }

    fn group(&self, page: DeadlockPage) -> DeadlockPage {
        let mut groups: Vec<DeadlockView> = Vec::new();
        let mut places = BTreeMap::new();
        for deadlock in page.deadlocks {
            let key = cycle_key(&deadlock);
            if let Some(group) = places.get(&key).and_then(|at: &usize| groups.get_mut(*at)) {
                group.repeats = group.repeats.saturating_add(deadlock.count());
            } else if groups.len() < DEADLOCKS_SHOWN_MAX.min(self.limit as usize) {
                places.insert(key, groups.len());
                groups.push(deadlock);
            }
        }
        DeadlockPage {
            deadlocks: groups,
            rest: page.rest,
        }
    }
}

fields! {
    ListDeadlockCycles as u32: |query| query.limit, |_, limit| Ok(Self::new(limit));
}

impl Query for ListDeadlockCycles {
    type Output = DeadlockPage;
    type Reply = v1::Deadlocks;

    fn profile(&self) -> Profile<'_> {
        Profile::of_prefix("")
    }

    fn run(&self, source: &dyn QuerySource, visible: &NameFilter) -> Self::Output {
        let range = self.rest.unwrap_or(DeadlockRange::newest(GROUPED_MAX));
        let page = source.read(|table| table.deadlocks_in(range, visible));
        match self.rest {
            // `merge` groups a later part. Cut to the limit first, it could lose the repeats of an earlier part's cycles.
            Some(_) => page,
            None => self.group(page),
        }
    }

    fn next_part(&self, output: &Self::Output) -> Option<Self> {
        let rest = Some(output.rest?);
        Some(Self { rest, ..*self })
    }

    fn shorten(reply: &mut Self::Reply) {
        ListDeadlocks::shorten(reply);
    }

    fn strip_prefix(output: &mut Self::Output, prefix: &NamePrefix) {
        ListDeadlocks::strip_prefix(output, prefix);
    }

    fn merge(&self, one: Self::Output, other: Self::Output) -> Self::Output {
        self.group(ListDeadlocks::new(u32::MAX).merge(one, other))
    }
}

/// Equal for deadlocks that the same code has caused, whichever claim was the victim.
fn cycle_key(deadlock: &DeadlockView) -> Vec<(String, Box<str>)> {
    let edges = deadlock.edges.iter().map(|edge| {
        let call_site = edge
            .waiter
            .info
            .app
            .as_ref()
            .map(|app| app.call_site.clone());
        (
            without_id(edge.lock.as_str()),
            call_site.unwrap_or_default(),
        )
    });
    let mut key: Vec<_> = edges.collect();
    key.sort_unstable();
    key
}

/// `orders/42` and `order-7f3a` become `orders/` and `order-`: the id begins with the first word of the last segment that has a
/// digit.
fn without_id(name: &str) -> String {
    let segment = name.rfind('/').map_or(0, |slash| slash + 1);
    match name[segment..].find(|it: char| it.is_ascii_digit()) {
        Some(digit) => name[..segment + digit].trim_end_matches(char::is_alphanumeric),
        None => name,
    }
    .to_owned()
}
