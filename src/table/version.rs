//! The versions of the lock table.
//!
//! During an upgrade, nodes of two releases apply the same log, and must get the same table. So each change of what a
//! command does is a [`Feature`]. The table uses it, and a leader proposes new commands, only after
//! [`crate::command::Command::SetTableVersion`] has reached its version. An operator does that when no node needs to go
//! back to the release before.
//!
//! | version | newest in | adds |
//! |---|---|---|
//! | 0 | commit 7d63024 | |
//! | 1 | commit da611dc | `SetTableVersion`, and the features that [`Feature::since`] lists |
//! | 2 | 0.2.0 | the features that [`Feature::since`] lists |
//! | 3 | 0.3.0 | the features that [`Feature::since`] lists |
//! | 4 | 0.4.0 | the features that [`Feature::since`] lists |
//! | 5 | 0.5.0 | the features that [`Feature::since`] lists |
//! | 6 | 0.6.0 | the features that [`Feature::since`] lists |
//! | 7 | 0.7.0 | the features that [`Feature::since`] lists |
//!
//! From version 1 on, a node refuses a log entry, a snapshot or a table whose version is above its [`NEWEST`]. So a new
//! version needs no new storage format.

use crate::state::lock_table::Table;

/// The newest version that this program can apply.
pub const NEWEST: u32 = 7;

/// A change of what commands do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The command [`crate::command::Command::LimitHistory`].
    HistoryLimit,
    /// A claim that ends before it has consent makes room for its id at once. Before, the ids were trimmed only when
    /// another claim ended, or with the history.
    EndedConsentsTrimmed,
    /// The minimum hold of a durable claim also counts after `max_hold_ms`, and an operator's break ends it. The owner of
    /// the claim holds nothing meanwhile, so that it is part of no deadlock and of no lock order.
    MinHoldRules,
    /// A closure asks each holder once to leave. Before, it asked for each lock, and again after each change of a policy.
    HoldersAskedOnce,
    /// A claim over a closed lock is refused at once. Before, its validators were asked first.
    ClosedBeforeConsent,
    /// The command [`crate::command::Command::Fleet`], and the record of slots that claims combine.
    Fleets,
    /// The command [`crate::command::Command::Transact`].
    Transactions,
    /// The field [`crate::claim::ClaimInfo::app`].
    AppInfo,
    /// The command [`crate::command::Command::ReplacePolicies`].
    PolicySets,
    /// History records have [`crate::state::record_details::RecordDetails`], with the time of their log entry.
    RecordDetails,
    /// The change [`crate::command::Change::Replace`].
    ReplacedValues,
    /// A transaction can have more than 128 compares or changes.
    LongTransactions,
    /// The condition [`crate::command::Compare::newest_token`].
    ComparedTokens,
    /// A request for a delegation reserves places in the queue for the claims that wait at its sidecar.
    ReservedPlaces,
    /// A closing slot serves its waiting claims, is in use while claims await consent, and keeps the tokens of free locks until
    /// it leaves. Before, it refused the waiting claims, and forgot the rest.
    SlotsDrain,
    /// The command [`crate::command::Command::EndDeadlock`], in place of [`crate::command::Command::ResolveDeadlock`]. A
    /// search that is left to the background costs the command no steps.
    BoundedDeadlocks,
    /// After a policy, a closure or a slot has changed, the table reviews the locks concerned. Each holder and each recall
    /// costs a step, and the review continues in the next command when the steps are used up. That command may ask a holder
    /// of several locks to leave again.
    BoundedReviews,
    /// A slot takes its [`crate::fleet::last_values::LastValues`] along. Before, a move forgot them.
    MovedValues,
    /// The field [`crate::command::DurableRelease::is_unused`].
    UnusedReleases,
    /// The field [`crate::command::Take::hold_max_ms`].
    ClaimHoldLimits,
    /// The command [`crate::command::Command::SetQuota`], and the field [`crate::state::lock_table::ClaimRecord::identity`].
    Quota,
    /// The operation [`crate::command::Operation::KeepMinHold`].
    KeptMinHolds,
    /// The field [`crate::command::OpenSession::name_prefix`]. The class of a lock includes the first segment after the prefix.
    NamePrefixes,
    /// The operation [`crate::command::Operation::Withdraw`].
    Withdrawals,
    /// The command [`crate::command::Command::DenyWaiter`].
    DeniedWaiters,
    /// The command [`crate::command::Command::Hint`].
    GrantHints,
    /// A quick check precedes the search for a deadlock, so commands have more steps left for other work.
    CycleFilter,
    /// The field [`crate::state::lock_table::LockDelay::since`].
    DatedDelays,
    /// The state [`crate::durable::lease::LeaseState::Last`]. A lease that spans the whole maximum hold time ends with that cause.
    LastLeases,
    /// Claims, ids, history records, lock orders and free locks belong to a [`crate::team::Team`], and their limits are divided
    /// among the teams.
    Teams,
    /// Any closure of a lock revokes it, not only that with the longest prefix. The field [`crate::command::Closure::forces`].
    NestedClosures,
    /// The field [`crate::command::Renewal::requests_rest`].
    RestingSessions,
    /// The command [`crate::command::Command::Sweep`], and the field [`crate::state::lock_table::Session::ended_at`]. The sessions that
    /// expire in one entry free few locks at once.
    Sweeps,
    /// A policy's `max_claims` also counts the claims that await consent.
    CountedConsents,
    /// A full lock order evicts the edge seen longest ago, and `:` ends its classes too. Before, it refused new edges.
    RecentOrders,
    /// A renewal of a durable claim also applies while the claim waits, and a shorter `ttl_ms` is remembered for later renewals.
    RenewedTerms,
    /// The field [`crate::command::LeaseRenewal::is_confirmation`]. Before, a second confirmation kept a grant from being given back.
    RepeatedConfirmations,
    /// A new [`crate::fleet::placement::JointClaim`] replaces the oldest one if there is no room. Before, it was not recorded.
    JointClaimsEvicted,
    /// The field [`crate::command::GrantHints::undelegated_prefixes`].
    PausedDelegations,
    /// New history records and locks that become free join rings, which are stored in chunks. A team's history is divided among
    /// its classes of locks, and the review of a policy skips these free locks.
    Rings,
    /// The field [`crate::claim::AppInfo::is_candidate`].
    Candidates,
    /// The prefix of a policy makes a class of locks, and the number of a Redis database does not end one.
    PolicyClasses,
    /// [Turns](crate::delegation::turns), and the field [`crate::command::Policy::groups_waiters`].
    Turns,
    /// Each class of locks has a ring of history records for each [`crate::state::history_tier::HistoryTier`].
    HistoryTiers,
}

