//! Deliberate bugs, switched on one at a time, to prove that the tests find them.
//!
//! The environment variable `SIDELOCK_MUTANT` names the active one. Without the feature `mutants`, [`is_active`] is
//! always false at compile time.

/// Only scripts/simulation/mutants reads the text after `by`: the test program, and the test or seed that must find the mutant.
macro_rules! mutants {
    ($($(#[doc = $doc:literal])+ $name:ident by $test:literal,)+) => {
        /// A deliberate bug: the program breaks one rule, at one place in the code.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $doc])+ $name,)+
        }

        impl Mutant {
            #[cfg(feature = "mutants")]
            fn named(text: &str) -> Option<Self> {
                match text {
                    $(stringify!($name) => Some(Self::$name),)+
                    _ => None,
                }
            }
        }
    };
}

mutants! {
    // Sessions and their leases.
    /// A session expires although it was renewed after the timer started.
    ExpireWithoutCompare by "rules an_expiry_has_no_effect_after_a_later_renewal",
    /// The deadline counts from the receipt of the acknowledgement, not from the sending of the renewal.
    DeadlineFromReceive by "lock_manager the_deadline_counts_from_when_the_acknowledged_renewal_was_sent",
    /// An acknowledgement sets the deadline by the newest renewal, not by the renewal that it acknowledges.
    AnyAckMovesDeadline by "lock_manager a_later_unacknowledged_renewal_does_not_move_the_deadline",
    /// The deadline has no margin for clocks that run at different rates.
    RatesIgnored by "sim 441",
    /// The table applies a renewal with an old number.
    OldRenewalCounts by "model",
    /// After a change of leader, session timers continue with their remaining time instead of a full TTL.
    TimersSurviveElection by "service after_a_reload_every_session_has_its_full_ttl",
    /// A leader that was stalled expires sessions at once, although their renewals may be waiting.
    StalledLeaderExpires by "service a_stalled_leader_gives_sessions_another_renewal_interval",
    /// A leader whose threads are too busy to read renewals expires sessions, because its timers are punctual.
    OverloadedLeaderExpires by "service an_overloaded_leader_waits_longer_but_still_ends_expired_sessions",
    /// A new leader expires sessions before sidecars had time to renew them.
    NewLeaderExpires by "service followers_run_expiry_timers_but_propose_nothing",
    /// A sweep ends every claim that it names, also a durable one that outlives its session.
    SweepUnchecked by "service a_sweep_ends_only_orphans",
    /// Any sidecar that knows the key of a session can attach to it.
    SessionOwnerIgnored by "rules only_the_owner_of_a_session_can_attach_to_it",
    /// The core allows requests that no rule allows.
    RightsIgnored by "tls probes_need_no_certificate_and_all_else_a_rule",
    // The way to the leader.
    /// A sidecar that does not reach the leader asks no other node to carry its connection.
    NoTunnel by "tls a_holder_keeps_its_lock_however_the_direct_way_fails",
    /// A node carries the connection of a sidecar that no rule allows anything.
    TunnelWithoutRights by "tls a_tunnel_needs_rights_and_leads_only_to_other_members",
    /// A sidecar ignores the addresses at which the nodes reach each other.
    LearnedAddressIgnored by "tls a_sidecar_finds_a_moved_node_despite_its_name_server",
    /// A node ignores the addresses at which the other nodes reach each other.
    ReportedAddressIgnored by "tls two_moved_nodes_find_each_other_through_the_third",
    // Restores from a backup.
    /// The sessions of a backup go on in the restored cluster.
    OldSessionRestored by "rules a_restore_ends_all_sessions_and_their_claims",
    /// The restored cluster continues with the tokens of the backup.
    RestoredTokensRepeat by "rules tokens_after_a_restore_are_greater_than_all_before",
    /// The restored cluster grants locks although earlier holders may still be working.
    GrantInQuarantine by "rules nothing_is_granted_during_the_quarantine",
    /// A backup counts as complete although its end is missing.
    HalfBackupAccepted by "cluster a_backup_without_its_end_is_refused",
    /// A sidecar goes back to a cluster that was replaced by a restored one.
    OldClusterFollowed by "sidecar a_sidecar_follows_a_restored_cluster",
    // Order and identity of operations.
    /// The table applies operations of a sidecar process that another one has replaced.
    OldGenerationAccepted by "rules a_restarted_sidecar_shuts_out_its_predecessors",
    /// A restarted sidecar process uses the generation of its predecessor.
    SameGeneration by "lock_manager each_process_opens_the_session_with_a_greater_generation",
    /// A resting session continues to rest when it gets a claim.
    HolderRests by "service a_claim_ends_the_rest_even_if_its_renewal_is_lost",
    /// The table applies a resent operation again.
    OperationAppliedTwice by "model",
    /// The table keeps no replies for resent operations.
    RepliesNotKept by "model",
    /// After a broken stream, the sidecar does not resend its unanswered operations.
    NotSentAgain by "sim",
    /// While the leader lists a session's claims, it misses changes of those that it has already read.
    ListedClaimsStale by "model",
    /// A restarted sidecar process releases claims that its predecessor still held.
    TakeoverFreesHeld by "sim",
    /// The record of a claim names an operation that was never applied.
    OldNumbersSaved by "lock_manager the_number_of_a_request_that_was_never_applied_leaves_the_state_file",
    // Tokens.
    /// The token counter increases by one instead of the length of the reserved block.
    TokenBlockNotCounted by "sim",
    /// The token counter restarts after the last claim has ended.
    TokenCounterReset by "sim",
    /// A delegation that requests more tokens gets the same block again.
    TokenBlockReused by "rules a_refill_is_a_new_token_block_above_all_issued_tokens",
    /// The table ignores which tokens were used under a returned delegation.
    ReportedTokensIgnored by "rules a_shared_token_stays_current_after_its_delegation_is_returned",
    // Durable claims.
    /// Others see the whole id of a durable claim, which is a key to it.
    WholeIdShown by "rules others_see_only_the_beginning_of_a_durable_claims_id",
    /// A claim request through another sidecar finds a durable claim with the same id.
    IdShared by "rules an_id_in_use_is_a_conflict_for_other_sidecars",
    /// A durable claim can be renewed after an operator has requested its lock.
    RevokedLeaseRenewed by "rules a_revoked_claim_keeps_its_promised_time_and_gets_no_more",
    /// A renewal with a short lease shortens a longer one.
    RenewalShortensLease by "rules a_renewal_never_shortens_a_lease",
    /// A sidecar that gives back a late grant ends a claim of another request with the same id.
    GiveBackEndsOthers by "rules giving_back_a_grant_ends_only_what_the_same_request_made",
    /// A durable claim expires although it was renewed after the timer started.
    LeaseExpiresWithoutCompare by "rules a_lease_expires_only_without_a_later_renewal",
    /// A durable claim that is released early frees its locks before the minimum hold is over.
    DurableMinHoldIgnored by "rules a_minimum_hold_outlives_the_claim_and_its_sidecar",
    /// A sidecar that stops keeps the claims of apps that have ended.
    DrainKeepsUnusedClaims by "lock_manager a_drain_keeps_an_unused_claim_for_its_safe_time_and_no_longer",
    /// The table does not take over the minimum hold of a session claim.
    MinHoldEndsWithSession by "rules the_minimum_hold_of_a_session_claim_outlives_its_session",
    /// A grant that nobody has learned of holds the locks for the whole lease.
    UnconfirmedGrantKept by "rules a_grant_to_a_waiter_belongs_to_its_session_until_it_is_confirmed",
    /// A new leader expires durable claims although their renewals may be on their way.
    LeaseExpiresEarly by "service a_new_leader_gives_renewals_of_leases_time_to_arrive",
    /// A restart of all nodes starts the leases of durable claims anew.
    RestartRenewsLeases by "service a_restart_continues_leases_with_their_remaining_time",
    /// The long poll of a durable waiter stays with a leader that was replaced.
    WaitsStayWithOldLeader by "quorum 100",
    /// A grant whose confirmation was resent cannot be given back, so a waiter that times out keeps the lock.
    ReconfirmedGrantKept by "quorum 344",
    /// The table drops the value and the lease with which a waiting claim is renewed.
    WaiterRenewalDropped by "quorum 1",
    /// After a renewal with a shorter lease, further renewals repeat what was left of the longer one.
    ShorterTtlForgotten by "quorum 3",
    /// Until an upgrade is finalized, the release of one team ends another team's claim with the same id.
    ReleaseCrossesTeams by "quorum 4",
    /// A queued release ends whichever claim has its id by then.
    ReleaseFollowsId by "service a_queued_release_does_not_end_the_next_claim_with_its_id",
    // Lists.
    /// Unused delegations that slide into a page are listed as held.
    UnusedDelegationListed by "quorum 9",
    /// Locks are delegated again while a list resolves their delegations.
    DelegatedDuringList by "service no_lock_is_delegated_while_a_list_covers_it",
    /// The list of contended locks lacks those whose waiters are all within one sidecar.
    ListMissesLocalWaiters by "quorum 6",
    /// The wait-for graph lacks the waiters within a sidecar.
    GraphMissesLocalWaiters by "quorum 6",
    /// An app learns that its claim is queued while the claim waits behind its sidecar's request, where no read finds it.
    BatchedWaiterAcknowledged by "quorum 18",
    // Policies.
    /// An identity can have more live claims than its policy allows.
    QuotaIgnored by "rules an_identity_has_at_most_the_claims_that_the_policy_allows",
    /// An enforced lock order is only reported.
    LockOrderIgnored by "rules an_enforced_order_refuses_the_earlier_lock",
    /// Locks under a closed prefix are granted.
    ClosedLockGranted by "rules nobody_is_granted_a_closed_lock",
    /// The claimant can agree to its own claim.
    ClaimantConsents by "rules consent_needs_enough_votes_of_others",
    /// One validator can agree several times.
    VotesCountTwice by "rules consent_needs_enough_votes_of_others",
    // Fleets of several clusters.
    /// A cluster that has granted locks before can join a fleet.
    UsedClusterJoins by "rules a_cluster_that_has_granted_cannot_join",
    /// A slot is given away although a lock in it is in use.
    UsedSlotGivenAway by "rules a_slot_in_use_is_not_given_away",
    /// A cluster opens a slot at an epoch that it has seen before.
    SlotOpenedTwice by "rules a_slot_opens_only_at_a_greater_epoch",
    /// An operator gets the handover of another operator's move.
    ForeignHandoverReturned by "quorum a_fleet_under_faults_keeps_every_guarantee 50",
    /// The next cluster of a slot continues with its own tokens.
    MovedTokensRepeat by "rules tokens_increase_across_moves",
    /// A cluster grants locks of slots that it has given away.
    MovedLockGranted by "rules only_the_cluster_with_the_open_slot_grants",
    /// A cluster that was removed from its fleet serves slots again.
    RemovedClusterServes by "rules a_removed_cluster_never_serves_again",
    /// A restored cluster serves the slots that it had at the time of the backup.
    RestoredSlotsOpen by "rules a_restored_cluster_serves_no_slot_at_first",
    /// A sidecar calls a claim unknown although a cluster that may have it does not answer.
    SilentClusterIgnored by "fleet a_claim_at_a_silent_cluster_is_not_unknown",
    /// An attempt that has left its id free answers for the id, although a cluster with a later claim is silent.
    EndedAttemptAnswers by "quorum a_fleet_under_faults_keeps_every_guarantee 81",
    // Queues.
    /// The waiting claims of an expired session stay in the queue.
    EndedSessionStaysQueued by "model",
    /// Shared claims overtake a waiting exclusive claim.
    ReadersPassWriters by "model",
    /// A waiter is never promoted, however often claims of higher priority overtake it.
    NoPromotion by "rules a_waiter_that_was_passed_64_times_by_priority_goes_next",
    /// The table does not search for deadlocks.
    DeadlockMissed by "model",
    /// The victim of a deadlock is its oldest waiting claim instead of the youngest.
    OldestIsVictim by "model",
    /// The leader ends a claim for a deadlock that has ended during the background search.
    EndedDeadlockHasVictim by "rules each_way_out_of_a_deadlock_saves_its_victim",
    /// The victim of a deadlock ends although other entries have come since the leader's check.
    LateDeadlockHasVictim by "rules a_deadlock_has_no_victim_if_another_entry_follows_the_check",
    /// The table does not report contradicting lock orders.
    InversionMissed by "model",
    /// A full lock order evicts its oldest edge, even if that is still in use.
    UsedOrderEvicted by "rules a_full_lock_order_evicts_the_edge_seen_longest_ago",
    /// Names without a class push the orders of classes out.
    PlainNamesEvictClasses by "rules a_full_lock_order_evicts_the_edge_seen_longest_ago",
    /// A lock opens at once after the death of its holder.
    LockDelaySkipped by "model",
    /// A second death shortens a running lock-delay.
    LockDelayShortened by "model 315",
    /// Claims with different semaphore limits hold permits of one lock together.
    SemaphoreLimitsMixed by "rules the_first_of_two_semaphore_limits_wins",
    // Delegations.
    /// The leader delegates a lock to every sidecar that asks.
    UnearnedDelegation by "sim behind_a_load_balancer_delegations_cost_almost_nothing",
    /// A request for a delegation leaves the queue as early as the waiters ahead of it.
    BatchWithdrawn by "sim a_busy_lock_returns_to_its_rate_after_an_interruption",
    /// The leader forgets a burst of claims as soon as its lock has rested.
    BurstForgotten by "sim a_burst_after_a_rest_starts_with_its_delegation",
    /// A turn takes the later waiters of its sidecar without a policy that allows it.
    TurnOvertakes by "sim turns_keep_the_order_of_the_queue",
    /// A turn goes on while a claim of a higher priority waits.
    TurnIgnoresPriorities by "rules only_a_higher_priority_recalls_a_turn",
    /// Uneventful claims push an incident out of the history.
    IncidentEvicted by "rules an_incident_outlasts_any_number_of_uneventful_claims",
    /// A forced break leaves the claims in the queue that a turn has served.
    BrokenTurnKeepsWaiters by "rules a_forced_break_takes_the_unreported_waiters_of_a_turn_out_of_the_queue",
    /// A turn overtakes a lower priority more often than single grants could.
    TurnDelaysPromotion by "rules turns_grant_in_the_same_order_as_single_hand_overs",
    /// A turn serves all its waiters, however long that takes.
    EndlessTurn by "sim grouped_waiters_overtake_others_within_the_bounds",
    /// A turn serves a waiter whose owner has another claim.
    TurnHidesDeadlock by "lock_manager a_turn_ends_at_a_waiter_whose_owner_has_another_claim",
    /// The table ends a turn whose first claim was cancelled, although the sidecar uses it.
    CancellationEndsTurn by "rules a_turn_outlasts_the_cancellation_of_its_first_claim",
    /// The sidecar uses a turn that it has released.
    ReleasedTurnUsed by "lock_manager a_turn_that_a_plain_release_ends_is_not_used",
    /// The leader never pauses the turns of a lock.
    UselessTurnsGoOn by "sim turns_pause_while_each_holder_is_read",
    /// The sidecar grants a delegated lock after the deadline of its session.
    GrantPastDeadline by "lock_manager past_the_deadline_nothing_is_granted_locally",
    /// The sidecar grants a delegated lock in read-only mode.
    GrantInReadOnly by "lock_manager in_read_only_mode_local_waiters_are_not_granted_a_released_lock",
    /// The sidecar continues to grant a delegated lock after a recall.
    RecallIgnored by "lock_manager a_recall_that_arrives_before_its_delegation_still_counts",
    /// The sidecar ignores a recall that arrives before its delegation.
    EarlyRecallLost by "lock_manager a_recall_that_arrives_before_its_delegation_still_counts",
    /// The sidecar does not report whether a delegated lock is in use.
    NoAnswerToTry by "lock_manager a_claim_beyond_the_delegated_permits_is_sent_to_the_cluster",
    /// A claim that does not wait is refused although the delegated lock may be idle.
    IdleDelegationRefusesTry by "rules a_claim_that_does_not_wait_learns_whether_a_delegated_lock_is_in_use",
    /// A session can renew for ever without acknowledging its recalls.
    UnackedRecallsAllowed by "rules a_sidecar_cannot_renew_while_it_ignores_recalls",
    /// Returning a delegation releases the local claims that still hold the lock.
    ReturnFreesHeld by "sim",
    /// The table drops the local claims that a returned delegation retains.
    RetainedClaimsLost by "sim",
    /// The table delegates a lock that has a lock-delay.
    LockWithDelayDelegated by "rules locks_with_a_lock_delay_are_not_delegated",
    /// The sidecar keeps a delegation after its session has ended.
    DelegationOutlivesSession by "sim 485",
    /// An owner that has a claim gets a second one under a delegation.
    OwnerHasTwoHere by "lock_manager an_owner_with_a_local_grant_gets_no_second_one_locally",
    /// The sidecar grants an exclusive claim under a shared delegation.
    SharedDelegationCoversExclusive by "sim 50",
    /// Claims that have waited at a sidecar join the cluster's queue at its end.
    ReservedPlacesIgnored by "rules local_waiters_keep_their_places_when_a_delegation_is_recalled",
    /// A sidecar goes on collecting waiters behind its request although another claim has queued behind it.
    WaitingRequestNotRecalled by "rules a_waiting_request_is_recalled_by_the_next_claim_of_its_priority",
    // Redis clients.
    /// A transaction takes a lock that somebody else has taken since its client has found it free.
    AbsentKeyNotCompared by "rules a_transaction_has_no_effect_if_anything_that_was_read_has_changed",
    /// A client whose lock was lost gets the token of the present holder, because both use the same value.
    TokenOfReusedValue by "rules a_value_that_the_holder_before_had_is_marked",
    /// The same, because the lock has moved to another cluster in between.
    MovedValuesForgotten by "rules a_move_accounts_for_all_that_the_table_remembers",
    // The log and the disk.
    /// A sidecar reports a grant before its state file has it.
    GrantUnsaved by "chaos nothing_leaves_a_sidecar_before_it_is_saved",
    /// A sidecar sends a request before its state file has it.
    FrameUnsaved by "chaos nothing_leaves_a_sidecar_before_it_is_saved",
    /// A restarted sidecar ends a claim that its predecessor renewed while the state directory hung.
    UnsavedRenewalsIgnored by "chaos renewals_go_on_while_the_state_directory_hangs",
    /// A node votes before its vote is durable.
    VoteUnsynced by "storage a_vote_and_an_entry_wait_until_they_are_durable",
    /// A node acknowledges a log entry before the entry is durable.
    EntryUnsynced by "quorum 1",
    /// Log entries that another leader has replaced are read from the disk until their removal is written.
    TruncatedStayReadable by "storage truncated_entries_are_gone_before_the_disk_has_removed_them",
    /// Log entries that another leader has replaced stay in the cache.
    TruncatedStayCached by "storage openraft_suite_passes",
    /// The storage does not get new history records.
    HistoryNotStored by "model",
    /// History records that were ahead of the stored table at a restart stay on the disk, even if the table drops them.
    EarlyRecordsStay by "rules records_that_are_ahead_of_the_stored_table_are_ignored_and_deleted",
    /// A free lock that is used again or forgotten stays in its stored chunk.
    LockStaysInChunk by "rules an_upgrade_to_chunks_survives_a_crash_after_any_write",
    /// A full history drops a team's oldest record, whichever class is the largest.
    QuietClassEvicted by "rules a_busy_class_drops_only_its_own_history",
    /// An object that changes and then ends between two writes stays on the disk.
    StoredObjectNotDeleted by "model",
    /// Objects that an installed snapshot does not contain stay on the disk.
    InstallKeepsOld by "quorum 5",
    // Failover.
    /// A follower starts an early election although only a minority suspects the leader.
    MinorityDeposes by "cluster a_leader_that_only_one_follower_has_lost_stays",
    /// A reply that a follower wrote before a read began counts for that read.
    LateReplyConfirms by "quorum late_replies_confirm_no_read_at_a_deposed_leader",
    // Overload.
    /// All sidecars wait in one queue at the leader.
    SidecarsShareQueue by "service a_quiet_sidecar_gets_into_the_next_entry",
    /// Releases, and renewals of Redis keys, wait behind claims at the leader.
    ReleasesWaitForClaims by "service renewals_and_releases_pass_claims",
    /// The release of a durable claim passes the request for that claim.
    ReleasePassesClaim by "service a_release_stays_behind_the_request_for_its_claim",
    /// An expiry passes a renewal that waits for room in an entry.
    ExpiryPassesRenewal by "service an_expiry_waits_for_earlier_renewals_of_every_kind",
    /// A leader with little processor time writes entries of the full size.
    SlowLeaderFillsEntries by "service entries_shrink_while_the_leader_is_slow",
    /// Entries overlap although commits wait for the CPU.
    BusyLeaderOverlapsEntries by "service entries_do_not_overlap_while_commits_wait_in_queues",
    /// An entry begins before the leader has synced the last one.
    EntryPassesUnsynced by "service an_entry_waits_for_the_sync_of_the_last_one",
    /// An entry begins while an expiry or a step of the sweep is in flight.
    EntryFollowsExpiry by "service a_claim_behind_an_expiry_finds_the_lock_free",
    /// A release is proposed although an entry in flight gives its id to another claim.
    ReleaseIgnoresEntriesInFlight by "service a_release_waits_for_an_entry_in_flight_that_takes_its_id",
    /// A release is proposed although an entry with an unknown outcome may give its id to another claim.
    ReleaseIgnoresUnknownOutcome by "service a_release_is_repeated_after_an_entry_with_an_unknown_outcome",
    /// The end of a deadlock is proposed behind entries in flight.
    DeadlockEndsBehindEntries by "service a_deadlock_ends_although_entries_are_in_flight",
    /// A command goes on lingering although a commit has made it urgent.
    LingersByOldTable by "service a_commit_ends_the_lingering_of_a_claim_whose_lock_it_frees",
    /// A sidecar limits and sends renewals and releases together with reads.
    RenewalsCountAsReads by "lock_manager readers_and_claims_do_not_crowd_out_renewals_and_releases",
    // Logs, files and the keys for tokens.
    /// Threads write their log lines themselves, and wait for a full pipe.
    LogWriteBlocks by "cli a_node_and_a_sidecar_work_while_nobody_reads_their_logs",
    /// A sidecar cannot connect while its token file hangs.
    LastTokenForgotten by "tls a_sidecar_whose_token_file_hangs_reconnects_with_its_last_token",
    /// A node that restarts ignores the issuer's keys on its disk.
    StoredKeysIgnored by "tls keys_survive_a_restart_of_all_nodes_while_the_issuer_is_down",
    /// A node does not ask other nodes for the issuer's keys.
    PeerKeysIgnored by "tls a_node_with_an_empty_disk_gets_the_keys_from_its_peers",
    // Slow disks and networks.
    /// Nodes start the next election while the votes of the last one wait for an fsync.
    SlowVotesAbandoned by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures 117",
    /// A candidate wins before its own vote is durable.
    OwnVoteUnsynced by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures 11",
    /// A leader detaches all sessions as soon as its lease has expired.
    DoubtDetaches by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures 3",
    /// A leader goes on pausing before each entry although the disks have recovered.
    RecoveredDisksThrottled by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures",
    /// A joint membership or a replacement stays unfinished when its caller or its leader has gone.
    ChangeNotFinished by "quorum a_connected_majority_grants_whatever_the_others_do 90",
    /// Each node counts a voter that is down with the last settings that it has seen itself.
    SettingsNotRelayed by "quorum a_connected_majority_grants_whatever_the_others_do 657",
    /// A leader without a quorum goes on sending heartbeats, which keep their receivers from voting.
    LeaderKeepsMinority by "quorum a_connected_majority_grants_whatever_the_others_do 666",
    /// Nodes and leaders ignore commits that contradict their own log.
    RollbackIgnored by "cluster a_cluster_that_has_gone_back_grants_no_held_lock_again",
    /// A node that catches up gets its entries on the connection of the heartbeats.
    BulkSharesConnection by "cluster a_node_catches_up_over_a_thin_link",
    /// A leader stays although its disk or its network is clearly worse than that of a follower.
    LimpingLeaderStays by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures 4",
    /// A slow leader whose transfer has failed stands for election before its followers.
    LimpingLeaderStandsAgain by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures 6",
    /// Sidecars do not learn that the cluster is slow, and take it for one without a quorum.
    SlowClusterUnreported by "quorum a_holder_that_renews_keeps_its_lock_in_gray_failures",
    /// The promise for a durable claim lacks the time that its request has waited in the leader's queue.
    QueueTimeUnreported by "service a_reply_reports_the_time_in_the_leaders_queue",
    /// A resent request for a durable claim is promised the time in the leader's queue, although its first copy began the lease.
    ResentTakeCredited by "lock_manager the_time_in_the_leaders_queue_counts_unless_a_claim_was_resent",
    // Claims.
    /// A stream that needs renewals keeps its claims without them.
    FrozenAppKept by "lock_manager a_stream_that_needs_renewals_keeps_its_claim_only_with_them",
    /// Each waiter of a frozen app gets the lock for a whole lease.
    FrozenWaitersGranted by "lock_manager a_frozen_client_blocks_a_lock_for_one_lease",
    /// The sidecar keeps a grant that arrives after its claim has stopped waiting.
    LateGrantKept by "sim",
    /// After the deadline of the session, the API still reports a claim as granted.
    GrantedPastDeadline by "sim",
    /// A lease lasts twice its TTL.
    LeaseTwiceAsLong by "lock_manager a_lease_that_ran_out_is_over_even_if_no_timer_has_fired",
    /// An app can use the id of an ended claim again.
    IdUsedAgain by "lock_manager the_id_of_a_granted_claim_cannot_be_used_again",
    /// A read reaches the leader before an earlier release that did not wait.
    QueryPassesRelease by "lock_manager later_requests_stay_behind_a_release_that_does_not_wait",
    /// A drain returns delegated locks that are in use.
    DrainFreesHeld by "lock_manager a_drain_returns_only_unused_locks",
    /// A sidecar without a quorum confirms the tokens of its own claims, although an operator may have broken their locks.
    TokenConfirmedWithoutQuorum by "lock_manager without_a_quorum_verify_confirms_no_token",
    /// The sidecar answers a linearizable read from its delegation.
    StaleReadLinearizable by "lock_manager only_the_cluster_can_say_that_nobody_waits_for_a_delegated_lock",

    // Hot locks.
    /// A sidecar reports a timeout first, and cancels the claim afterwards.
    TimeoutBeforeWithdrawal by "sim timeouts_cost_no_grants_and_keep_the_order",
    /// A withdrawal also ends a claim that the table has granted meanwhile.
    WithdrawalEndsHolder by "rules a_withdrawal_ends_a_waiter_but_not_a_holder",
    /// The first waiter always gets the lock, even while such grants reach nobody.
    LeavingWaitersGranted by "sim a_lock_keeps_its_rate_while_waiters_hang_up",
    /// A claim that joins the queue of a hot lock gets a log entry at once, ahead of the next release.
    JoinsTakeEntries by "sim a_hand_over_takes_one_entry",
    /// An asynchronous release gets a log entry at once, ahead of the next request.
    AsyncReleaseTakesEntry by "service an_asynchronous_release_shares_the_next_entry",
    /// Every waiter of an overloaded lock joins the cluster's queue.
    AllWaitersJoin by "sim thousands_of_attempts_a_second_cost_the_cluster_few_commands",
    /// All deferred waiters that outlast the others join the cluster's queue at once.
    OutlastingWaitersFlood by "sim apps_that_fall_behind_do_not_flood_the_cluster",
    /// The table confirms a durable grant for a sidecar that may be dead.
    SilentSidecarConfirmed by "rules only_a_ready_sidecar_gets_a_confirmed_grant",
    /// The quick check for deadlocks skips waiters that also wait for another lock.
    LinkedWaitersSkipped by "rules a_cycle_through_a_linked_waiter_is_found",

    // Memory.
    /// The table accepts claims beyond its quota.
    TableQuotaIgnored by "rules a_full_table_refuses_new_claims_of_every_kind",
    /// One identity can use the whole quota.
    OneIdentityTakesAll by "rules one_identity_cannot_use_the_whole_quota",
    /// One team can use all of a resource that is refused when it is full.
    OneTeamTakesAll by "rules a_team_that_fills_the_quota_leaves_room_for_another",
    /// A full store evicts from the smallest team.
    SmallestTeamEvicted by "rules a_busy_team_drops_only_its_own_history",
    /// A team finds the durable claims of other teams by any id.
    TeamsShareIds by "quorum 8",
    /// The denial of a waiter ends a claim that was granted meanwhile.
    DenialEndsHolder by "rules a_denial_ends_a_waiter_and_never_a_holder",
    /// A narrower closure keeps a wider one from revoking.
    InnerClosureHidesOuter by "rules a_wider_closure_revokes_under_a_narrower_one",
    /// A node that crashed between the writes of a large snapshot starts with the part that it has.
    InstallNotFinished by "storage a_crash_during_the_install_of_a_large_snapshot_loses_nothing",
    /// A sidecar accepts claims beyond its memory budget.
    ClaimsBeyondBudget by "lock_manager a_full_budget_refuses_new_claims_and_serves_the_holders",
    /// A full store of ended claims forgets the newest id.
    NewestIdForgotten by "lock_manager a_full_store_of_ended_claims_forgets_the_oldest",
}

/// Whether the program runs with this bug.
#[cfg(feature = "mutants")]
pub fn is_active(mutant: Mutant) -> bool {
    use std::sync::OnceLock;
    static ACTIVE: OnceLock<Option<Mutant>> = OnceLock::new();
    let active = ACTIVE.get_or_init(|| {
        let name = std::env::var("SIDELOCK_MUTANT").ok()?;
        Some(
            Mutant::named(&name)
                .unwrap_or_else(|| panic!("SIDELOCK_MUTANT names no mutant: {name}")),
        )
    });
    *active == Some(mutant)
}

/// Always false without the feature `mutants`.
#[cfg(not(feature = "mutants"))]
pub const fn is_active(_: Mutant) -> bool {
    false
}
