//! Removes the fields of claims and policies that a version of the table does not have yet.
//!
//! A node of an earlier release drops the fields that it does not know, and would get another table. The patterns here name
//! every field, so that a new one does not compile until it is handled: give it a [`Feature`], and clear it like `app`.
//! If a caller must not lose it silently, also refuse the request before it is proposed.

use std::sync::Arc;

use crate::claim::{AppInfo, ClaimInfo, LockRequest};
use crate::command::{
    Acquire, Change, Command, ConsentRule, EndedClaim, Operation, Policy, RetainedClaim, Take,
};
use crate::version::{Feature, NEWEST};

impl Command {
    /// Makes a new command mean the same to all nodes that can apply this version of the table.
    pub fn remove_newer_fields(&mut self, version: u32) {
        if version >= NEWEST {
            return;
        }
        match self {
            Self::Operate(sequenced) => sequenced.operation.remove_newer_fields(version),
            Self::Take(take) => take.remove_newer_fields(version),
            Self::Transact(transaction) => {
                for change in &mut transaction.changes {
                    match change {
                        Change::Take(take) => take.remove_newer_fields(version),
                        Change::Renew { .. } | Change::Replace { .. } | Change::Release { .. } => {}
                    }
                }
            }
            Self::SetPolicy {
                prefix: _,
                policy: Some(policy),
            } => policy.remove_newer_fields(version),
            Self::ReplacePolicies(policies) => {
                for policy in policies.values_mut() {
                    policy.remove_newer_fields(version);
                }
            }
            Self::Renew(renewals) => {
                for renewal in renewals {
                    renewal.requests_rest &= version >= Feature::RestingSessions.since();
                }
            }
            Self::SetPolicy { policy: None, .. }
            | Self::OpenSession(_)
            | Self::Expire { .. }
            | Self::Sweep(_)
            | Self::EndLockDelay { .. }
            | Self::Break(_)
            | Self::SetClosure { .. }
            | Self::EndClosureGrace { .. }
            | Self::TrimHistory { .. }
            | Self::LimitHistory { .. }
            | Self::SetQuota { .. }
            | Self::ServeQueues
            | Self::Hint(_)
            | Self::EndDeadlock(_)
            | Self::ResolveDeadlock { .. }
            | Self::RenewLeases(_)
            | Self::ReleaseDurable(_)
            | Self::ExpireLeases(_)
            | Self::Vote(_)
            | Self::EndConsent { .. }
            | Self::DenyWaiter { .. }
            | Self::AdvanceClock { .. }
            | Self::FirstFormat(_)
            | Self::Fleet(_)
            | Self::SetTableVersion(_) => {}
        }
    }
}

impl Operation {
    fn remove_newer_fields(&mut self, version: u32) {
        match self {
            Self::Acquire(acquire)
            | Self::AcquireReserved { acquire, .. }
            | Self::Delegate { acquire, .. } => acquire.remove_newer_fields(version),
            Self::ReportInUse { info, .. } | Self::ReassignWaiter { info, .. } => {
                info.remove_newer_fields(version);
            }
            Self::ReturnDelegation(returned) => {
                for claim in &mut returned.retained {
                    let RetainedClaim {
                        info,
                        mode: _,
                        token: _,
                        metadata: _,
                        waited_ms: _,
                        granted_at_ms: _,
                        held_ms: _,
                    } = claim;
                    info.remove_newer_fields(version);
                }
                for claim in &mut returned.ended {
                    let EndedClaim {
                        info,
                        mode: _,
                        token: _,
                        cause: _,
                        waited_ms: _,
                        granted_at_ms: _,
                        held_ms: _,
                    } = claim;
                    info.remove_newer_fields(version);
                }
            }
            Self::Release(release) => release.keeps_turn &= version >= Feature::Turns.since(),
            Self::RefillTokens { .. }
            | Self::ReportTurn(_)
            | Self::Withdraw { .. }
            | Self::KeepMinHold(_)
            | Self::SetValue { .. }
            | Self::CloseSession
            | Self::Denied(_) => {}
        }
    }
}

impl Take {
    fn remove_newer_fields(&mut self, version: u32) {
        let Self {
            acquire,
            session: _,
            attempt: _,
            fingerprint: _,
            ttl_ms: _,
            min_hold_ms: _,
            // Without `Feature::ClaimHoldLimits`, the leader refuses it and the table ignores it.
            hold_max_ms: _,
        } = self;
        acquire.remove_newer_fields(version);
    }
}

impl Acquire {
    fn remove_newer_fields(&mut self, version: u32) {
        let Self {
            info,
            locks,
            wait: _,
            metadata: _,
            value: _,
            accepts_turn,
        } = self;
        *accepts_turn &= version >= Feature::Turns.since();
        for LockRequest { name: _, mode: _ } in locks {}
        info.remove_newer_fields(version);
    }
}

impl ClaimInfo {
    fn remove_newer_fields(&mut self, version: u32) {
        let Self {
            claim_id: _,
            owner: _,
            priority: _,
            trace_id: _,
            app,
        } = self;
        if let Some(stated) = app
            && stated.is_candidate
            && version < Feature::Candidates.since()
        {
            Arc::make_mut(stated).is_candidate = false;
            app.take_if(|rest| rest.is_anonymous());
        }
        if let Some(AppInfo {
            service: _,
            program: _,
            pid: _,
            thread: _,
            call_site: _,
            is_candidate: _,
        }) = app.as_deref()
            && version < Feature::AppInfo.since()
        {
            *app = None;
        }
    }
}

impl Policy {
    fn remove_newer_fields(&mut self, version: u32) {
        let Self {
            description: _,
            owner: _,
            ttl_default_ms: _,
            ttl_max_ms: _,
            hold_max_ms: _,
            wait_max_ms: _,
            claims_max: _,
            wait_budget_ms: _,
            delegation_disabled: _,
            groups_waiters,
            after: _,
            order_enforced: _,
            lock_delay_ms: _,
            semaphore_limit: _,
            waiters_max: _,
            consent:
                None
                | Some(ConsentRule {
                    validators: _,
                    needed: _,
                    within_ms: _,
                }),
        } = self;
        *groups_waiters &= version >= Feature::Turns.since();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ClaimId;

    #[test]
    fn a_candidate_is_a_plain_claim_until_the_upgrade_is_finalized() {
        let app = |pid, is_candidate| {
            Some(Arc::new(AppInfo {
                pid,
                is_candidate,
                ..AppInfo::default()
            }))
        };
        for (version, pid, expected) in [(4, 7, app(7, false)), (4, 0, None), (5, 0, app(0, true))]
        {
            let mut info = ClaimInfo::new(ClaimId::parse("c").unwrap());
            info.app = app(pid, true);
            info.remove_newer_fields(version);
            assert_eq!(info.app, expected);
        }
    }
}
