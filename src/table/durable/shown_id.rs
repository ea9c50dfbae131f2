//! The part of a durable claim's id that others may see.

use crate::command::Acquire;
use crate::id::{ClaimId, ClaimRef, OwnerId, Revision};
use sidelock_mutants::{self as mutants, Mutant};

/// Others see at most this many characters of the claim id, and at most half of it.
const SHOWN_ID_CHARS: usize = 8;

impl ClaimId {
    /// Cuts this id to the part that others may see, wherever it occurs in a text for logs or traces.
    pub fn redact(&self, text: &str) -> String {
        text.replace(self.as_str(), &format!("{}~", self.shown_part()))
    }

    /// Whether this id has the form in which others see a claim, or vote on it.
    pub fn has_shown_form(&self) -> bool {
        self.as_str()
            .rsplit_once('~')
            .is_some_and(|(part, numbers)| {
                part.len() <= SHOWN_ID_CHARS
                    && numbers.split('.').all(|it| it.parse::<u64>().is_ok())
            })
    }

    fn shown_part(&self) -> &str {
        let id = self.as_str();
        &id[..SHOWN_ID_CHARS.min(id.len() / 2)]
    }
}

/// The claim id is a key to the claim. Others see its beginning, and a number that makes it unique.
pub fn shown_id(id: &ClaimId, requested_at: Revision) -> ClaimId {
    let shown = match shows_whole_id() {
        true => id.as_str(),
        false => id.shown_part(),
    };
    ClaimId::parse(&format!("{shown}~{requested_at}")).expect("a part of an id is short")
}

/// The request as others see it.
pub(super) fn with_shown_id(acquire: &Acquire, claim: ClaimRef) -> Acquire {
    let mut acquire = acquire.clone();
    let shown = shown_id(&acquire.info.claim_id, claim.durable_revision());
    if acquire.info.owner == OwnerId::of(&acquire.info.claim_id) {
        acquire.info.owner = OwnerId::of(&shown);
    }
    acquire.info.claim_id = shown;
    acquire
}

fn shows_whole_id() -> bool {
    mutants::is_active(Mutant::WholeIdShown)
}
