//! Lets a command wait for earlier commands. Commands are numbered in the order of their arrival.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, Waker};

/// A set of commands. The gate is open for a command once no earlier one is in the set.
#[derive(Debug, Default)]
pub struct Gate {
    members: BTreeSet<u64>,
    /// One command can wait in several futures.
    waiters: BTreeMap<u64, Vec<Waker>>,
}

impl Gate {
    /// Returns false if the command is in the set already.
    pub fn join(&mut self, number: u64) -> bool {
        self.members.insert(number)
    }

    /// Wakes only the commands for which the gate opens. Waking all would cost quadratic time in a long pipeline.
    pub fn leave(&mut self, number: u64) {
        self.members.remove(&number);
        let first = self.members.first().copied().unwrap_or(u64::MAX);
        while let Some(waiter) = self.waiters.first_entry()
            && *waiter.key() <= first
        {
            waiter.remove().into_iter().for_each(Waker::wake);
        }
    }

    /// The command has finished, perhaps without waiting until the gate was open.
    pub fn forget(&mut self, number: u64) {
        self.waiters.remove(&number);
        self.leave(number);
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_open(&self, number: u64) -> bool {
        self.members.first().is_none_or(|first| *first >= number)
    }

    pub fn poll_open(&mut self, number: u64, waker: &Waker) -> Poll<()> {
        if self.is_open(number) {
            return Poll::Ready(());
        }
        let wakers = self.waiters.entry(number).or_default();
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
        Poll::Pending
    }
}
