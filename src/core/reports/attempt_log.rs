//! The failed attempts that sidecars have reported to this node, in the form of history records.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use sidelock_config::limits::{ATTEMPTS_KEPT_MAX, TRY_SERIES_GAP_MAX};
use sidelock_table::claim::EndCause;
use sidelock_table::collections::shares::EvictionOrder;
use sidelock_table::duration::millis_u32;
use sidelock_table::id::{ClaimId, ClaimRef, OwnerId, Revision, Seq, SessionId};
use sidelock_table::state::lock_table::{HistoryEvent, HistoryRecord};
use sidelock_table::state::record_details::{RecordDetails, RecordTime, saturate};
use sidelock_table::team::Team;
use sidelock_table::views::contention::FailedAttempts;
use sidelock_table::views::locks::{HistoryPage, HistoryQuery, HistoryView};

#[derive(Debug, Default)]
pub struct AttemptLog {
    /// The `claim` of a record has the session of its sidecar, and its series as seq.
    records: BTreeMap<Revision, HistoryRecord>,
    by_team: EvictionOrder<Revision>,
    /// The newest record of each series of tries.
    series: BTreeMap<ClaimRef, Revision>,
}

/// The least number of a record that is reported at this time. So a reader's cursor stays valid at the next leader.
pub fn first_number_at(unix_ms: u64) -> Revision {
    Revision(unix_ms.saturating_mul(1_000))
}

impl AttemptLog {
    /// Adds what a sidecar reports at `unix_ms`.
    pub fn add(
        &mut self,
        unix_ms: u64,
        session: SessionId,
        (identity, team): (&Arc<str>, Team),
        attempts: FailedAttempts,
    ) {
        let last = self.records.last_key_value().map_or(0, |(last, _)| last.0);
        let number = first_number_at(unix_ms).max(Revision(last + 1));
        let ago_ms = u64::try_from(attempts.ended_ago.as_millis()).ok();
        let mut record = HistoryRecord {
            log_index: 0,
            event: HistoryEvent::LeftQueue {
                cause: EndCause::Cancelled,
                cycle: Arc::default(),
            },
            details: RecordDetails {
                time: RecordTime::of_entry(unix_ms).earlier_by(ago_ms),
                waited_ms: millis_u32(attempts.duration),
                refused_tries: attempts.refused_tries,
                ..RecordDetails::default()
            },
            locks: Arc::new([attempts.lock]),
            claim: ClaimRef {
                session,
                seq: Seq(attempts.series),
            },
            info: attempts.info,
            identity: Arc::clone(identity),
            team,
        };
        if attempts.refused_tries > 0 {
            let id = self.continue_series(&mut record).unwrap_or_else(|| {
                ClaimId::parse(&format!("tries-{:x}", number.0)).expect("a valid id")
            });
            if record.info.owner == OwnerId::of(&record.info.claim_id) {
                record.info.owner = OwnerId::of(&id);
            }
            record.info.claim_id = id;
            self.series.insert(record.claim, number);
        }
        self.by_team.insert(&record.team, number, 1);
        self.records.insert(number, record);
        if self.records.len() > ATTEMPTS_KEPT_MAX
            && let Some(number) = self.by_team.next_victim().map(|(_, it)| *it)
            && let Some(oldest) = self.remove(number)
            && self.series.get(&oldest.claim) == Some(&number)
        {
            self.series.remove(&oldest.claim);
        }
    }

    fn remove(&mut self, number: Revision) -> Option<HistoryRecord> {
        let record = self.records.remove(&number)?;
        self.by_team.remove(&record.team, &number, 1);
        Some(record)
    }

    /// Moves the earlier tries of the same series into `record`, and returns their id. `None` if a new series begins.
    fn continue_series(&mut self, record: &mut HistoryRecord) -> Option<ClaimId> {
        let number = *self.series.get(&record.claim)?;
        let (earlier, later) = (self.records.get(&number)?.details, &mut record.details);
        let added_ms = later
            .time
            .unix_ms()?
            .saturating_sub(earlier.time.unix_ms()?);
        let gap_ms = added_ms.saturating_sub(later.waited_ms.into());
        if u128::from(gap_ms) > TRY_SERIES_GAP_MAX.as_millis() {
            return None;
        }
        later.waited_ms = earlier.waited_ms.saturating_add(saturate(added_ms));
        later.refused_tries = earlier.refused_tries.saturating_add(later.refused_tries);
        Some(self.remove(number)?.info.claim_id)
    }

    /// One page of records, in the order of their last reports.
    pub fn page(&self, query: &HistoryQuery) -> HistoryPage {
        let newer = self
            .records
            .range((Bound::Excluded(query.after), Bound::Unbounded));
        let records: Vec<HistoryView> = newer
            .filter(|(_, record)| query.selects(record))
            .take(query.limit)
            .map(|(number, record)| HistoryView::new(*number, record.clone()))
            .collect();
        HistoryPage {
            up_to: records.last().map_or(query.after, |last| last.revision),
            dropped_up_to: Revision(0),
            has_more: records.len() == query.limit,
            records,
        }
    }
}
