//! The claims that wait for one lock, in order. Running totals avoid a loop over ten thousand waiters for each
//! decision.

use crate::claim::Mode;
use crate::collections::occupancy::Occupancy;
use crate::collections::rare::{HasEmpty, Rare};
use crate::id::ClaimRef;

/// How many waiters one chunk holds. A query reads the totals of all chunks and the waiters of one chunk. With 10,000
/// waiters these are about 80 totals and 128 waiters, which are adjacent in memory.
const CHUNK_LEN_MAX: usize = 128;

/// A position in a queue: by priority, then by arrival. No two claims of the table have the same position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    /// `PRIORITY_MAX + 1 - priority`, or 0 for a promoted claim: see `queue_scheduler.rs`.
    pub rank: u8,
    /// Counts the waiting claims of the table. Never reused.
    pub arrival: u64,
}

impl QueuePosition {
    pub(crate) const FIRST: Self = Self {
        rank: 0,
        arrival: 0,
    };
    pub(crate) const LAST: Self = Self {
        rank: u8::MAX,
        arrival: u64::MAX,
    };

    /// The smallest position behind this one.
    pub(crate) fn next(self) -> Self {
        Self {
            arrival: self.arrival + 1,
            ..self
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedClaim {
    pub position: QueuePosition,
    pub claim: ClaimRef,
    pub mode: Mode,
    /// Whether the claim may still be refused, depending on reports from sidecars; see
    /// [`crate::delegation::pending_tries`].
    pub is_try: bool,
    pub link: Link,
}

/// How the owner of a waiter connects this queue with other locks or claims, for the detection of deadlocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Link {
    #[default]
    None,
    /// The owner holds locks, and waits only here.
    Holds,
    /// The claim has several locks, or the owner has another waiting claim.
    Waits,
}

/// All waiters of one lock. Equal queues may be divided into different chunks. Only the run time depends on that.
#[derive(Debug, Clone, Default)]
pub struct LockQueue {
    /// No chunk is empty.
    chunks: Rare<Vec<QueueChunk>>,
}

impl HasEmpty for Vec<QueueChunk> {
    const EMPTY: &'static Self = &Vec::new();
}

#[derive(Debug, Clone)]
struct QueueChunk {
    /// Sorted by position.
    waiters: Vec<QueuedClaim>,
    totals: QueueTotals,
    /// The greatest link among the waiters.
    link_max: Link,
}

/// The total occupancy of some waiters, and the limits that they state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct QueueTotals {
    pub(crate) waiter_count: usize,
    pub(crate) occupancy: Occupancy,
    /// The occupancy of all waiters that are not tries.
    pub(crate) definite_occupancy: Occupancy,
    pub(crate) try_count: usize,
    definite_limits: LimitRange,
    try_limits: LimitRange,
}

/// The smallest and the greatest of some limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct LimitRange(Option<(u32, u32)>);

impl LimitRange {
    fn merge(&mut self, other: Self) {
        self.0 = match (self.0, other.0) {
            (Some(one), Some(other)) => Some((one.0.min(other.0), one.1.max(other.1))),
            (one, other) => one.or(other),
        };
    }

    fn other_than(self, own: u32) -> Option<u32> {
        let (least, greatest) = self.0?;
        [least, greatest].into_iter().find(|limit| *limit != own)
    }
}

impl QueueTotals {
    fn of(waiters: &[QueuedClaim]) -> Self {
        let mut totals = Self::default();
        waiters.iter().for_each(|waiter| totals.add(waiter));
        totals
    }

    fn add(&mut self, waiter: &QueuedClaim) {
        let limits = LimitRange(waiter.mode.limit().map(|limit| (limit, limit)));
        self.waiter_count += 1;
        self.occupancy.add(waiter.mode);
        if waiter.is_try {
            self.try_count += 1;
            self.try_limits.merge(limits);
        } else {
            self.definite_occupancy.add(waiter.mode);
            self.definite_limits.merge(limits);
        }
    }

