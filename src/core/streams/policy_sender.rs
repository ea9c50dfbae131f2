//! Puts into the frames of one stream what its sidecar lacks of the policies, the closures and the fleet.

use prost::Message;

use crate::entries::fleet_map::KnownFleet;
use crate::entries::policy_feed::{FeedCursor, PolicyFeed};
use sidelock_queries::SHARED_PREFIXES_MAX;
use sidelock_table::Table;
use sidelock_table::id::LOCK_NAME_BYTES_MAX;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::v1;

#[derive(Debug, Default)]
pub struct PolicySender {
    /// Set by each request for a session.
    cursor: Option<FeedCursor>,
    /// Sidecars of earlier releases have none, and get whole lists.
    has_subscription: bool,
    /// Of the last whole list of policies.
    policy_digest: Option<u64>,
    known_fleet: KnownFleet,
    /// See [`PolicyFeed::clusters_version`]. `None` until the first frame after an attach.
    clusters_version: Option<u64>,
}

impl PolicySender {
    pub fn new(known_fleet: KnownFleet) -> Self {
        Self {
            known_fleet,
            ..Self::default()
        }
    }

    /// The sidecar has asked for its session.
    pub fn restart(&mut self, name_prefix: &str, subscription: Option<v1::PolicySubscription>) {
        self.has_subscription = subscription.is_some();
        let subscription = subscription.unwrap_or_default();
        let shared = subscription.shared_prefixes.iter().map(String::as_str);
        let prefixes = shared.take(SHARED_PREFIXES_MAX).chain([name_prefix]);
        let reach = NameFilter::new(prefixes.filter(|it| it.len() <= LOCK_NAME_BYTES_MAX));
        self.cursor = Some(FeedCursor::new(reach, subscription.digest));
        (self.policy_digest, self.clusters_version) = (None, None);
    }

    /// Adds to a frame what the sidecar lacks of the fleet's map.
    pub fn add_fleet(&mut self, feed: &mut PolicyFeed, table: &Table, frame: &mut v1::CoreFrame) {
        if let Some(current) = feed.fleet(table) {
            self.known_fleet.fill_frame(current, frame);
        }
    }

    /// Adds the next changes to a frame. Returns whether more follow.
    pub fn fill_frame(
        &mut self,
        feed: &mut PolicyFeed,
        table: &Table,
        frame: &mut v1::CoreFrame,
    ) -> bool {
        // A slot that has moved is no reason to send the map to all sidecars. Those that use the slot are redirected.
        let version = feed.clusters_version();
        if self.clusters_version.replace(version) != Some(version) {
            self.add_fleet(feed, table, frame);
        }
        let Some(cursor) = &mut self.cursor else {
            return false;
        };
        if self.has_subscription {
            frame.policy_changes = feed.next_part(table, cursor);
            return cursor.is_between_parts();
        }
        if let Some(lists) = feed.whole_lists(table, cursor) {
            if self.policy_digest.replace(lists.policy_digest) != Some(lists.policy_digest) {
                let items = lists.policies.into_iter().map(v1::PolicyOfPrefix::decode);
                let items = items
                    .map(|it| it.expect("the feed has encoded it"))
                    .collect();
                frame.policies = Some(v1::Policies { items });
            }
            frame.closed_locks = Some(lists.closed_locks);
        }
        false
    }
}
