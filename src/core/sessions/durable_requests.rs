//! Answers the requests of sidecars about durable claims. Whoever knows the id of such a claim may act on it, if the sidecar
//! [reaches the id](sidelock_table::Table::find_id), and may claim all its locks or has the identity that took it.

use std::sync::Arc;
use std::time::Duration;

use super::calls::{CallHandler, CallingSidecar, proposal_error};
use super::replies::{ReplyResult, read_error};
use super::table_reader::ClaimPlace;
use crate::auth::access::Rights;
use crate::auth::rules::Right;
use crate::auth::{holder_rights, redact};
use sidelock_mutants::{self as mutants, Mutant};
use sidelock_table::claim::{EndCause, LockRequest};
use sidelock_table::command::{
    Change, Command, Compare, ConsentVote, DurableRelease, LeaseRenewal, Take, Transaction,
};
use sidelock_table::durable::key_view::LONGEST_TTL_MS;
use sidelock_table::durable::lease::LeaseState;
use sidelock_table::durable::view::{DurableStage, DurableView};
use sidelock_table::id::{ClaimId, RenewalNumber, Revision, SessionId};
use sidelock_table::reply::{DurableReply, Refusal, RenewedLease, Reply as TableReply, VoteReply};
use sidelock_table::team::{Team, TeamClaimId};
use sidelock_table::version::Feature;
use sidelock_wire::convert::durable::DurableRequest;
use sidelock_wire::v1;
use sidelock_wire::v1::query_reply::Reply;

/// How often and for how long to look whether a new cluster has the newest table version.
const FINALIZE_CHECK_INTERVAL: Duration = Duration::from_millis(20);
const FINALIZE_CHECKS: usize = 100;
/// A long poll behind other waiters first waits this long. On a hot lock, a commit then saves it a round of heartbeats.
const COMMIT_WAIT: Duration = Duration::from_millis(50);

/// A renewal of the last lease gives its sidecar a safe time, but moves the end of the lease by a commit time. It does so only until
/// the lease ends this long after the maximum hold time.
const LAST_LEASE_SLIP_MS: u32 = 250;

const UNFINISHED_UPGRADE: &str =
    "some nodes may run an earlier release: finish the upgrade with `sidelock cluster finalize`";

type DurableResult = Result<DurableReply, v1::QueryError>;

impl CallHandler {
    pub(super) async fn execute_durable(
        &self,
        request: v1::DurableRequest,
        caller: &CallingSidecar,
    ) -> ReplyResult {
        let rights = &caller.rights;
        let request = DurableRequest::try_from(request).map_err(|_| v1::QueryError::Invalid)?;
        let reply = match request {
            DurableRequest::Take(take) => self.take(*take, rights, caller.session).await,
            DurableRequest::Get {
                id,
                after_revision,
                wait_ms,
            } => {
                let wait = Duration::from_millis(wait_ms.into());
                self.get(&id, caller, (after_revision, wait)).await
            }
            DurableRequest::Renew {
                id,
                ttl_ms,
                value,
                is_confirmation,
            } => {
                let id = self.find_claim(&id, caller).await?;
                let ttl_ms = Some(ttl_ms).filter(|ms| *ms > 0);
                self.renew(&id, ttl_ms, value, is_confirmation).await
            }
            DurableRequest::Release(release) => {
                let team = self.find_claim(&release.id, caller).await?.team;
                self.release(DurableRelease { team, ..release }).await
            }
            // Validators need no rule, but a valid credential.
            DurableRequest::Vote(_) | DurableRequest::ListConsents if rights.is_lapsed() => {
                Err(v1::QueryError::Forbidden)
            }
            DurableRequest::Vote(vote) => {
                let identity = caller.identity().clone();
                self.vote(ConsentVote { identity, ..vote }).await
            }
            DurableRequest::Transact(transaction) => {
                let compares = transaction.compares.clone();
                let is_read = transaction.changes.is_empty();
                let reply = self.transact(*transaction, rights, caller.session).await?;
                Ok(self.without_delegations(reply, &compares, is_read).await)
            }
            DurableRequest::ListConsents => {
                self.ensure_linearizable().await?;
                let pending = self.reader.consents_for(caller.identity());
                Ok(DurableReply::Consents(pending))
            }
        };
        let mut reply = reply?;
        if let DurableReply::Refused(refusal) = &reply {
            self.proposer.telemetry().record_refusal(refusal);
        }
        if let DurableReply::Keys(reply) = &mut reply {
            self.reader.fill_key_times(&mut reply.keys);
        }
        if let DurableReply::Found(claim) | DurableReply::Renewed(claim) = &mut reply {
            self.reader.fill_claim_times(claim);
        }
        let mut reply = v1::DurableReply::from(&reply);
        redact::durable_reply(rights, &mut reply);
        Ok(Reply::Durable(reply))
    }

