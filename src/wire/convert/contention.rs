//! Lock contention as a node reports it to a sidecar. All times are in microseconds.

use super::error::require;
use super::field::{fields, micros};
use crate::{convert_struct, v1};
use sidelock_table::views::contention::{
    ContendedLock, ContentionTotals, ContentionView, FailedAttempts, LocalQueue, LocalWaits,
    ReportedHold, TimeWindow, WaitReport, WaitSample,
};

fields! {
    TimeWindow as String:
        |window| window.as_str().to_owned(),
        |field, word| require(field, TimeWindow::parse(&word));
}

convert_struct!(ContentionView <=> v1::Contention { totals: total, window, covers_ms, locks });

convert_struct!(ContentionTotals <=> v1::ContentionTotals {
    wait_time: waited_us as micros,
    waits,
    holds,
    recalls,
    refused_tries,
});

convert_struct!(ContendedLock <=> v1::ContendedLock {
    name,
    wait_time: waited_us as micros,
    overcount: overcount_us as micros,
    waits,
    longest_wait: longest_us as micros,
    waiters,
    peak_waiters: waiters_max,
    holds,
    hold_time: held_us as micros,
    handover_time: handover_us as micros,
    recalls,
    refused_tries,
    blocker,
    local_queue,
    samples,
});

convert_struct!(WaitSample <=> v1::WaitSample {
    claim_id,
    owner,
    identity,
    wait_time: waited_us as micros,
    blocked_by,
    blocker,
    blocked_for: blocked_us as micros,
    trace_id,
    ended_ago: ago_us as micros,
});

convert_struct!(FailedAttempts <=> v1::FailedAttempts {
    lock,
    info,
    series,
    refused_tries,
    duration: duration_us as micros,
    ended_ago: ago_us as micros,
});
convert_struct!(LocalWaits <=> v1::LocalWaits {
    lock,
    longest,
    other_waits,
    other_wait_time: other_waited_us as micros,
});
convert_struct!(LocalQueue <=> v1::LocalQueue {
    lock,
    holder,
    held_for: held_us as micros,
    waiters,
    wait_time: waited_us as micros,
    longest_wait: longest_us as micros,
});
convert_struct!(WaitReport <=> v1::WaitReport {
    claim_id,
    durable_id,
    blocker,
    party_time: party_us as micros,
    is_provisional,
    holder,
    lease_left_ms,
});
convert_struct!(ReportedHold <=> v1::ReportedHold {
    lock_index,
    claim,
    is_shared,
    began_ago: began_ago_us as micros,
    ended_ago: ended_ago_us as micros,
});
