//! The policies and closures as sidecars get them: encoded once, and in the order of their last change. A stream keeps only its
//! position, and takes the changes that concern its sidecar when it builds a frame. So a change costs the apply thread nothing,
//! and no stream has a copy.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::fleet_map::FleetMap;
use sidelock_table::Table;
use sidelock_table::apply::policy_set::POLICIES_MAX;
use sidelock_table::command::Policy;
use sidelock_table::effect::Effect;
use sidelock_table::views::name_filter::NameFilter;
use sidelock_wire::convert::fleet::encode_placement;
use sidelock_wire::v1;

/// One part of a long list of changes. A stream keeps a buffer of this size until it ends.
const PART_BYTES: usize = 4 << 10;
/// With more removed items than this, they are forgotten, and streams that have not sent them start again.
const REMOVED_MAX: usize = 2 * POLICIES_MAX;
/// Bounds the prefixes of the teams whose digests are kept.
const DIGEST_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct PolicyFeed {
    /// By the number of their last change.
    items: BTreeMap<u64, FeedItem>,
    change_numbers: BTreeMap<ItemKey, u64>,
    last_change: u64,
    /// Removals up to this change are forgotten.
    forgotten_until: u64,
    closing_slots: Arc<[u32]>,
    fleet: Option<Arc<FleetMap>>,
    /// Counts the changes of the fleet's clusters.
    clusters_version: u64,
    digests: BTreeMap<NameFilter, u64>,
    digest_bytes: usize,
    current: CurrentParts,
}

/// The parts of the feed that equal the table.
#[derive(Debug, Default)]
struct CurrentParts {
    policies: bool,
    closures: bool,
    fleet: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum ItemKind {
    Policy,
    Closure,
}

type ItemKey = (ItemKind, Arc<str>);

#[derive(Debug)]
struct FeedItem {
    key: ItemKey,
    /// `None` once it is removed.
    content: Option<ItemContent>,
    /// An earlier content had an enforced order, and may have concerned any sidecar.
    had_order: bool,
}

#[derive(Debug, PartialEq)]
struct ItemContent {
    /// A `PolicyOfPrefix`; empty for a closure.
    encoded: Bytes,
    hash: u64,
    /// The prefixes that must come first, if the policy enforces that.
    enforced_after: Vec<Arc<str>>,
}

/// What a stream has sent to its sidecar.
#[derive(Debug)]
pub struct FeedCursor {
    /// The sidecar's locks.
    reach: NameFilter,
    /// Of the sidecar's copy.
    digest: u64,
    /// The last change that was looked at. `None` until the first part.
    position: Option<u64>,
    /// Removals up to this change do not matter, because the sidecar has started from the empty state since.
    started_at: u64,
    is_between_parts: bool,
    closing_slots: Option<Arc<[u32]>>,
}

#[derive(Debug, Default)]
pub struct WholeLists {
    /// Each is a `PolicyOfPrefix`.
    pub policies: Vec<Bytes>,
    pub policy_digest: u64,
    pub closed_locks: v1::ClosedLocks,
}

impl FeedCursor {
    pub fn new(reach: NameFilter, digest: u64) -> Self {
        Self {
            reach,
            digest,
            position: None,
            started_at: 0,
            is_between_parts: false,
            closing_slots: None,
        }
    }

    pub fn is_between_parts(&self) -> bool {
        self.is_between_parts
    }
}

impl PolicyFeed {
    /// Notes what an entry has changed. Returns whether sidecars must learn of it.
    pub fn record_effects(&mut self, effects: &[Effect]) -> bool {
        let mut has_changed = false;
        for effect in effects {
            match effect {
                Effect::PoliciesChanged => self.current.policies = false,
                Effect::ClosuresChanged => self.current.closures = false,
                Effect::SlotsChanged => self.current.fleet = false,
                Effect::FleetChanged => {
                    self.current.fleet = false;
                    self.clusters_version += 1;
                }
                _ => continue,
            }
            has_changed = true;
        }
        has_changed
    }

    /// A snapshot has replaced the table.
    pub fn record_reload(&mut self) {
        self.current = CurrentParts::default();
    }

    pub fn clusters_version(&self) -> u64 {
        self.clusters_version
    }