    async fn take(
        &self,
        mut take: Take,
        rights: &Rights,
        session: Option<SessionId>,
    ) -> DurableResult {
        check_locks(&take.acquire.locks, rights)?;
        if take.hold_max_ms.is_some() && !self.has_feature(Feature::ClaimHoldLimits).await {
            let text =
                format!("a durable claim cannot have `max_hold_ms` yet: {UNFINISHED_UPGRADE}");
            return Ok(DurableReply::Refused(Refusal::Invalid(text.into())));
        }
        let hold_max_ms = self.reader.hold_max_ms(&take);
        take.ttl_ms = take.ttl_ms.min(hold_max_ms.unwrap_or(u32::MAX));
        // A stream without a session has just reached this node, or is about to leave it.
        take.session = session.ok_or(v1::QueryError::NotLeader)?;
        let (reply, queued) = self.propose_timed(Command::Take(Box::new(take))).await?;
        Ok(with_queue_time(reply, queued))
    }

    async fn vote(&self, vote: ConsentVote) -> DurableResult {
        self.ensure_linearizable().await?;
        let resolved = self
            .reader
            .read(|table| table.resolve_vote_id(&vote.claim_id));
        let Some(claim_id) = resolved else {
            return Ok(DurableReply::Voted(VoteReply::UnknownClaim));
        };
        let vote = ConsentVote { claim_id, ..vote };
        self.propose_durable(Command::Vote(vote)).await
    }

    /// Without changes, the keys are only read, which needs no log entry.
    async fn transact(
        &self,
        mut transaction: Transaction,
        rights: &Rights,
        session: Option<SessionId>,
    ) -> DurableResult {
        let mut names = transaction.compares.iter().map(|it| it.lock.as_str());
        let is_holder = |table: &_| holder_rights::allows_transaction(rights, table, &transaction);
        if !names.all(|name| rights.allows(Right::Claim, name)) && !self.reader.read(is_holder) {
            return Err(v1::QueryError::Forbidden);
        }
        self.expire_overdue(&transaction.compares).await?;
        if transaction.changes.is_empty() {
            self.ensure_linearizable().await?;
            return Ok(self.reader.keys(&transaction.compares));
        }
        if !self.has_feature(transaction.needed_feature()).await {
            return Ok(DurableReply::Refused(Refusal::Invalid(
                UNFINISHED_UPGRADE.into(),
            )));
        }
        for change in &mut transaction.changes {
            if let Err(text) = self.limit_lease(change) {
                return Ok(DurableReply::Refused(Refusal::Invalid(text.into())));
            }
        }
        // As for a single claim.
        transaction.session = session.ok_or(v1::QueryError::NotLeader)?;
        for change in &mut transaction.changes {
            if let Change::Take(take) = change {
                take.session = transaction.session;
            }
        }
        let command = Command::Transact(Box::new(transaction));
        self.propose_durable(command).await
    }

    /// As in Redis, a key ends when it is used after its TTL, without waiting for the next tick of the timers or for the sweep.
    async fn expire_overdue(&self, compares: &[Compare]) -> Result<(), v1::QueryError> {
        for command in self.reader.overdue_keys(compares) {
            let expired = self.proposer.propose(command, &self.origin).await;
            expired.map_err(|error| proposal_error(&error))?;
        }
        Ok(())
    }