    /// Subtracts a waiter that states no limit.
    fn remove(&mut self, waiter: &QueuedClaim) {
        self.waiter_count -= 1;
        self.occupancy.remove(waiter.mode);
        if waiter.is_try {
            self.try_count -= 1;
        } else {
            self.definite_occupancy.remove(waiter.mode);
        }
    }

    fn merge(&mut self, other: &Self) {
        self.waiter_count += other.waiter_count;
        self.occupancy = self.occupancy.plus(other.occupancy);
        self.definite_occupancy = self.definite_occupancy.plus(other.definite_occupancy);
        self.try_count += other.try_count;
        self.definite_limits.merge(other.definite_limits);
        self.try_limits.merge(other.try_limits);
    }

    /// A semaphore limit other than `own` that a waiter states. `tries` selects the tries; otherwise only other
    /// waiters count.
    pub(crate) fn other_limit(&self, own: u32, tries: bool) -> Option<u32> {
        let limits = if tries {
            self.try_limits
        } else {
            self.definite_limits
        };
        limits.other_than(own)
    }
}

impl QueueChunk {
    fn new(waiters: Vec<QueuedClaim>) -> Self {
        let totals = QueueTotals::of(&waiters);
        let mut chunk = Self {
            waiters,
            totals,
            link_max: Link::None,
        };
        chunk.update_link_max();
        chunk
    }

    fn update_link_max(&mut self) {
        self.link_max = self
            .waiters
            .iter()
            .map(|it| it.link)
            .max()
            .unwrap_or_default();
    }

