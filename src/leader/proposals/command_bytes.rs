//! Estimates the size of commands, so that the proposer can limit an entry without encoding it.

use sidelock_table::command::{Acquire, Change, Command, Operation};

/// Estimated bytes of one entry, which is replicated and applied as a whole.
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Estimated bytes of a command in the log.
pub(crate) fn estimate_bytes(command: &Command) -> usize {
    const FIXED: usize = 48;
    /// Most fleets are small, and these commands are rare.
    const FLEET_BYTES_MAX: usize = 64 * 1_024;
    let text = match command {
        Command::Operate(operate) => match &operate.operation {
            Operation::Acquire(acquire)
            | Operation::AcquireReserved { acquire, .. }
            | Operation::Delegate { acquire, .. } => estimate_acquire_bytes(acquire),
            Operation::SetValue { value, .. } => value.len(),
            Operation::ReturnDelegation(returned) => {
                let claims = returned.retained.iter().map(|claim| {
                    claim.message_bytes_without_info() + claim.info.detail_bytes() + 128
                });
                claims.sum()
            }
            Operation::ReportInUse { .. } | Operation::ReassignWaiter { .. } => 128,
            Operation::ReportTurn(report) => report
                .ended
                .iter()
                .map(|it| it.info.text_bytes() + 64)
                .sum(),
            Operation::Denied(lock) => lock.as_str().len(),
            Operation::Release(_)
            | Operation::Withdraw { .. }
            | Operation::KeepMinHold(_)
            | Operation::RefillTokens { .. }
            | Operation::CloseSession => 0,
        },
        Command::OpenSession(open) => {
            open.identity.len()
                + open.name_prefix.len()
                + open
                    .principal
                    .as_ref()
                    .map_or(0, |principal| principal.len())
        }
        Command::EndLockDelay { lock, .. } | Command::DenyWaiter { lock, .. } => {
            lock.as_str().len()
        }
        Command::Break(request) => {
            request.lock.as_str().len() + request.reason.len() + request.operator.len()
        }
        Command::SetPolicy { prefix, .. } | Command::EndClosureGrace { prefix, .. } => prefix.len(),
        Command::SetClosure { prefix, closure } => {
            prefix.len()
                + closure
                    .as_ref()
                    .map_or(0, |it| it.reason.len() + it.operator.len())
        }
        Command::ReplacePolicies(_) => ENTRY_BYTES_MAX,
        Command::Fleet(_) => FLEET_BYTES_MAX,
        Command::Hint(hints) => {
            let locks = hints.leaving.iter().map(|it| it.lock.as_str().len() + 24);
            let prefixes = hints.undelegated_prefixes.iter().map(|it| it.len() + 4);
            locks.chain(prefixes).sum::<usize>() + hints.ready_sessions.len() * 8
        }
        Command::Renew(renewals) => renewals.len() * 20,
        Command::EndDeadlock(command) => {
            let locks = command.cycle.iter().map(|edge| edge.lock.as_str().len());
            locks.map(|bytes| bytes + 32).sum()
        }
        Command::ResolveDeadlock { claims } => claims.len() * 12,
        Command::Take(take) => estimate_acquire_bytes(&take.acquire),
        Command::RenewLeases(renewals) => {
            let values = renewals.iter().filter_map(|renewal| renewal.value.as_ref());
            renewals.len() * 24 + values.map(|value| value.len()).sum::<usize>()
        }
        Command::Transact(transaction) => {
            let changes = transaction.changes.iter().map(|change| match change {
                Change::Take(take) => estimate_acquire_bytes(&take.acquire),
                Change::Replace { id, value, .. } => id.as_str().len() + value.len(),
                Change::Renew { id, .. } | Change::Release { id } => id.as_str().len(),
            });
            let compares = transaction.compares.iter();
            let compares = compares.map(|compare| compare.lock.as_str().len() + 16);
            compares.chain(changes).sum()
        }
        Command::Vote(vote) => vote.identity.len() + vote.reason.len(),
        Command::ReleaseDurable(release) => release.id.as_str().len(),
        Command::Sweep(sweep) => sweep.claims.len() * 8,
        Command::ExpireLeases(expiries) => expiries.len() * 20,
        Command::Expire { .. }
        | Command::FirstFormat(_)
        | Command::EndConsent { .. }
        | Command::TrimHistory { .. }
        | Command::LimitHistory { .. }
        | Command::SetQuota { .. }
        | Command::ServeQueues
        | Command::AdvanceClock { .. }
        | Command::SetTableVersion(_) => 0,
    };
    FIXED + text
}

fn estimate_acquire_bytes(acquire: &Acquire) -> usize {
    let info = &acquire.info;
    acquire.message_bytes_without_info() + info.detail_bytes() + info.claim_id.as_str().len() + 64
}