    /// A sidecar may have the delegation of a lock without using it. As for other reads, it must report its claims.
    async fn without_delegations(
        &self,
        reply: DurableReply,
        compares: &[Compare],
        is_read: bool,
    ) -> DurableReply {
        let DurableReply::Keys(mut reply) = reply else {
            return reply;
        };
        let keys = reply.keys.iter();
        let delegated = keys.filter(|key| key.holder.as_ref().is_some_and(|it| it.is_delegated));
        let delegated: Vec<_> = delegated.map(|key| key.lock.clone()).collect();
        if !delegated.is_empty() && (is_read || !reply.is_applied) {
            if self.reader.resolve_delegations(&delegated).await.is_err() {
                tracing::debug!(
                    "a key counts as held, because the sidecar that has it does not answer"
                );
            }
            match self.reader.keys(compares) {
                DurableReply::Keys(resolved) => reply.keys = resolved.keys,
                moved => return moved,
            }
        }
        // A lock that is delegated even now counts as held. Otherwise the sidecar would claim it to find out.
        for holder in reply.keys.iter_mut().filter_map(|key| key.holder.as_mut()) {
            holder.is_delegated = false;
        }
        DurableReply::Keys(reply)
    }

    /// A new cluster has the newest table version soon after its first election.
    async fn has_feature(&self, feature: Feature) -> bool {
        for _ in 0..FINALIZE_CHECKS {
            if self.reader.read(|table| table.has(feature)) {
                return true;
            }
            tokio::time::sleep(FINALIZE_CHECK_INTERVAL).await;
        }
        false
    }

    /// A Redis client relies on the whole lease that it has asked for, so a lease beyond a policy is refused, not shortened.
    fn limit_lease(&self, change: &mut Change) -> Result<(), String> {
        let (ttl_ms, locks, hold_left_ms) = match change {
            Change::Take(take) => {
                let locks = take.acquire.locks.as_slice().into();
                let hold_left_ms = self.reader.hold_max_ms(take);
                (&mut take.ttl_ms, locks, hold_left_ms)
            }
            Change::Renew { id, ttl_ms } | Change::Replace { id, ttl_ms, .. } => {
                let id = &self.key_of(id, None);
                let current = self.reader.lease(id);
                let locks = self.reader.claimed_locks(id).unwrap_or_default();
                (ttl_ms, locks, current.and_then(|it| it.hold_left_ms))
            }
            Change::Release { .. } => return Ok(()),
        };
        let longest_ms = self.reader.lease_max_ms(&locks);
        let longest_ms = longest_ms.min(hold_left_ms.unwrap_or(u32::MAX));
        match *ttl_ms == LONGEST_TTL_MS || *ttl_ms <= longest_ms {
            true => {
                // One more than anybody can ask for, so that the key is known to have no TTL of its own.
                *ttl_ms = (*ttl_ms).min(longest_ms + 1);
                Ok(())
            }
            false => Err(format!(
                "a policy allows this lock for at most {longest_ms} ms"
            )),
        }
    }

    async fn get(
        &self,
        id: &ClaimId,
        caller: &CallingSidecar,
        (after, wait): (Revision, Duration),
    ) -> DurableResult {
        let now = || self.proposer.telemetry().now();
        let arrived = now();
        let likely = &self.key_of(id, caller.team.as_ref());
        let stage = || {
            self.reader
                .read(|table| Some(table.durable_view(likely)?.stage))
        };
        if wait > COMMIT_WAIT && matches!(stage(), Some(DurableStage::Waiting { ahead: 1.., .. })) {
            self.reader.wait_for_claim(likely, after, COMMIT_WAIT).await;
        }
        if !self.proposer.has_committed_since(arrived) {
            self.ensure_linearizable().await?;
        }
        let wait = wait.saturating_sub(now().since(arrived));
        let id = &self.find_claim(id, caller).await?;
        if self.is_at_other_cluster(id)? {
            return Ok(DurableReply::Unknown);
        }
        let view = self.reader.wait_for_claim(id, after, wait).await;
        Ok(view.map_or(DurableReply::Unknown, DurableReply::Found))
    }

