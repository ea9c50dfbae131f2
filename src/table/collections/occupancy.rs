//! How much of a lock some claims take, and which semaphore limits they state.

use crate::claim::Mode;
use crate::collections::rare::{HasEmpty, Rare};

/// How much of one lock some claims take: its holders, or its holders and the waiters ahead of a position.
///
/// A waiter counts like a holder for all claims behind it. This rule keeps writers from starving, and a claim over
/// several locks from losing its position in any queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Occupancy {
    exclusive: u32,
    shared: u32,
    permits: u64,
}

/// The limits that live semaphore claims of one lock state, each with the number of these claims. There can be more
/// than one only after a policy changed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct SemaphoreLimits(Rare<Vec<(u32, u32)>>);

impl HasEmpty for Vec<(u32, u32)> {
    const EMPTY: &'static Self = &Vec::new();
}

impl Occupancy {
    pub(crate) fn of(mode: Mode) -> Self {
        let mut occupancy = Self::default();
        occupancy.add(mode);
        occupancy
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            exclusive: self.exclusive + other.exclusive,
            shared: self.shared + other.shared,
            permits: self.permits + other.permits,
        }
    }

    /// `part` must be included in `self`.
    pub(crate) fn minus(self, part: Self) -> Self {
        Self {
            exclusive: self.exclusive - part.exclusive,
            shared: self.shared - part.shared,
            permits: self.permits - part.permits,
        }
    }

    pub(crate) fn shared_count(self) -> usize {
        self.shared as usize
    }

    pub(crate) fn add(&mut self, mode: Mode) {
        match mode {
            Mode::Exclusive => self.exclusive += 1,
            Mode::Shared => self.shared += 1,
            Mode::Semaphore { permits, .. } => self.permits += u64::from(permits),
        }
    }

    pub(crate) fn remove(&mut self, mode: Mode) {
        match mode {
            Mode::Exclusive => self.exclusive -= 1,
            Mode::Shared => self.shared -= 1,
            Mode::Semaphore { permits, .. } => self.permits -= u64::from(permits),
        }
    }

    /// Whether a claim of this mode fits beside these claims. A waiter that requested more permits than a later limit
    /// allows needs all permits of the new limit.
    pub(crate) fn admits(self, mode: Mode, limit: Option<u32>) -> bool {
        let no_exclusive = self.exclusive == 0;
        match mode {
            Mode::Exclusive => no_exclusive && self.shared == 0 && self.permits == 0,
            Mode::Shared => no_exclusive && self.permits == 0,
            Mode::Semaphore {
                permits,
                limit: stated_limit,
            } => {
                let limit = limit.unwrap_or(stated_limit);
                let need = u64::from(permits.min(limit));
                no_exclusive && self.shared == 0 && self.permits + need <= u64::from(limit)
            }
        }
    }

    /// Whether a claim of this mode fits beside these claims under any limit.
    pub(crate) fn is_clear_for(self, mode: Mode) -> bool {
        match mode {
            Mode::Shared => self.exclusive == 0 && self.permits == 0,
            Mode::Exclusive | Mode::Semaphore { .. } => {
                self.exclusive == 0 && self.shared == 0 && self.permits == 0
            }
        }
    }

    /// Whether no claim of any mode fits beside these claims, so that a search can stop here.
    pub(crate) fn is_full(self, limit: Option<u32>) -> bool {
        self.exclusive > 0
            || (self.shared > 0 && self.permits > 0)
            || (self.permits > 0 && limit.is_some_and(|limit| self.permits >= u64::from(limit)))
    }
}

impl SemaphoreLimits {
    pub(crate) fn smallest(&self) -> Option<u32> {
        self.0.first().map(|(limit, _)| *limit)
    }

    /// The smallest limit other than this one.
    pub(crate) fn other_than(&self, limit: u32) -> Option<u32> {
        let mut limits = self.0.iter().map(|(limit, _)| *limit);
        limits.find(|other| *other != limit)
    }

    /// Whether the claims state different limits.
    pub(crate) fn has_conflict(&self) -> bool {
        self.0.len() > 1
    }

    pub(crate) fn add(&mut self, mode: Mode) {
        let Mode::Semaphore { limit, .. } = mode else {
            return;
        };
        match self.0.binary_search_by_key(&limit, |(limit, _)| *limit) {
            Ok(at) => self.0.make_mut()[at].1 += 1,
            Err(at) => self.0.make_mut().insert(at, (limit, 1)),
        }
    }

    pub(crate) fn remove(&mut self, mode: Mode) {
        let Mode::Semaphore { limit, .. } = mode else {
            return;
        };
        if let Ok(at) = self.0.binary_search_by_key(&limit, |(limit, _)| *limit) {
            self.0.make_mut()[at].1 -= 1;
            if self.0[at].1 == 0 {
                self.0.make_mut().remove(at);
            }
        }
        if self.0.is_empty() {
            self.0 = Rare::default(); // frees the memory, because most locks are not semaphores
        }
    }
}
