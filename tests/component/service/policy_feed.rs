//! The differences that a leader sends keep a sidecar's copy of the policies and closures equal to the table.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sidelock::core::entries::policy_feed::{FeedCursor, PolicyFeed};
use sidelock::sidecar::cluster_client::codec::decode;
use sidelock::sidecar::cluster_client::policy_copy::PolicyCopy;
use sidelock::table::Table;
use sidelock::table::command::{Closure, Command, Policy, PolicySet};
use sidelock::table::version::NEWEST;
use sidelock::table::views::name_filter::NameFilter;
use sidelock::wire::convert::policy::PolicyChangeParts;
use sidelock::wire::v1;

#[derive(Default)]
struct Leader {
    table: Table,
    feed: PolicyFeed,
    index: u64,
}

struct Pod {
    reach: NameFilter,
    cursor: FeedCursor,
    parts: PolicyChangeParts,
    copy: PolicyCopy,
    policies: Arc<PolicySet>,
    closed: BTreeSet<String>,
}

impl Leader {
    fn new() -> Self {
        let mut leader = Self::default();
        leader.apply(Command::SetTableVersion(NEWEST));
        leader
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let (_, effects) = self.table.apply(self.index, &command);
        self.feed.record_effects(&effects);
    }

    fn set_policy(&mut self, prefix: &str, policy: Option<Policy>) {
        let prefix = prefix.into();
        self.apply(Command::SetPolicy { prefix, policy });
    }

    fn replace_policies(&mut self, name: &str, count: usize) {
        let policies =
            (0..count).map(|it| (format!("team-{}/{name}{it}", it % 3).into(), described(300)));
        self.apply(Command::ReplacePolicies(policies.collect()));
        assert_eq!(self.table.policies().count(), count);
    }

    fn set_closed(&mut self, prefix: &str, is_closed: bool) {
        let closure = is_closed.then(|| Closure {
            reason: "test".into(),
            ..Closure::default()
        });
        let prefix = prefix.into();
        self.apply(Command::SetClosure { prefix, closure });
    }

    /// Another node has the same table, and a feed of its own.
    fn fail_over(&mut self, pods: &mut [Pod]) {
        self.feed = PolicyFeed::default();
        for pod in pods {
            pod.cursor = FeedCursor::new(pod.reach.clone(), pod.copy.digest());
        }
    }
}

impl Pod {
    fn new(prefixes: &[&str]) -> Self {
        let reach = NameFilter::new(prefixes.iter().copied());
        Self {
            cursor: FeedCursor::new(reach.clone(), 0),
            reach,
            parts: PolicyChangeParts::default(),
            copy: PolicyCopy::default(),
            policies: Arc::default(),
            closed: BTreeSet::new(),
        }
    }

    /// Returns the size of the part, if there is one.
    fn receive_part(&mut self, leader: &mut Leader) -> Option<usize> {
        let part = leader.feed.next_part(&leader.table, &mut self.cursor)?;
        let bytes = part.encoded_len();
        let frame = v1::CoreFrame {
            policy_changes: self.parts.add_part(part),
            ..v1::CoreFrame::default()
        };
        let mut frame = decode(frame).expect("a valid frame");
        if let Some(policies) = self.copy.update(&mut frame).expect("the changes fit") {
            self.policies = policies;
        }
        if let Some(closed) = frame.closed_locks {
            self.closed = closed.prefixes.into_iter().collect();
        }
        Some(bytes)
    }

    /// Returns the sizes of the parts, after checking the result.
    fn catch_up(&mut self, leader: &mut Leader) -> Vec<usize> {
        let sizes = std::iter::from_fn(|| self.receive_part(leader)).collect();
        let concerns = |(prefix, policy): &(&Arc<str>, &Policy)| {
            let is_named = policy.after.iter().any(|it| self.reach.overlaps(it));
            self.reach.overlaps(prefix) || policy.order_enforced && is_named
        };
        let expected = leader.table.policies().filter(concerns);
        assert!(self.policies.iter().eq(expected), "{:?}", self.reach);
        let closed = leader
            .table
            .closures()
            .map(|(prefix, _)| prefix.to_string());
        assert_eq!(
            self.closed,
            closed.filter(|it| self.reach.overlaps(it)).collect()
        );
        sizes
    }
}

