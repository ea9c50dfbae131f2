//! The lock names that a reader may see.

use std::collections::BTreeSet;
use std::ops::Bound;

use crate::collections::lock_map::LockMap;
use crate::id::LockName;

/// All names that start with one of some prefixes. A read skips the other names without looking at them, so the locks of
/// one team do not use up the limits of another team's reads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct NameFilter {
    /// Sorted. None starts with another.
    prefixes: Vec<String>,
}

impl NameFilter {
    pub fn all() -> Self {
        Self::new([""])
    }

    pub fn new<'a>(prefixes: impl IntoIterator<Item = &'a str>) -> Self {
        let mut prefixes: Vec<String> = prefixes.into_iter().map(str::to_owned).collect();
        prefixes.sort_unstable();
        prefixes.dedup_by(|next, kept| next.starts_with(kept.as_str()));
        Self { prefixes }
    }

    /// The names that pass both filters.
    pub fn intersection(&self, other: &Self) -> Self {
        let own = self.prefixes().filter(|it| other.covers(it));
        Self::new(own.chain(other.prefixes().filter(|it| self.covers(it))))
    }

    /// The names of this filter that also start with `prefix`.
    pub fn under(&self, prefix: &str) -> Self {
        self.intersection(&Self::new([prefix]))
    }

    pub fn contains(&self, name: &LockName) -> bool {
        self.covers(name.as_str())
    }

    /// Whether all names with this prefix pass.
    pub fn covers(&self, prefix: &str) -> bool {
        self.prefixes().any(|own| prefix.starts_with(own))
    }

    /// Whether some names with this prefix pass.
    pub fn overlaps(&self, prefix: &str) -> bool {
        self.covers(prefix) || self.prefixes().any(|own| own.starts_with(prefix))
    }

    /// The listed locks whose names pass and are greater than `after`, by name.
    pub(crate) fn entries<'a, V>(
        &'a self,
        map: &'a LockMap<V>,
        after: Option<&'a LockName>,
    ) -> impl Iterator<Item = (&'a LockName, &'a V)> {
        self.prefixes().flat_map(move |prefix| {
            let after = after.map(LockName::as_str).filter(|after| *after >= prefix);
            let from = after.map_or(Bound::Included(prefix), Bound::Excluded);
            let entries = map.listed_from(from);
            entries.take_while(move |(name, _)| name.as_str().starts_with(prefix))
        })
    }

    /// The names that pass, in their order.
    pub(crate) fn names<'a>(
        &'a self,
        set: &'a BTreeSet<LockName>,
    ) -> impl Iterator<Item = &'a LockName> {
        self.prefixes().flat_map(move |prefix| {
            let names = set.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            names.take_while(move |name| name.as_str().starts_with(prefix))
        })
    }

    pub fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.prefixes.iter().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_lists_each_name_that_it_contains_once() {
        let names = ["a/1", "a/b/1", "ab", "b/1", "c/1", "c/2", "d"];
        let names = names.map(|name| LockName::parse(name).unwrap());
        let mut map = LockMap::default();
        assert!(names.iter().all(|name| map.load(name, (), None)));
        let filter = NameFilter::new(["c/", "a/b/", "a/"]);
        let listed = |filter: &NameFilter, after: Option<&LockName>| {
            let entries = filter.entries(&map, after);
            Vec::from_iter(entries.map(|(name, ())| name.as_str())).join(" ")
        };
        assert_eq!(listed(&filter, None), "a/1 a/b/1 c/1 c/2");
        assert_eq!(listed(&filter, Some(&names[0])), "a/b/1 c/1 c/2");
        assert_eq!(listed(&filter, Some(&names[4])), "c/2");
        assert_eq!(listed(&filter.under("a"), None), "a/1 a/b/1");
        assert_eq!(listed(&filter.under("a/b"), None), "a/b/1");
        assert_eq!(listed(&filter.under("b/"), None), "");
        assert_eq!(listed(&NameFilter::new([]), None), "");
    }
}
