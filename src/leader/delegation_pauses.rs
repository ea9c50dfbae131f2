//! The names that get no new delegations, because a list is resolving theirs: rule C23 of `docs/internals/protocol.md`.

use std::collections::BTreeMap;
use std::sync::Arc;

use sidelock_table::id::LockName;
use sidelock_table::views::name_filter::NameFilter;

/// Prefixes in one log entry. If the lists cover more, all delegations pause.
const PREFIXES_MAX: usize = 64;

/// Counts the running lists by the names that they cover.
#[derive(Debug, Default)]
pub struct DelegationPauses(BTreeMap<NameFilter, usize>);

impl DelegationPauses {
    pub fn begin(&mut self, names: &NameFilter) {
        *self.0.entry(names.clone()).or_default() += 1;
    }

    pub fn end(&mut self, names: &NameFilter) {
        if let Some((names, count @ 2..)) = self.0.remove_entry(names) {
            self.0.insert(names, count - 1);
        }
    }

    pub(crate) fn contains(&self, name: &LockName) -> bool {
        self.0.keys().any(|names| names.contains(name))
    }

    pub(crate) fn prefixes(&self) -> Vec<Arc<str>> {
        let all = self.0.keys().flat_map(NameFilter::prefixes);
        let prefixes: Vec<Arc<str>> = all.take(PREFIXES_MAX + 1).map(Arc::from).collect();
        match prefixes.len() > PREFIXES_MAX {
            true => vec![Arc::default()],
            false => prefixes,
        }
    }
}