fn described(bytes: usize) -> Policy {
    Policy {
        description: "d".repeat(bytes).into(),
        ..Policy::default()
    }
}

#[test]
fn a_sidecar_gets_only_the_changes_of_its_own_policies_and_none_after_a_failover() {
    let mut leader = Leader::new();
    leader.replace_policies("", 1_000);
    let mut pods = [
        Pod::new(&[""]),
        Pod::new(&["team-0/"]),
        Pod::new(&["team-1/"]),
    ];
    let first = pods.each_mut().map(|pod| pod.catch_up(&mut leader));
    assert!(
        first.iter().flatten().all(|bytes| *bytes < 5_000),
        "{first:?}"
    );

    leader.set_policy("team-0/0", Some(described(200)));
    let [all, own, other] = pods.each_mut().map(|pod| pod.catch_up(&mut leader));
    assert!(all == own && own.len() == 1 && own[0] < 300, "{own:?}");
    assert_eq!(other, [0; 0]);

    leader.fail_over(&mut pods);
    let two_digests = 18;
    assert_eq!(
        pods.map(|mut pod| pod.catch_up(&mut leader)),
        [[two_digests]; 3]
    );
}

#[test]
fn random_changes_between_the_parts_of_a_list_leave_every_copy_right() {
    for seed in 0..20 {
        println!("seed {seed}");
        let (mut rng, mut leader) = (StdRng::seed_from_u64(seed), Leader::new());
        let mut pods = [&[""][..], &["team-0/"], &["team-1/1", "team-2/"]].map(Pod::new);
        for step in 0..300 {
            let mut prefix = || {
                format!(
                    "team-{}/{}",
                    rng.random_range(0..3),
                    rng.random_range(0..12)
                )
            };
            let (prefix, other) = (prefix(), prefix());
            let pod = &mut pods[rng.random_range(0..3)];
            match rng.random_range(0..100) {
                0..20 => leader.set_policy(&prefix, Some(described(rng.random_range(0..900)))),
                20..30 => {
                    let (after, order_enforced) = ([other.into()].into(), rng.random());
                    let policy = Policy {
                        after,
                        order_enforced,
                        ..Policy::default()
                    };
                    leader.set_policy(&prefix, Some(policy));
                }
                30..40 => leader.set_policy(&prefix, None),
                40..55 => leader.set_closed(&prefix, rng.random()),
                // The first seeds remove so many policies that the feed forgets them.
                55..58 => {
                    leader.replace_policies(&format!("{step}-"), if seed < 2 { 900 } else { 60 })
                }
                58..61 => leader.fail_over(&mut pods),
                61..92 => _ = pod.receive_part(&mut leader),
                _ => _ = pod.catch_up(&mut leader),
            }
        }
        for pod in &mut pods {
            pod.catch_up(&mut leader);
        }
    }
}

#[test]
fn a_sidecar_of_an_earlier_release_gets_whole_lists_only_if_its_locks_are_concerned() {
    let mut leader = Leader::new();
    leader.replace_policies("", 30);
    let mut cursor = FeedCursor::new(NameFilter::new(["team-0/"]), 0);
    let mut lists = |leader: &mut Leader| {
        let lists = leader.feed.whole_lists(&leader.table, &mut cursor)?;
        Some((lists.policies.len(), lists.closed_locks.prefixes))
    };
    assert_eq!(lists(&mut leader), Some((10, vec![])));
    leader.set_closed("team-1/", true);
    assert_eq!(lists(&mut leader), None);
    leader.set_closed("team-", true);
    assert_eq!(lists(&mut leader), Some((10, vec!["team-".to_owned()])));
}