impl Feature {
    /// The first version that has it.
    pub fn since(self) -> u32 {
        match self {
            Self::HistoryLimit
            | Self::EndedConsentsTrimmed
            | Self::MinHoldRules
            | Self::HoldersAskedOnce
            | Self::ClosedBeforeConsent
            | Self::Fleets
            | Self::Transactions => 1,
            Self::AppInfo
            | Self::PolicySets
            | Self::ReplacedValues
            | Self::LongTransactions
            | Self::ComparedTokens
            | Self::SlotsDrain
            | Self::BoundedDeadlocks
            | Self::BoundedReviews
            | Self::RecordDetails
            | Self::ReservedPlaces => 2,
            Self::MovedValues
            | Self::UnusedReleases
            | Self::ClaimHoldLimits
            | Self::Quota
            | Self::KeptMinHolds
            | Self::NamePrefixes => 3,
            Self::Withdrawals
            | Self::DeniedWaiters
            | Self::GrantHints
            | Self::CycleFilter
            | Self::DatedDelays
            | Self::LastLeases
            | Self::Teams
            | Self::RestingSessions
            | Self::NestedClosures
            | Self::Sweeps => 4,
            Self::CountedConsents
            | Self::JointClaimsEvicted
            | Self::RecentOrders
            | Self::RenewedTerms
            | Self::RepeatedConfirmations
            | Self::PausedDelegations
            | Self::Candidates
            | Self::Rings => 5,
            Self::PolicyClasses => 6,
            Self::Turns | Self::HistoryTiers => 7,
        }
    }
}

impl Table {
    pub fn has(&self, feature: Feature) -> bool {
        self.counters().table_version >= feature.since()
    }

    /// Never lowers the version.
    pub(crate) fn raise_version(&mut self, version: u32) {
        self.counters.table_version = self.counters.table_version.max(version);
    }
}
