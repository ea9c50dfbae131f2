//! Waits, holds, timeouts and losses by class of locks.
//!
//! Only sidecars report them. A sidecar sees every kind of claim and serves one team, while a node misses delegated claims and
//! shows its metrics to all teams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;

use super::class_selection::ClassSelection;
use super::registry::Registry;
use sidelock_platform::clock::Instant;
use sidelock_table::apply::policy::policy_prefix;
use sidelock_table::lock_class::class_name;

/// How many classes have series of their own. Each has 29 series, and takes at most 5 KiB.
pub const METRIC_CLASSES_DEFAULT: u8 = 32;
/// The label of names without a class. No class starts with a slash.
const UNCLASSED: &str = "/none";
/// The label of classes without series of their own.
const OTHER_CLASSES: &str = "/other";
/// In seconds. Fewer than other histograms have, because each class repeats them.
const CLASS_BUCKETS: [f64; 10] = [
    0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 5.0, 60.0, 600.0, 3_600.0,
];

/// What happened to a claim.
#[derive(Debug, Clone, Copy)]
pub enum ClassEvent {
    GrantedAfter(Duration),
    TimedOut,
    TryRefused,
    HoldEnded(Duration),
    Lost,
}

pub struct ClassMetrics {
    families: ClassFamilies,
    state: Mutex<ClassState>,
}

struct ClassState {
    selection: ClassSelection<ClassSeries>,
    unclassed: ClassSeries,
    other: Option<ClassSeries>,
    events: u64,
    /// The prefixes of the policies, by the cluster's names.
    policies: BTreeMap<Arc<str>, ()>,
    /// The current lock's name in the cluster. Reused, so that an event allocates nothing.
    name: String,
}

struct ClassFamilies {
    wait: Family<ClassLabels, Histogram>,
    hold: Family<ClassLabels, Histogram>,
    timeouts: Family<ClassLabels, Counter>,
    refused_tries: Family<ClassLabels, Counter>,
    losses: Family<ClassLabels, Counter>,
}

struct ClassSeries {
    wait: Histogram,
    hold: Histogram,
    timeouts: Counter,
    refused_tries: Counter,
    losses: Counter,
    /// The number of the last event that counted here.
    last_event: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClassLabels {
    class: String,
}

impl ClassMetrics {
    pub(super) fn new(registry: &mut Registry, limit: u8) -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(CLASS_BUCKETS);
        let histograms = || Family::new_with_constructor(histogram);
        let families = ClassFamilies {
            wait: registry.register("sidelock_class_wait_seconds", histograms()),
            hold: registry.register("sidelock_class_hold_seconds", histograms()),
            timeouts: registry.register("sidelock_class_timeouts", Family::default()),
            refused_tries: registry.register("sidelock_class_refused_tries", Family::default()),
            losses: registry.register("sidelock_class_losses", Family::default()),
        };
        let state = Mutex::new(ClassState {
            selection: ClassSelection::new(limit.into()),
            unclassed: families.create(UNCLASSED),
            other: None,
            events: 0,
            policies: BTreeMap::new(),
            name: String::new(),
        });
        Self { families, state }
    }

    /// These prefixes of policies make classes, which get their series before all others.
    pub fn set_policies<'a>(&self, name_prefix: &str, prefixes: impl Iterator<Item = &'a str>) {
        let state = &mut *self.state.lock();
        state.policies = prefixes.map(|prefix| (prefix.into(), ())).collect();
        let classes = state
            .policies
            .keys()
            .filter_map(|it| class_name(it, name_prefix, it));
        state.selection.prefer(classes.map(str::to_owned).collect());
    }

    /// Counts an event once for each class of a claim. Each lock is the prefix that the sidecar adds, and the app's name.
    pub fn record<'a>(
        &self,
        now: Instant,
        locks: impl Iterator<Item = (&'a str, &'a str)>,
        event: ClassEvent,
    ) {
        let state = &mut *self.state.lock();
        state.events += 1;
        let number = state.events;
        for (name_prefix, name) in locks {
            let series = state.series_of(&self.families, now, name_prefix, name);
            if std::mem::replace(&mut series.last_event, number) != number {
                series.record(event);
            }
        }
    }
}

