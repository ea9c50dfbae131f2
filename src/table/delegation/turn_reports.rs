//! Applies what a sidecar has done in a [turn](super::turns). History gets the same records as for grants and releases in the cluster.

use std::sync::Arc;

use crate::apply::claim_lifecycle::EndDetails;
use crate::claim::{EndCause, LockRequest, Mode};
use crate::collections::holders::Holder;
use crate::command::{EndedClaim, ServedWaiter, TurnReport};
use crate::id::{ClaimRef, Token};
use crate::reply::OperationReply;
use crate::state::apply_context::ApplyContext;
use crate::state::delegation_state::DelegationState;
use crate::state::lock_table::{ClaimRecord, ClaimStage, HistoryEvent, Table};
use crate::state::record_details::{RecordTime, saturate};

impl Table {
    /// Applies [`crate::command::Operation::ReportTurn`].
    pub(crate) fn report_turn(
        &mut self,
        context: &mut ApplyContext,
        turn: ClaimRef,
        report: &TurnReport,
    ) -> OperationReply {
        let time = self.time_in_turn(context.time, turn, report.turn_age_ms);
        if let Some(ended) = report.ended.as_ref().filter(|_| self.is_turn(turn)) {
            self.record_end_in_turn(context, turn, ended, time);
        }
        let Some(next) = report.next else {
            return OperationReply::Acknowledged;
        };
        let waiter = ClaimRef {
            seq: next.claim,
            ..turn
        };
        if self.can_be_served(turn, waiter, next.token) {
            self.record_grant_in_turn(context, waiter, next, time);
            self.serve_waiter(context, turn, waiter, next.token);
        } else if waiter != turn && self.claim(waiter).is_some_and(|it| it.locks.len() == 1) {
            self.end_after_break(context, waiter, next);
        }
        OperationReply::Acknowledged
    }

    fn can_be_served(&self, turn: ClaimRef, waiter: ClaimRef, token: Token) -> bool {
        let Some(DelegationState::Granted { block, .. }) = self.delegation_state(turn) else {
            return false;
        };
        let held = &self.claims[&turn].locks[0];
        self.is_turn(turn)
            && held.mode == Mode::Exclusive
            && self.position_for_turn(waiter).is_some()
            && self.claims[&waiter].locks[0].name == held.name
            && (block.first()..=block.last()).contains(&Some(token))
            && self
                .lock(&held.name)
                .is_some_and(|it| it.newest_tokens.any < Some(token))
    }

    /// A turn has room for one holder, so it goes on showing its last writer while readers hold the lock.
    fn serve_waiter(
        &mut self,
        context: &mut ApplyContext,
        turn: ClaimRef,
        waiter: ClaimRef,
        token: Token,
    ) {
        let claim = ClaimRecord::clone(&self.claims[&waiter]);
        let details = EndDetails {
            is_recorded: false,
            ..EndDetails::new(EndCause::Released)
        };
        self.end_claim(context, waiter, details);
        let arrival = claim.position().map_or(0, |it| it.arrival);
        self.count_overtakes(context, &claim.locks, claim.info.priority, arrival);
        if claim.locks[0].mode == Mode::Exclusive {
            self.replace_holder(turn, claim, token);
        }
    }

    /// The sidecar has served this claim before it learned of a break, and the break has missed the claim, because reserved places
    /// had moved it back. The claim ends, whatever the table has granted it since. History gets the token that the app has seen.
    fn end_after_break(
        &mut self,
        context: &mut ApplyContext,
        waiter: ClaimRef,
        served: ServedWaiter,
    ) {
        let claim = &self.claims[&waiter];
        let (info, locks) = (claim.info.clone(), claim.locks.clone());
        self.end_silently(context, waiter, EndCause::GrantTooLate);
        let tokens: Arc<[Token]> = Arc::new([served.token]);
        let ended = HistoryEvent::Ended {
            tokens: tokens.clone(),
            cause: EndCause::Broken,
            waited_ms: Some(served.waited_ms),
            held_ms: Some(0),
            note: "its sidecar granted this claim before it learned of the break".into(),
        };
        for event in [HistoryEvent::Granted { tokens }, ended] {
            self.append_record(context, waiter, info.clone(), locks.clone(), event);
        }
    }

    fn record_end_in_turn(
        &mut self,
        context: &mut ApplyContext,
        turn: ClaimRef,
        ended: &EndedClaim,
        time: RecordTime,
    ) {
        let name = self.claims[&turn].locks[0].name.clone();
        let locks = Arc::new([LockRequest {
            name,
            mode: ended.mode,
        }]);
        let event = HistoryEvent::Ended {
            tokens: Arc::new([ended.token]),
            cause: ended.cause,
            waited_ms: Some(ended.waited_ms),
            held_ms: Some(ended.held_ms),
            note: Arc::default(),
        };
        let revision = self.append_record(context, turn, ended.info.clone(), locks, event);
        self.add_details(revision, |record| record.time = time);
    }

    fn record_grant_in_turn(
        &mut self,
        context: &mut ApplyContext,
        waiter: ClaimRef,
        served: ServedWaiter,
        time: RecordTime,
    ) {
        let tokens = Arc::new([served.token]);
        let revision = self.record_event(context, waiter, HistoryEvent::Granted { tokens });
        self.add_details(revision, |record| {
            record.time = time;
            record.waited_ms = saturate(served.waited_ms);
            record.is_delegation = true;
        });
    }

    /// Many reports share one log entry, whose time is later than theirs.
    fn time_in_turn(&self, entry: RecordTime, turn: ClaimRef, age_ms: u64) -> RecordTime {
        let Some(ClaimStage::Holding { granted_at, .. }) = self.claim(turn).map(|it| &it.stage)
        else {
            return entry;
        };
        match (
            entry,
            self.history.get(granted_at).map(|it| it.details.time),
        ) {
            (RecordTime::At(now), Some(RecordTime::At(start))) => {
                RecordTime::At(start.saturating_add(age_ms).min(now))
            }
            _ => entry,
        }
    }

    /// From now on, the turn shows this claim as its holder. Its number and the revision of its grant stay.
    fn replace_holder(&mut self, turn: ClaimRef, waiter: ClaimRecord, token: Token) {
        let mut claim = self.remove_claim(turn);
        (claim.info, claim.extras) = (waiter.info, waiter.extras);
        if let ClaimStage::Holding { tokens, .. } = &mut claim.stage {
            *tokens = Arc::new([token]);
        }
        let lock = self.lock_or_insert(&claim.locks[0].name);
        if let Some(holder) = lock.holders.remove(&turn) {
            lock.holders.insert(Holder { token, ..holder });
        }
        lock.newest_tokens.record_grant(Mode::Exclusive, token);
        self.add_claim(turn, claim);
    }
}