    /// The same `Arc` for as long as the fleet and its slots stay the same.
    pub fn fleet(&mut self, table: &Table) -> Option<Arc<FleetMap>> {
        self.refresh_fleet(table);
        self.fleet.clone()
    }

    /// The next part of the changes, if the sidecar lacks any. The first call always returns a part.
    pub fn next_part(
        &mut self,
        table: &Table,
        cursor: &mut FeedCursor,
    ) -> Option<v1::PolicyChanges> {
        self.refresh(table);
        let mut part = v1::PolicyChanges::default();
        let digest = self.digest_for(&cursor.reach);
        let position = match cursor.position {
            _ if digest == cursor.digest && !cursor.is_between_parts => {
                cursor.position = Some(self.last_change);
                if cursor.closing_slots.as_ref() == Some(&self.closing_slots) {
                    return None;
                }
                self.last_change
            }
            Some(position) if position.max(cursor.started_at) >= self.forgotten_until => position,
            Some(_) | None => {
                (cursor.digest, cursor.started_at) = (0, self.last_change);
                cursor.is_between_parts = false;
                0
            }
        };
        part.base_digest = (!cursor.is_between_parts).then_some(cursor.digest);
        let end = self.fill_part(&mut part, cursor, position);
        cursor.position = Some(end);
        cursor.is_between_parts = end < self.last_change;
        if !cursor.is_between_parts {
            (part.digest, part.closing_slots) = (Some(digest), self.closing_slots.to_vec());
            (cursor.digest, cursor.closing_slots) = (digest, Some(self.closing_slots.clone()));
        }
        Some(part)
    }

    /// For a sidecar without a subscription: all that concerns it, if any of that has changed.
    pub fn whole_lists(&mut self, table: &Table, cursor: &mut FeedCursor) -> Option<WholeLists> {
        self.refresh(table);
        let digest = self.digest_for(&cursor.reach);
        let slots = cursor.closing_slots.replace(self.closing_slots.clone());
        if std::mem::replace(&mut cursor.digest, digest) == digest
            && slots.as_ref() == Some(&self.closing_slots)
        {
            return None;
        }
        let mut lists = WholeLists::default();
        lists.closed_locks.slots = self.closing_slots.to_vec();
        for item in self.items.values() {
            match (item.content_for(&cursor.reach), &item.key) {
                (None, _) => {}
                (Some(content), (ItemKind::Policy, _)) => {
                    lists.policies.push(content.encoded.clone());
                    lists.policy_digest = lists.policy_digest.wrapping_add(content.hash);
                }
                (Some(_), (ItemKind::Closure, prefix)) => {
                    lists.closed_locks.prefixes.push(prefix.to_string());
                }
            }
        }
        Some(lists)
    }

    /// Adds the changes after `position` until the part is full. Returns the new position.
    fn fill_part(&self, part: &mut v1::PolicyChanges, cursor: &FeedCursor, position: u64) -> u64 {
        let mut bytes = 0;
        for (number, item) in self
            .items
            .range((Bound::Excluded(position), Bound::Unbounded))
        {
            let (kind, prefix) = &item.key;
            let content = item.content_for(&cursor.reach);
            let may_be_known =
                *number > cursor.started_at && (item.had_order || cursor.reach.overlaps(prefix));
            match (kind, content) {
                (ItemKind::Policy, Some(content)) => part.policies.push(content.encoded.clone()),
                (ItemKind::Closure, Some(_)) => part.closed.push(prefix.to_string()),
                (_, None) if !may_be_known => continue,
                (ItemKind::Policy, None) => part.policies.push(encode_item(prefix, None)),
                (ItemKind::Closure, None) => part.opened.push(prefix.to_string()),
            }
            bytes += content.map_or(0, |it| it.encoded.len()).max(prefix.len());
            if bytes >= PART_BYTES {
                return *number;
            }
        }
        self.last_change
    }

    /// Equal on all nodes of one build, and never 0. Other builds may differ, which costs their sidecars one whole list.
    fn digest_for(&mut self, reach: &NameFilter) -> u64 {
        if let Some(digest) = self.digests.get(reach) {
            return *digest;
        }
        let contents = self.items.values().filter_map(|it| it.content_for(reach));
        let digest = contents.fold(0, |sum: u64, it| sum.wrapping_add(it.hash)) | 1;
        if self.digest_bytes > DIGEST_BYTES_MAX {
            self.forget_digests();
        }
        let bytes = reach.prefixes().map(|it| it.len() + size_of::<String>());
        self.digest_bytes += bytes.sum::<usize>();
        self.digests.insert(reach.clone(), digest);
        digest
    }

