//! Selects the classes of locks that have series of their own.
//!
//! Replacing the least recently used class would not do: names such as `17/stock` would reset all counters all the time, and
//! Prometheus keeps every series that it has seen. So a class earns its place by recurring, and replacements are rationed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use sidelock_platform::clock::Instant;

/// After each period, past activity counts half. In one period, at most as many classes are replaced as there are places.
const PERIOD_SECONDS: u64 = 600;
/// A class that was unused for so long yields to any other. An hourly job keeps its place.
const IDLE_SECONDS: u64 = 2 * 3_600;
/// Classes without a place whose activity is counted, at about 50 bytes each.
const UNSELECTED_MAX: usize = 1_024;
/// The most activity that one claim causes: the end of its wait, and the end of its hold.
const CLAIM_ACTIVITY: u64 = 2;

/// Keeps a `T` for each selected class.
pub(super) struct ClassSelection<T> {
    limit: usize,
    selected: BTreeMap<String, (Activity, T)>,
    /// By the hash of the class.
    unselected: BTreeMap<u64, Activity>,
    /// These classes replace any other, and are never replaced.
    preferred: BTreeSet<String>,
    period: u64,
    replacements: usize,
}

/// Counts seconds in use instead of claims, so that a burst is worth little.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Activity {
    seconds: u64,
    last_second: u64,
}

impl Activity {
    fn record(&mut self, second: u64) -> Self {
        self.seconds += u64::from(self.seconds == 0 || second > self.last_second);
        self.last_second = self.last_second.max(second);
        *self
    }
}

impl<T> ClassSelection<T> {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            limit,
            selected: BTreeMap::new(),
            unselected: BTreeMap::new(),
            preferred: BTreeSet::new(),
            period: 0,
            replacements: 0,
        }
    }

    pub(super) fn prefer(&mut self, classes: BTreeSet<String>) {
        self.preferred = classes;
    }

    /// Records a use of a class. `None` if it has no place. If it gets one now, `create` receives the class that it replaces.
    pub(super) fn record_use(
        &mut self,
        now: Instant,
        class: &str,
        create: impl FnOnce(Option<&str>) -> T,
    ) -> Option<&mut T> {
        let second = now.since_boot().as_secs();
        self.decay(second / PERIOD_SECONDS);
        if !self.selected.contains_key(class) {
            let activity = self.record_unselected(class, second);
            let replaced = match self.selected.len() < self.limit {
                true => None,
                false => Some(self.evict_for(class, activity)?),
            };
            let value = create(replaced.as_deref());
            self.selected.insert(class.to_owned(), (activity, value));
        }
        let (activity, value) = self.selected.get_mut(class)?;
        activity.record(second);
        Some(value)
    }

    fn record_unselected(&mut self, class: &str, second: u64) -> Activity {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one((self.period, class));
        let activity = self.unselected.entry(hash).or_default().record(second);
        // Keeps the lowest hashes, which differ in each period. So no order of arrival shuts a class out.
        if self.unselected.len() > UNSELECTED_MAX {
            self.unselected.pop_last();
        }
        activity
    }

    /// Removes the least active class, if `class` deserves its place.
    fn evict_for(&mut self, class: &str, activity: Activity) -> Option<String> {
        let is_preferred = self.preferred.contains(class);
        if !is_preferred && self.replacements >= self.limit {
            return None;
        }
        let yields = |other: Activity| {
            is_preferred
                || activity.seconds > 2 * other.seconds + CLAIM_ACTIVITY
                || activity.last_second >= other.last_second + IDLE_SECONDS
        };
        let others = self
            .selected
            .iter()
            .map(|(name, (other, _))| (*other, name));
        let weaker =
            others.filter(|(other, name)| yields(*other) && !self.preferred.contains(*name));
        let victim = weaker.min()?.1.clone();
        self.selected.remove(&victim);
        self.replacements += 1;
        Some(victim)
    }

    fn decay(&mut self, period: u64) {
        if period <= self.period {
            return;
        }
        let halvings = (period - self.period).min(63);
        for (activity, _) in self.selected.values_mut() {
            activity.seconds >>= halvings;
        }
        self.unselected.clear();
        (self.period, self.replacements) = (period, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn has_place(selection: &mut ClassSelection<()>, second: u64, class: &str) -> bool {
        let now = Instant::from_boot(Duration::from_secs(second));
        selection.record_use(now, class, |_| ()).is_some()
    }

    #[test]
    fn recurring_classes_get_and_keep_a_place_during_a_flood() {
        let mut selection = ClassSelection::new(4);
        let mut admitted = 0;
        for second in 0..2 * PERIOD_SECONDS {
            for number in 0..20 {
                let class = format!("{second}-{number}");
                admitted += usize::from(has_place(&mut selection, second, &class));
            }
            // This class arrives when there is no room for unselected ones.
            if second >= 300 && second % 3 == 0 {
                assert!(has_place(&mut selection, second, "orders") || second < PERIOD_SECONDS + 6);
            }
            assert!(selection.unselected.len() <= UNSELECTED_MAX);
        }
        assert_eq!((admitted, selection.selected.len()), (4, 4));
    }

    #[test]
    fn an_idle_class_yields_unless_it_is_preferred() {
        let mut selection = ClassSelection::new(1);
        selection.prefer(["cron".to_owned()].into());
        assert!(has_place(&mut selection, 0, "a"));
        assert!(!has_place(&mut selection, IDLE_SECONDS - 1, "b"));
        assert!(has_place(&mut selection, IDLE_SECONDS, "b"));
        assert!(has_place(&mut selection, IDLE_SECONDS, "cron"));
        assert!(!has_place(&mut selection, 9 * IDLE_SECONDS, "b"));
    }

    #[test]
    fn replacements_are_rationed() {
        let mut selection = ClassSelection::new(1);
        assert!(has_place(&mut selection, 0, "a"));
        assert!((1..10).any(|second| has_place(&mut selection, second, "b")));
        let admitted_at = (10..2 * PERIOD_SECONDS).find(|it| has_place(&mut selection, *it, "c"));
        assert!(admitted_at >= Some(PERIOD_SECONDS));
    }
}