    /// A renewal never shortens a lease, so it gets at least the time that is left.
    async fn renew(
        &self,
        id: &TeamClaimId,
        requested_ttl_ms: Option<u32>,
        value: Option<Arc<str>>,
        is_confirmation: bool,
    ) -> DurableResult {
        if self.is_at_other_cluster(id)? {
            return Ok(DurableReply::Unknown);
        }
        let Some(current) = self.reader.lease(id) else {
            return self.renew_without_lease(id, requested_ttl_ms, value).await;
        };
        let requested_ms = requested_ttl_ms.unwrap_or(current.lease.default_ttl_ms());
        // The lease is renewed also if the table has no room for the value.
        let refusal = value.as_deref().and_then(|value| {
            self.reader
                .read(|table| table.value_quota_refusal(current.claim, value))
        });
        let (hold_left_ms, has_value) = (current.hold_left_ms.unwrap_or(u32::MAX), value.is_some());
        let was_last = current.lease.state == LeaseState::Last;
        let keeps_end = was_last
            && (hold_left_ms == 0
                || current.left_ms.saturating_sub(hold_left_ms) > LAST_LEASE_SLIP_MS);
        let renewal = LeaseRenewal {
            claim: current.claim,
            ttl_ms: match keeps_end {
                true => 0,
                false => requested_ms.min(hold_left_ms).max(current.left_ms).max(1),
            },
            based_on: current.lease.number,
            value: value.filter(|_| refusal.is_none()),
            is_last: requested_ms >= hold_left_ms,
            requested_ttl_ms,
            is_confirmation,
        };
        // No promise reaches beyond the longest hold.
        let hold_after_lease =
            Duration::from_millis(hold_left_ms.saturating_sub(renewal.ttl_ms).into());
        // Until an app has the grant and its first renewal, a contended lock does no work.
        let is_urgent = match current.lease.number.0 {
            0 => true,
            1 => self
                .reader
                .read(|table| table.has_waiters_behind(current.claim)),
            _ => false,
        };
        let renewed = self.proposer.renew_lease(renewal, is_urgent, &self.origin);
        let (renewed, queued) = renewed.await.map_err(|error| proposal_error(&error))?;
        // The time by which the last lease has slipped is not promised.
        let promised_max_ms = if was_last { hold_left_ms } else { u32::MAX };
        let renewed = renewed.map(|it| RenewedLease {
            ttl_ms: it.ttl_ms.min(promised_max_ms),
            ..it
        });
        let mut reply = self.reader.renewal_reply(id, renewed);
        // A sidecar reports `claim-lost` for a renewal with a value if the reply shows an ending.
        let is_published = keeps_end && has_value && hide_last_lease(&mut reply);
        let is_waiting = || self.reader.read(|it| it.is_durable_waiting(current.claim));
        if let Some(refusal) = refusal.filter(|_| renewed.is_some() || is_published || is_waiting())
        {
            return Ok(DurableReply::Refused(refusal));
        }
        Ok(with_queue_time(reply, queued.min(hold_after_lease)))
    }

    /// Of the claims without a lease, only one that awaits consent can be renewed.
    async fn renew_without_lease(
        &self,
        id: &TeamClaimId,
        requested_ttl_ms: Option<u32>,
        value: Option<Arc<str>>,
    ) -> DurableResult {
        let claim = self.reader.read(|table| table.durable_claim(id));
        let Some(claim) = claim.filter(|_| requested_ttl_ms.is_some() || value.is_some()) else {
            return Ok(self.reader.renewal_reply(id, None));
        };
        let renewal = LeaseRenewal {
            claim,
            ttl_ms: 0,
            based_on: RenewalNumber(0),
            value,
            is_last: false,
            requested_ttl_ms,
            is_confirmation: false,
        };
        let renewed = self.proposer.renew_lease(renewal, true, &self.origin);
        let (renewed, _) = renewed.await.map_err(|error| proposal_error(&error))?;
        Ok(self.reader.renewal_reply(id, renewed))
    }

    async fn release(&self, release: DurableRelease) -> DurableResult {
        self.propose_durable(Command::ReleaseDurable(release)).await
    }

    async fn propose_durable(&self, command: Command) -> DurableResult {
        Ok(self.propose_timed(command).await?.0)
    }

    async fn propose_timed(
        &self,
        command: Command,
    ) -> Result<(DurableReply, Duration), v1::QueryError> {
        match self.proposer.propose_timed(command, &self.origin).await {
            Ok((TableReply::Durable(reply), queued)) => Ok((*reply, queued)),
            Ok((other, _)) => unreachable!("a durable claim has the reply {other:?}"),
            Err(error) => Err(proposal_error(&error)),
        }
    }