    fn forget_digests(&mut self) {
        self.digests.clear();
        self.digest_bytes = 0;
    }

    /// Runs only where a stream needs the feed, so followers encode no policies.
    fn refresh(&mut self, table: &Table) {
        self.refresh_fleet(table);
        if !std::mem::replace(&mut self.current.policies, true) {
            let policies = table
                .policies()
                .map(|(prefix, policy)| (prefix, Some(policy)));
            self.replace_items(ItemKind::Policy, policies.collect());
        }
        if !std::mem::replace(&mut self.current.closures, true) {
            let closures = table.closures().map(|(prefix, _)| (prefix, None));
            self.replace_items(ItemKind::Closure, closures.collect());
        }
    }

    fn refresh_fleet(&mut self, table: &Table) {
        if std::mem::replace(&mut self.current.fleet, true) {
            return;
        }
        let slots = table.placement().closing_slots();
        self.closing_slots = slots.map(|(slot, _)| slot.number().into()).collect();
        let fleet = encode_placement(table.placement()).map(FleetMap::new);
        if fleet.as_ref() != self.fleet.as_deref() {
            self.fleet = fleet.map(Arc::new);
        }
    }

    fn replace_items(&mut self, kind: ItemKind, all: BTreeMap<&Arc<str>, Option<&Policy>>) {
        let keys = self.change_numbers.keys();
        let removed = keys.filter(|(of, prefix)| *of == kind && !all.contains_key(prefix));
        for key in removed.cloned().collect::<Vec<_>>() {
            self.set_item(key, None);
        }
        for (prefix, policy) in all {
            let key = (kind, Arc::clone(prefix));
            let content = ItemContent::new(&key, policy);
            self.set_item(key, Some(content));
        }
        let removed = self.items.values().filter(|it| it.content.is_none());
        if removed.count() > REMOVED_MAX {
            self.items.retain(|_, item| item.content.is_some());
            let items = &self.items;
            self.change_numbers.retain(|_, it| items.contains_key(it));
            self.forgotten_until = self.last_change;
        }
    }

    fn set_item(&mut self, key: ItemKey, content: Option<ItemContent>) {
        let number = self.change_numbers.get(&key);
        if number.is_some_and(|it| self.items[it].content == content) {
            return;
        }
        let before = number.and_then(|it| self.items.remove(it));
        let had_order = before.is_some_and(|item| {
            item.had_order || item.content.is_some_and(|it| !it.enforced_after.is_empty())
        });
        self.last_change += 1;
        self.change_numbers.insert(key.clone(), self.last_change);
        let item = FeedItem {
            key,
            content,
            had_order,
        };
        self.items.insert(self.last_change, item);
        self.forget_digests();
    }
}

impl FeedItem {
    /// A policy also concerns the locks that its enforced order names.
    fn content_for(&self, reach: &NameFilter) -> Option<&ItemContent> {
        let content = self.content.as_ref()?;
        let mut prefixes = content.enforced_after.iter().chain([&self.key.1]);
        prefixes.any(|it| reach.overlaps(it)).then_some(content)
    }
}

impl ItemContent {
    fn new(key: &ItemKey, policy: Option<&Policy>) -> Self {
        let encoded = policy.map_or_else(Bytes::new, |_| encode_item(&key.1, policy));
        let mut hasher = DefaultHasher::new();
        (key, &encoded).hash(&mut hasher);
        let enforced = policy.filter(|it| it.order_enforced);
        Self {
            encoded,
            hash: hasher.finish(),
            enforced_after: enforced.iter().flat_map(|it| &it.after).cloned().collect(),
        }
    }
}

fn encode_item(prefix: &str, policy: Option<&Policy>) -> Bytes {
    let item = v1::PolicyOfPrefix {
        prefix: prefix.to_owned(),
        policy: policy.map(Into::into),
    };
    item.encode_to_vec().into()
}