impl ClassState {
    fn series_of(
        &mut self,
        families: &ClassFamilies,
        now: Instant,
        name_prefix: &str,
        name: &str,
    ) -> &mut ClassSeries {
        self.name.clear();
        self.name.extend([name_prefix, name]);
        let policy = policy_prefix(&self.policies, &self.name);
        let Some(class) = class_name(&self.name, name_prefix, policy) else {
            return &mut self.unclassed;
        };
        let own = self.selection.record_use(now, class, |replaced| {
            if let Some(replaced) = replaced {
                families.remove(replaced);
            }
            families.create(class)
        });
        match own {
            Some(series) => series,
            None => self
                .other
                .get_or_insert_with(|| families.create(OTHER_CLASSES)),
        }
    }
}

impl ClassFamilies {
    /// All series start together: an alert would miss the first increase of a counter that is not there yet.
    fn create(&self, class: &str) -> ClassSeries {
        let labels = ClassLabels {
            class: class.to_owned(),
        };
        ClassSeries {
            wait: self.wait.get_or_create_owned(&labels),
            hold: self.hold.get_or_create_owned(&labels),
            timeouts: self.timeouts.get_or_create_owned(&labels),
            refused_tries: self.refused_tries.get_or_create_owned(&labels),
            losses: self.losses.get_or_create_owned(&labels),
            last_event: 0,
        }
    }

    fn remove(&self, class: &str) {
        let labels = ClassLabels {
            class: class.to_owned(),
        };
        for histograms in [&self.wait, &self.hold] {
            histograms.remove(&labels);
        }
        for counters in [&self.timeouts, &self.refused_tries, &self.losses] {
            counters.remove(&labels);
        }
    }
}

impl ClassSeries {
    fn record(&self, event: ClassEvent) {
        match event {
            ClassEvent::GrantedAfter(waited) => self.wait.observe(waited.as_secs_f64()),
            ClassEvent::TimedOut => _ = self.timeouts.inc(),
            ClassEvent::TryRefused => _ = self.refused_tries.inc(),
            ClassEvent::HoldEnded(held) => self.hold.observe(held.as_secs_f64()),
            ClassEvent::Lost => _ = self.losses.inc(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time_out(metrics: &ClassMetrics, names: &[&str]) {
        let locks = names.iter().map(|name| ("shop/", *name));
        metrics.record(
            Instant::from_boot(Duration::ZERO),
            locks,
            ClassEvent::TimedOut,
        );
    }

    fn assert_classes(registry: &Registry, expected: &[&str]) {
        let families = registry.encode_protobuf();
        assert_eq!(families.len(), 5);
        for family in families {
            let mut classes = Vec::from_iter(family.metric.iter().map(|it| &*it.label[0].value));
            classes.sort_unstable();
            assert_eq!(classes, expected, "{}", family.name);
        }
    }

    #[test]
    fn a_claim_counts_once_for_each_of_its_classes() {
        let metrics = ClassMetrics::new(&mut Registry::default(), 2);
        time_out(&metrics, &["a/1", "b:1", "a:2", "x-1", "x-2", "c/1", "d/1"]);
        time_out(&metrics, &["a/3"]);
        let classes = ["shop/a", "shop/b", UNCLASSED, OTHER_CLASSES];
        assert_eq!(
            classes.map(|it| metrics.families.create(it).timeouts.get()),
            [2, 1, 1, 1]
        );
    }

    #[test]
    fn a_class_with_a_policy_replaces_all_series_of_another() {
        let mut registry = Registry::default();
        let metrics = ClassMetrics::new(&mut registry, 1);
        metrics.set_policies("shop/", ["shop/", "shop/cron/"].into_iter());
        time_out(&metrics, &["a/1", "cron/1"]);
        assert_classes(&registry, &[UNCLASSED, "shop/cron"]);
    }

    #[test]
    fn a_limit_of_zero_shows_no_names() {
        let mut registry = Registry::default();
        let metrics = ClassMetrics::new(&mut registry, 0);
        metrics.set_policies("shop/", ["shop/cron/"].into_iter());
        time_out(&metrics, &["a/1", "cron/1"]);
        assert_classes(&registry, &[UNCLASSED, OTHER_CLASSES]);
    }
}