    /// Finds the claim that the sidecar means, and checks that it may claim its locks or has taken it. Only a node that knows all
    /// entries can say that the sidecar's team has no claim with an id.
    async fn find_claim(
        &self,
        id: &ClaimId,
        caller: &CallingSidecar,
    ) -> Result<TeamClaimId, v1::QueryError> {
        let team = caller.team.as_ref();
        let mut key = self.key_of(id, team);
        let mut locks = self.reader.claimed_locks(&key);
        if locks.is_none() || key.team.has_prefix() && Some(&key.team) != team {
            self.ensure_linearizable().await?;
            key = self.key_of(id, team);
            locks = self.reader.claimed_locks(&key);
        }
        // A sidecar of an earlier release reports its prefix with its session, a moment later.
        if team.is_none() && self.reader.read(|table| table.is_team_id(id)) {
            return Err(v1::QueryError::NoQuorum);
        }
        let has_taken = || {
            let view = self.reader.read(|table| table.durable_view(&key));
            view.is_some_and(|view| holder_rights::has_taken(&caller.rights, &view.claim))
        };
        match locks.map_or(Ok(()), |locks| check_locks(&locks, &caller.rights)) {
            Err(denied) if !has_taken() => Err(denied),
            Ok(()) | Err(_) => Ok(key),
        }
    }

    fn key_of(&self, id: &ClaimId, team: Option<&Team>) -> TeamClaimId {
        let team = team.cloned().unwrap_or_default();
        self.reader.read(|table| table.find_id(&team, id))
    }

    /// After a restore, a cluster has durable claims over locks that it does not serve any more. Until an operator has asked the
    /// other clusters where the locks are, nobody knows whether such a claim still counts.
    fn is_at_other_cluster(&self, id: &TeamClaimId) -> Result<bool, v1::QueryError> {
        let locks = self.reader.claimed_locks(id);
        match locks.and_then(|locks| self.reader.place_of(&locks)) {
            None => Ok(false),
            Some(ClaimPlace::Other) => Ok(!self.has_ended_here(id)),
            Some(ClaimPlace::Unknown) => Err(v1::QueryError::NoQuorum),
        }
    }

    /// Ended ids stay when their slot moves, and sidecars find them here. A claim that was refused for the move goes on elsewhere.
    fn has_ended_here(&self, id: &TeamClaimId) -> bool {
        match self
            .reader
            .read(|table| table.durable_view(id))
            .map(|view| view.stage)
        {
            Some(DurableStage::Ended { refusal, .. }) => {
                !matches!(refusal, Some(Refusal::Moved { .. }))
            }
            _ => false,
        }
    }

    async fn ensure_linearizable(&self) -> Result<(), v1::QueryError> {
        let confirmed = self.reader.ensure_linearizable().await;
        confirmed.map_err(read_error)
    }
}

/// Returns whether the claim holds its last lease.
fn hide_last_lease(reply: &mut DurableReply) -> bool {
    let DurableReply::Found(DurableView {
        stage: DurableStage::Holding { ending, .. },
        ..
    }) = reply
    else {
        return false;
    };
    ending.take_if(|it| *it == EndCause::MaxHold).is_some()
}

/// With slow disks, a request waits for the fsync of the entry before it. That time would otherwise be missing from the promise.
fn with_queue_time(mut reply: DurableReply, queued: Duration) -> DurableReply {
    if mutants::is_active(Mutant::QueueTimeUnreported) {
        return reply;
    }
    if let DurableReply::Found(claim) | DurableReply::Renewed(claim) = &mut reply {
        claim.queued_ms = u32::try_from(queued.as_millis()).unwrap_or(0);
    }
    reply
}

fn check_locks(locks: &[LockRequest], rights: &Rights) -> Result<(), v1::QueryError> {
    let mut names = locks.iter().map(|lock| lock.name.as_str());
    match names.all(|name| rights.allows(Right::Claim, name)) {
        true => Ok(()),
        false => Err(v1::QueryError::Forbidden),
    }
}
