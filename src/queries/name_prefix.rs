//! Adds the sidecar's prefix to the lock names that its apps use, and removes it from what the cluster returns. Names
//! under a shared prefix stay as they are, so they are the same lock for all teams.

use std::sync::Arc;

use sidelock_table::claim::{LockRequest, WaitEdge};
use sidelock_table::command::PolicySet;
use sidelock_table::id::LockName;
use sidelock_table::views::name_filter::NameFilter;

/// A node compares each name that it reads for a sidecar with all of them.
pub const SHARED_PREFIXES_MAX: usize = 32;

/// By default, names stay as they are.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NamePrefix {
    own: Arc<str>,
    /// Sorted. None starts with another.
    shared: Arc<[String]>,
}

impl NamePrefix {
    pub fn new(own: &str) -> Self {
        Self {
            own: own.into(),
            shared: Arc::default(),
        }
    }

    /// Without a prefix of its own, a sidecar shares all locks anyway.
    ///
    /// # Errors
    /// A text for the operator, if the prefixes are too many, or if a lock could have two names.
    pub fn sharing(self, shared: &[String]) -> Result<Self, String> {
        if self.own.is_empty() {
            return Ok(self);
        }
        if shared.len() > SHARED_PREFIXES_MAX {
            let count = shared.len();
            return Err(format!(
                "at most {SHARED_PREFIXES_MAX} prefixes can be shared, not {count}"
            ));
        }
        let own = NameFilter::new([&*self.own]);
        if let Some(prefix) = shared.iter().find(|it| own.overlaps(it)) {
            return Err(format!(
                "the shared prefix {prefix:?} overlaps the name prefix {:?}: share a prefix that is no team's",
                self.own
            ));
        }
        let shared = NameFilter::new(shared.iter().map(String::as_str));
        let shared = shared.prefixes().map(str::to_owned).collect();
        Ok(Self { shared, ..self })
    }

    pub fn own(&self) -> &Arc<str> {
        &self.own
    }

    pub fn shared(&self) -> &[String] {
        &self.shared
    }

    /// The cluster's names of all locks that the apps can use.
    pub fn reach(&self) -> NameFilter {
        NameFilter::new(self.shared.iter().map(String::as_str).chain([&*self.own]))
    }

    /// What the cluster has before the names that start with an app's text.
    pub fn before(&self, text: &str) -> &str {
        match self.shared.iter().any(|it| text.starts_with(it)) {
            true => "",
            false => &self.own,
        }
    }

    /// The shared prefixes that an app's shorter prefix selects.
    pub(crate) fn shared_under(&self, text: &str) -> Vec<String> {
        let shared = self.shared.iter();
        let longer = shared.filter(|it| it.len() > text.len() && it.starts_with(text));
        longer.cloned().collect()
    }

    /// The name of an app's lock in the cluster.
    ///
    /// # Errors
    /// A text for the app, if the name becomes too long.
    pub fn add(&self, name: &LockName) -> Result<LockName, String> {
        let prefix = self.before(name.as_str());
        if prefix.is_empty() {
            return Ok(name.clone());
        }
        LockName::parse(&format!("{prefix}{name}"))
            .map_err(|error| format!("the lock name with this sidecar's prefix {error}"))
    }

    /// The app's name for a lock. Names without the prefix stay as they are.
    pub fn strip(&self, name: &LockName) -> LockName {
        let rest = name.as_str().strip_prefix(&*self.own);
        rest.filter(|_| !self.own.is_empty())
            .and_then(|rest| LockName::parse(rest).ok())
            .unwrap_or_else(|| name.clone())
    }

    /// The locks of a request, with the names that they have in the cluster.
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn prefixed_locks(&self, locks: &[LockRequest]) -> Result<Vec<LockRequest>, String> {
        let locks = locks.iter().map(|lock| {
            Ok(LockRequest {
                name: self.add(&lock.name)?,
                mode: lock.mode,
            })
        });
        locks.collect()
    }

    /// The policies that can apply to the locks of this sidecar.
    pub fn own_policies(&self, policies: &PolicySet) -> PolicySet {
        let own = self.reach();
        let mut policies = policies.clone();
        policies.retain(|prefix, _| own.overlaps(prefix));
        policies
    }

    /// A deadlock, with the app's lock names.
    pub fn strip_cycle(&self, mut cycle: Vec<WaitEdge>) -> Vec<WaitEdge> {
        self.strip_edges(&mut cycle);
        cycle
    }

    pub(crate) fn strip_edges(&self, edges: &mut [WaitEdge]) {
        for edge in edges {
            edge.lock = self.strip(&edge.lock);
        }
    }
}
