//! Compares durable claims, consents and closures of the lock table with those of the reference model.

use std::sync::Arc;

use sidelock_table::command::{Closure, Command};
use sidelock_table::durable::view::DurableStage;
use sidelock_table::id::{ClaimRef, Revision};
use sidelock_table::reply::{DurableReply, Refusal, RenewedLease, Reply};
use sidelock_table::state::lock_table::StoredKey;
use sidelock_table::team::TeamClaimId;

use super::comparison::{Run, durable_reply_name};
use super::durable_schedule::IDENTITIES;
use super::outcome::plain_view;

impl Run {
    /// Why the table has refused a claim with the last vote that it needed. The reply to the vote does not say that.
    pub fn refusal_with_consent(&self, command: &Command) -> Option<Refusal> {
        let Command::Vote(vote) = command else {
            return None;
        };
        let mut pending = self.model.pending.iter();
        let voted = pending.find(|pending| pending.summary().info.claim_id == vote.claim_id)?;
        match self
            .table
            .durable_view(&TeamClaimId::without_team(voted.take.id()))?
            .stage
        {
            DurableStage::Ended { refusal, .. } => refusal,
            _ => None,
        }
    }

    pub fn compare_durable_claims(&mut self, command: &Command, reply: &Reply) {
        self.learn_revisions();
        for take in self.model.takes() {
            let view = self
                .table
                .durable_view(&TeamClaimId::without_team(take.id()))
                .map(plain_view);
            assert_eq!(
                view,
                self.model.view(take.id()),
                "left: the claim in the table, right: in the model"
            );
        }
        let ended = |key: &&StoredKey| matches!(key, StoredKey::EndedId(_));
        let ended = self.stored.keys().filter(ended).count();
        assert_eq!(ended, self.model.ended.len(), "ended ids");
        self.compare_timers();
        self.compare_consents();
        self.compare_closures();
        if let (Command::RenewLeases(renewals), Reply::LeasesRenewed(renewed)) = (command, reply) {
            for (renewal, renewed) in renewals.iter().zip(renewed) {
                self.check_renewal_reply(renewal.claim, *renewed);
            }
        }
        if self.model.leases().any(|(_, lease)| lease.is_min_hold) {
            self.count("durable: in its minimum hold");
        }
    }

    /// Compares the closures, the version of the table and its clock.
    fn compare_closures(&self) {
        let closures = self.table.closures();
        let closures: Vec<(Arc<str>, Closure)> = closures
            .map(|(prefix, closure)| (prefix.clone(), closure.clone()))
            .collect();
        let mut expected = self.model.closures.clone();
        expected.sort_by(|one, other| one.0.cmp(&other.0));
        assert_eq!(closures, expected);
        let counters = self.table.counters();
        assert_eq!(
            (counters.table_version, counters.clock_revision),
            (self.model.table_version, self.model.clock_revision)
        );
    }

    /// Whoever renews a claim by its id gets the numbers of this renewal.
    fn check_renewal_reply(&mut self, claim: ClaimRef, renewed: Option<RenewedLease>) {
        let leased = self.model.claim(claim);
        let Some(lease) = leased.and_then(|claim| claim.lease.as_ref()) else {
            return;
        };
        let reply = self
            .table
            .renewal_reply(&TeamClaimId::without_team(lease.take.id()), renewed);
        let numbers = match &reply {
            DurableReply::Renewed(view) => Some(RenewedLease {
                number: view.number,
                ttl_ms: view.ttl_ms,
                revision: view.revision,
            }),
            _ => None,
        };
        assert_eq!(numbers, renewed, "{reply:?}");
        self.count(durable_reply_name(&reply));
    }

    /// The model does not count revisions, but it must know when each claim has ended.
    fn learn_revisions(&mut self) {
        let command = self.model.revisions.len() - 1;
        let mut ended = std::mem::take(&mut self.model.ended);
        for ended in ended.iter_mut().filter(|ended| ended.revision.is_none()) {
            let view = self
                .table
                .durable_view(&TeamClaimId::without_team(ended.take.id()));
            let revision = view.expect("the id of an ended claim is known").revision;
            assert!(
                self.is_of_command(revision, command),
                "{ended:?} ended at {revision}"
            );
            ended.revision = Some(revision);
        }
        self.model.ended = ended;
    }

    fn is_of_command(&self, revision: Revision, command: usize) -> bool {
        let revisions = &self.model.revisions;
        let before = command
            .checked_sub(1)
            .map_or(Revision(0), |before| revisions[before]);
        before < revision && revision <= revisions[command]
    }

    fn compare_timers(&self) {
        let mut count = 0;
        for (claim, lease) in self.model.leases().filter(|(claim, _)| !claim.waits()) {
            count += 1;
            let timer = self.table.lease_timer(claim.name);
            let timer = timer.expect("a claim that holds has a timer");
            let (ttl_ms, command) = lease.timer();
            assert_eq!(
                (timer.number.0, timer.ttl_ms, timer.logged_age_ms),
                (lease.number, ttl_ms, lease.logged_age_ms()),
                "number, length and age of {lease:?}"
            );
            assert!(
                self.is_of_command(timer.renewed_at, command),
                "{timer:?} does not count from the last renewal of {lease:?}"
            );
        }
        assert_eq!(self.table.lease_timers().count(), count, "timers of leases");
    }

    /// Each validator is asked about the claims that it may decide.
    fn compare_consents(&mut self) {
        for identity in IDENTITIES.map(Arc::from) {
            let pending = self.table.pending_consents();
            let pending = pending.filter(|pending| pending.awaits_vote_of(&identity));
            let pending: Vec<ClaimRef> = pending.map(|pending| pending.claim).collect();
            let expected = self.model.pending.iter();
            let expected = expected.filter(|pending| pending.refused_vote(&identity).is_none());
            let mut expected: Vec<ClaimRef> = expected.map(|pending| pending.name).collect();
            expected.sort_unstable();
            assert_eq!(pending, expected, "the claims that {identity} may decide");
            if !pending.is_empty() {
                self.count("consents to decide");
            }
        }
    }
}
