//! The open streams with which a claim ends.

use crate::service::Binding;
use sidelock_mutants::{self as mutants, Mutant};

#[derive(Debug, Default)]
pub struct Bindings {
    streams: u32,
    /// How many of them keep the claim alive without renewals.
    keeping: u32,
}

impl Bindings {
    pub fn is_bound(&self) -> bool {
        self.streams > 0
    }

    /// Whether the claim needs no renewals.
    pub fn keep_alive(&self) -> bool {
        self.keeping > 0
    }

    pub fn add(&mut self, binding: Binding) {
        self.streams += 1;
        self.keeping += u32::from(keeps_alive(binding));
    }

    pub fn add_all(&mut self, other: &Self) {
        self.streams += other.streams;
        self.keeping += other.keeping;
    }

    pub fn remove(&mut self, binding: Binding) {
        self.streams = self.streams.saturating_sub(1);
        self.keeping = self.keeping.saturating_sub(keeps_alive(binding).into());
    }
}

fn keeps_alive(binding: Binding) -> bool {
    binding == Binding::KeepsAlive || mutants::is_active(Mutant::FrozenAppKept)
}
