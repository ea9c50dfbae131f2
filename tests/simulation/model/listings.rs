//! Lists each session again and again, one claim for each command, and compares the result with a snapshot taken at once.

use std::collections::BTreeMap;

use sidelock_table::Table;
use sidelock_table::effect::Effect;
use sidelock_table::id::SessionId;
use sidelock_table::views::session_listing::{ListingStep, SessionListing};

#[derive(Default)]
pub struct Listings(BTreeMap<SessionId, SessionListing>);

impl Listings {
    /// Returns the number of finished listings that took several steps.
    pub fn step(&mut self, table: &Table, effects: &[Effect]) -> u64 {
        for (id, _) in table.sessions() {
            self.0.entry(id).or_insert_with(|| SessionListing::new(id));
        }
        let mut long_count = 0;
        self.0.retain(|id, listing| {
            let named = effects.iter().filter_map(Effect::claim);
            let named = named.filter(|it| it.session == *id && !it.is_durable());
            listing.record_changes(named.map(|it| it.seq));
            let listed = match listing.step(table, 1) {
                ListingStep::Unfinished => return true,
                ListingStep::SessionEnded => None,
                ListingStep::Finished(mut listed) => {
                    long_count += u64::from(listed.claims.len() > 1);
                    listed.header.claims = listed.claims.into_values().collect();
                    Some(listed.header)
                }
            };
            assert_eq!(listed, table.session_snapshot(*id), "a listing is stale");
            false
        });
        long_count
    }
}