    fn last(&self) -> Option<&QueuedClaim> {
        self.waiters.last()
    }
}

impl LockQueue {
    pub fn len(&self) -> usize {
        self.chunks.iter().map(|chunk| chunk.waiters.len()).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub fn claims(&self) -> impl Iterator<Item = &ClaimRef> {
        self.iter().map(|waiter| &waiter.claim)
    }

    /// All waiters, ordered by position.
    pub fn iter(&self) -> impl Iterator<Item = &QueuedClaim> {
        self.chunks.iter().flat_map(|chunk| &chunk.waiters)
    }

    pub fn first(&self) -> Option<&QueuedClaim> {
        self.chunks.first()?.waiters.first()
    }

    pub fn last(&self) -> Option<&QueuedClaim> {
        self.chunks.last()?.last()
    }

    /// How many waiters are ahead of a position.
    pub fn count_before(&self, position: QueuePosition) -> usize {
        self.totals_before(position).waiter_count
    }

    /// The waiters from `from` on and before `to`.
    pub(crate) fn range(
        &self,
        from: QueuePosition,
        to: QueuePosition,
    ) -> impl DoubleEndedIterator<Item = &QueuedClaim> {
        self.linked_range(from, to, Link::None)
    }

    /// The waiters of [`Self::range`] that have at least this link.
    pub(crate) fn linked_range(
        &self,
        from: QueuePosition,
        to: QueuePosition,
        link: Link,
    ) -> impl DoubleEndedIterator<Item = &QueuedClaim> {
        let (first, start) = self.locate(from);
        let (last, end) = self.locate(to);
        let chunks = self.chunks.iter().enumerate();
        let chunks = chunks.skip(first).take((last + 1).saturating_sub(first));
        let chunks = chunks.filter(move |(_, chunk)| chunk.link_max >= link);
        chunks.flat_map(move |(chunk_index, chunk)| {
            let start = if chunk_index == first { start } else { 0 };
            let end = if chunk_index == last {
                end
            } else {
                chunk.waiters.len()
            };
            let waiters = chunk.waiters[start.min(end)..end].iter();
            waiters.filter(move |waiter| waiter.link >= link)
        })
    }

    /// Has no effect unless a claim waits at this position.
    pub(crate) fn set_link(&mut self, position: QueuePosition, link: Link) {
        let (chunk_index, index) = self.locate(position);
        if let Some(chunks) = self.chunks.allocated_mut()
            && let Some(chunk) = chunks.get_mut(chunk_index)
            && chunk.waiters[index].position == position
            && std::mem::replace(&mut chunk.waiters[index].link, link) != link
        {
            chunk.update_link_max();
        }
    }

    /// The totals of all waiters ahead of a position.
    pub(crate) fn totals_before(&self, position: QueuePosition) -> QueueTotals {
        let (chunk_index, index) = self.locate(position);
        let mut totals = QueueTotals::default();
        for chunk in &self.chunks[..chunk_index] {
            totals.merge(&chunk.totals);
        }
        if let Some(chunk) = self.chunks.get(chunk_index) {
            chunk.waiters[..index]
                .iter()
                .for_each(|waiter| totals.add(waiter));
        }
        totals
    }

    pub(crate) fn has_tries(&self) -> bool {
        self.chunks.iter().any(|chunk| chunk.totals.try_count > 0)
    }

    /// The first try at `from` or behind it.
    pub(crate) fn next_try(&self, from: QueuePosition) -> Option<&QueuedClaim> {
        let (chunk_index, index) = self.locate(from);
        let chunks = self.chunks.iter().enumerate().skip(chunk_index);
        let mut chunks = chunks.filter(|(_, chunk)| chunk.totals.try_count > 0);
        chunks.find_map(|(found, chunk)| {
            let start = if found == chunk_index { index } else { 0 };
            chunk.waiters[start..].iter().find(|waiter| waiter.is_try)
        })
    }

    /// The position of the first waiter that does not fit beside these holders and the waiters ahead of it. Behind it
    /// no waiter fits either.
    pub(crate) fn first_blocked_position(
        &self,
        holders: Occupancy,
        limit: Option<u32>,
    ) -> QueuePosition {
        let mut occupancy = holders;
        for chunk in self.chunks.iter() {
            let all = occupancy.plus(chunk.totals.occupancy);
            let all_fit = chunk.last().is_some_and(|last| {
                let mut before = all;
                before.remove(last.mode);
                before.admits(last.mode, limit)
            });
            if all_fit {
                occupancy = all;
                continue;
            }
            for waiter in &chunk.waiters {
                if !occupancy.admits(waiter.mode, limit) {
                    return waiter.position;
                }
                occupancy.add(waiter.mode);
            }
        }
        QueuePosition::LAST
    }

    /// Returns false if the position is taken.
    pub(crate) fn insert(&mut self, waiter: QueuedClaim) -> bool {
        let (chunk_index, index) = self.locate(waiter.position);
        if chunk_index == self.chunks.len() {
            // Nearly every claim arrives at the end of the queue, so full chunks stay full.
            match self.chunks.make_mut().last_mut() {
                Some(chunk) if chunk.waiters.len() < CHUNK_LEN_MAX => {
                    chunk.waiters.push(waiter);
                    chunk.totals.add(&waiter);
                    chunk.link_max = chunk.link_max.max(waiter.link);
                }
                _ => self.chunks.make_mut().push(QueueChunk::new(vec![waiter])),
            }
            return true;
        }
        let chunk = &mut self.chunks.make_mut()[chunk_index];
        if chunk.waiters[index].position == waiter.position {
            return false;
        }
        chunk.waiters.insert(index, waiter);
        chunk.totals.add(&waiter);
        chunk.link_max = chunk.link_max.max(waiter.link);
        if chunk.waiters.len() > CHUNK_LEN_MAX {
            let rest = chunk.waiters.split_off(CHUNK_LEN_MAX / 2);
            chunk.totals = QueueTotals::of(&chunk.waiters);
            chunk.update_link_max();
            self.chunks
                .make_mut()
                .insert(chunk_index + 1, QueueChunk::new(rest));
        }
        true
    }

    pub(crate) fn remove(&mut self, position: QueuePosition) -> Option<QueuedClaim> {
        let (chunk_index, index) = self.locate(position);
        let chunk = self.chunks.allocated_mut()?.get_mut(chunk_index)?;
        if chunk.waiters[index].position != position {
            return None;
        }
        let waiter = chunk.waiters.remove(index);
        if waiter.mode.limit().is_some() {
            chunk.totals = QueueTotals::of(&chunk.waiters);
        } else {
            chunk.totals.remove(&waiter);
        }
        if waiter.link > Link::None {
            chunk.update_link_max();
        }
        if chunk.waiters.is_empty() {
            self.chunks.make_mut().remove(chunk_index);
        }
        if self.chunks.is_empty() {
            self.chunks = Rare::default(); // frees the memory, because most locks have no waiters
        }
        Some(waiter)
    }

    /// The chunk that contains or would contain a position, and the index within it. Behind the last waiter, the first
    /// number is the number of chunks.
    fn locate(&self, position: QueuePosition) -> (usize, usize) {
        let is_before =
            |chunk: &QueueChunk| chunk.last().is_some_and(|last| last.position < position);
        let chunk_index = self.chunks.partition_point(is_before);
        let index = self.chunks.get(chunk_index).map_or(0, |chunk| {
            chunk
                .waiters
                .partition_point(|waiter| waiter.position < position)
        });
        (chunk_index, index)
    }
}

impl PartialEq for LockQueue {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for LockQueue {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::id::{Seq, SessionId};

