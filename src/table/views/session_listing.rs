//! Reads the snapshot of a session in small steps, while the table applies commands in between: rule S17.

use std::collections::{BTreeMap, BTreeSet};

use super::session_snapshot::{ClaimSnapshot, SessionSnapshot};
use crate::id::{ClaimRef, Generation, Seq, SessionId};
use crate::state::lock_table::Table;
use sidelock_mutants::{self as mutants, Mutant};

#[derive(Debug)]
pub struct SessionListing {
    session: SessionId,
    /// The session's process and its last operation at the previous step.
    last_operation: Option<(Generation, Seq)>,
    /// The first claim that is not read yet. `None` once all are.
    unread: Option<Seq>,
    /// Claims that must be read again.
    changed: BTreeSet<Seq>,
    claims: BTreeMap<Seq, ClaimSnapshot>,
}

/// Equals [`Table::session_snapshot`] at the time of the last step.
#[derive(Debug)]
pub struct ListedSession {
    /// Has no claims.
    pub header: SessionSnapshot,
    pub claims: BTreeMap<Seq, ClaimSnapshot>,
}

#[derive(Debug)]
pub enum ListingStep {
    Unfinished,
    Finished(ListedSession),
    SessionEnded,
}

impl SessionListing {
    pub fn new(session: SessionId) -> Self {
        Self {
            session,
            last_operation: None,
            unread: Some(Seq(0)),
            changed: BTreeSet::new(),
            claims: BTreeMap::new(),
        }
    }

    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Must be called for each claim of the session that an effect has named since the previous step.
    pub fn record_changes(&mut self, claims: impl IntoIterator<Item = Seq>) {
        if !mutants::is_active(Mutant::ListedClaimsStale) {
            self.changed.extend(claims);
        }
    }

    /// Reads at most `count` claims.
    pub fn step(&mut self, table: &Table, count: usize) -> ListingStep {
        let Some(header) = table.session_header(self.session) else {
            return ListingStep::SessionEnded;
        };
        let last_operation = Some((header.generation, header.last_seq));
        if self.last_operation != last_operation {
            // An operation changes claims without an effect. Only the last few of an earlier stream can still commit.
            (self.last_operation, self.unread) = (last_operation, Some(Seq(0)));
        }
        match self.unread {
            Some(first) => self.read_page(table, first, count),
            None => self.read_changed(table, count),
        }
        if self.unread.is_some() || !self.changed.is_empty() {
            return ListingStep::Unfinished;
        }
        let claims = std::mem::take(&mut self.claims);
        ListingStep::Finished(ListedSession { header, claims })
    }

    fn read_page(&mut self, table: &Table, first: Seq, count: usize) {
        let mut claims = table.claims_from(self.claim_ref(first));
        let page = claims.by_ref().take(count);
        let page = page.map(|(name, claim)| (name.seq, table.claim_snapshot(name, claim)));
        let page: BTreeMap<Seq, ClaimSnapshot> = page.collect();
        self.unread = claims.next().map(|(name, _)| name.seq);
        // After a restart, the list can have claims that an operation has ended.
        let listed = self.claims.range(first..).map(|(seq, _)| *seq);
        let listed = listed.take_while(|seq| self.unread.is_none_or(|end| *seq < end));
        let ended = listed.filter(|seq| !page.contains_key(seq));
        self.changed.extend(ended);
        self.claims.extend(page);
    }

    fn read_changed(&mut self, table: &Table, count: usize) {
        for _ in 0..count {
            let Some(seq) = self.changed.pop_first() else {
                return;
            };
            let name = self.claim_ref(seq);
            match table.claim(name) {
                Some(claim) => self.claims.insert(seq, table.claim_snapshot(name, claim)),
                None => self.claims.remove(&seq),
            };
        }
    }

    fn claim_ref(&self, seq: Seq) -> ClaimRef {
        let session = self.session;
        ClaimRef { session, seq }
    }
}
