//! Round-robin queueing (Nagle, RFC 970) with two priorities.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

/// After this many urgent items, a normal one gets a turn. With strict priority, one key with endless urgent items would
/// starve the normal items of all others.
const URGENT_STREAK_MAX: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Urgency {
    Urgent,
    Normal,
}

/// One queue for each key. The items of a key keep their order, and the keys take turns. A key is as urgent as its first item.
#[derive(Debug)]
pub(crate) struct FairQueue<K, T> {
    /// No queue is empty.
    queues: BTreeMap<K, KeyQueue<T>>,
    /// Each key of `queues` is in one of these, by [`Urgency`].
    turns: [VecDeque<K>; 2],
    urgent_streak: usize,
    len: usize,
    weight: usize,
}

#[derive(Debug)]
struct KeyQueue<T> {
    /// Each with its weight.
    items: VecDeque<(Urgency, usize, T)>,
    weight: usize,
}

impl<K, T> Default for FairQueue<K, T> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            turns: Default::default(),
            urgent_streak: 0,
            len: 0,
            weight: 0,
        }
    }
}

impl<K: Ord + Copy, T> FairQueue<K, T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Whether the items weigh at least `total_max`, and this key has at least an equal share of that weight.
    pub(crate) fn exceeds_share(&self, key: K, total_max: usize) -> bool {
        let has_share = |own: &KeyQueue<T>| own.weight * self.queues.len() >= total_max;
        self.weight >= total_max && self.queues.get(&key).is_some_and(has_share)
    }

    /// The weight counts only for [`Self::exceeds_share`].
    pub(crate) fn push(&mut self, key: K, urgency: Urgency, weight: usize, item: T) {
        let queue = self.queues.entry(key).or_insert_with(|| {
            self.turns[urgency as usize].push_back(key);
            let items = VecDeque::new();
            KeyQueue { items, weight: 0 }
        });
        queue.items.push_back((urgency, weight, item));
        queue.weight += weight;
        self.weight += weight;
        self.len += 1;
    }

    pub(crate) fn pop(&mut self) -> Option<(K, T)> {
        let key = self.next_turn()?;
        let Entry::Occupied(mut queue) = self.queues.entry(key) else {
            unreachable!("a key with a turn has a queue");
        };
        let (_, weight, item) = queue.get_mut().items.pop_front()?;
        queue.get_mut().weight -= weight;
        match queue.get().items.front() {
            Some((urgency, ..)) => self.turns[*urgency as usize].push_back(key),
            None => drop(queue.remove()),
        }
        self.weight -= weight;
        self.len -= 1;
        Some((key, item))
    }

    /// All items. Those of one key are in order.
    pub(crate) fn into_items(self) -> impl Iterator<Item = T> {
        let items = self.queues.into_values().flat_map(|queue| queue.items);
        items.map(|(_, _, item)| item)
    }

    fn next_turn(&mut self) -> Option<K> {
        let [urgent, normal] = &mut self.turns;
        if urgent.is_empty() || normal.is_empty() {
            self.urgent_streak = 0;
            return urgent.pop_front().or_else(|| normal.pop_front());
        }
        if self.urgent_streak == URGENT_STREAK_MAX {
            self.urgent_streak = 0;
            return normal.pop_front();
        }
        self.urgent_streak += 1;
        urgent.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key of an item is its letter, and capital letters are urgent.
    fn queue_of(items: &str) -> FairQueue<char, char> {
        let mut queue = FairQueue::default();
        for item in items.chars() {
            let urgency = match item.is_ascii_uppercase() {
                true => Urgency::Urgent,
                false => Urgency::Normal,
            };
            queue.push(item.to_ascii_lowercase(), urgency, 1, item);
        }
        queue
    }

    fn served(items: &str) -> String {
        let mut queue = queue_of(items);
        let served = std::iter::from_fn(|| queue.pop()).map(|(_, item)| item);
        let served = served.collect();
        assert!(queue.len() == 0 && queue.queues.is_empty());
        served
    }

    #[test]
    fn keys_take_turns() {
        assert_eq!(served("aaaabbc"), "abcabaa");
    }

    #[test]
    fn an_urgent_item_passes_other_keys_but_not_its_own() {
        assert_eq!(served("abcD"), "Dabc");
        assert_eq!(served("abcA"), "aAbc");
    }

    #[test]
    fn urgent_items_leave_every_fourth_turn_to_the_others() {
        assert_eq!(served("AAAAAAAbc"), "AAAbAAAcA");
    }

    #[test]
    fn only_long_queues_exceed_their_share() {
        let queue = queue_of("aaaaaabbbc");
        let exceeding = |max| ['a', 'b', 'c', 'd'].map(|key| queue.exceeds_share(key, max));
        assert_eq!(exceeding(11), [false; 4]);
        assert_eq!(exceeding(10), [true, false, false, false]);
        assert_eq!(exceeding(9), [true, true, false, false]);
    }

    #[test]
    fn one_heavy_item_can_exceed_the_share() {
        let mut queue = queue_of("aaa");
        queue.push('b', Urgency::Normal, 9, 'b');
        assert!(queue.exceeds_share('b', 10) && !queue.exceeds_share('a', 10));
    }
}