    fn position(number: u64) -> QueuePosition {
        QueuePosition {
            rank: u8::try_from(number % 3).expect("small"),
            arrival: number,
        }
    }

    fn waiter(number: u64) -> QueuedClaim {
        let (permits, limit) = (1, 3 + u32::try_from(number % 2).expect("small"));
        QueuedClaim {
            position: position(number),
            claim: ClaimRef {
                session: SessionId(1),
                seq: Seq(number),
            },
            mode: match number % 5 {
                0 => Mode::Exclusive,
                1 | 2 => Mode::Shared,
                _ => Mode::Semaphore { permits, limit },
            },
            link: Link::None,
            is_try: number.is_multiple_of(7),
        }
    }

    #[test]
    fn the_queue_is_sorted_and_its_totals_follow_every_change() {
        let (mut queue, mut plain) = (LockQueue::default(), BTreeMap::new());
        for turn in 0..20_000_u64 {
            let number = turn * 7_919 % 1_009;
            if turn * 13 % 7 < 3 {
                assert_eq!(
                    queue.remove(position(number)),
                    plain.remove(&position(number))
                );
            } else {
                let fresh = plain.insert(position(number), waiter(number)).is_none();
                assert_eq!(queue.insert(waiter(number)), fresh);
            }
            if turn % 97 > 0 {
                continue;
            }
            assert!(queue.iter().eq(plain.values()));
            assert_eq!(
                (queue.len(), queue.is_empty()),
                (plain.len(), plain.is_empty())
            );
            let (from, to) = (position(number / 2), position(number));
            let before: Vec<QueuedClaim> = plain.range(..to).map(|(_, waiter)| *waiter).collect();
            assert_eq!(queue.totals_before(to), QueueTotals::of(&before));
            assert_eq!(queue.count_before(to), before.len());
            let between = before.iter().filter(|waiter| waiter.position >= from);
            assert!(queue.range(from, to).eq(between.clone()));
            assert!(queue.range(from, to).rev().eq(between.rev()));
            let mut tries = plain.range(from..).map(|(_, waiter)| waiter);
            assert_eq!(queue.next_try(from), tries.find(|waiter| waiter.is_try));
        }
    }

    #[test]
    fn the_first_blocked_position_is_that_of_the_first_waiter_that_does_not_fit() {
        for exclusive in [0_u64, 1, 130, 299, 300] {
            let mut queue = LockQueue::default();
            for number in 0..300 {
                let mode = if number == exclusive {
                    Mode::Exclusive
                } else {
                    Mode::Shared
                };
                assert!(queue.insert(QueuedClaim {
                    position: QueuePosition {
                        rank: 1,
                        arrival: number,
                    },
                    mode,
                    ..waiter(number)
                }));
            }
            let end = queue.first_blocked_position(Occupancy::default(), None);
            let first = if exclusive == 0 { 1 } else { exclusive };
            let arrival = if first < 300 { first } else { u64::MAX };
            assert_eq!(end.arrival, arrival, "{exclusive}");
        }
    }
}
