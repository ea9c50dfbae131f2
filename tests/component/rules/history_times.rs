//! The times in history records.

use sidelock_table::claim::EndCause;
use sidelock_table::command::{
    Command, DelegationReturn, EndedClaim, Operation, SequencedOperation,
};
use sidelock_table::id::{Generation, Seq};
use sidelock_table::state::record_details::{RecordDetails, RecordTime};

use crate::delegations::{claim_info, delegate};
use crate::test_table::{TestTable, X};

const ENTRY_MS: u64 = 1_000_000;

/// Returns a delegation after five local grants, of which the last is listed. The details of that grant, of its end, and of
/// the end of the delegation.
fn details_of_a_return(table_version: u32, sent_at_ms: u64) -> Vec<RecordDetails> {
    let (mut test, pods) = TestTable::with_sessions(1);
    test.apply(Command::SetTableVersion(table_version));
    let (delegation, granted) = delegate(&mut test, pods[0], "a", X);
    let token = granted.block.last().expect("a token");
    let last = EndedClaim {
        info: claim_info("last"),
        mode: X,
        token,
        cause: EndCause::Released,
        waited_ms: 7,
        granted_at_ms: 2_000,
        held_ms: 300,
    };
    let returned = DelegationReturn {
        delegation: delegation.seq,
        newest_token: Some(token),
        newest_exclusive_token: Some(token),
        grant_count: 5,
        retained: Vec::new(),
        ended: vec![last],
        has_more: false,
        sent_at_ms,
    };
    let command = Command::Operate(SequencedOperation {
        session: pods[0],
        generation: Generation(1),
        seq: Seq(delegation.seq.0 + 1),
        acked: delegation.seq,
        operation: Operation::ReturnDelegation(returned),
    });
    test.table.apply_at(100, ENTRY_MS, &command);
    let records = test.table.history().filter(|(_, it)| it.log_index == 100);
    let mut details: Vec<_> = records.map(|(_, record)| record.details).collect();
    details.reverse();
    details
}

#[test]
fn delegated_grants_have_the_time_at_which_they_happened() {
    let details = details_of_a_return(2, 9_000);
    let times: Vec<_> = details.iter().map(|it| it.time).collect();
    assert_eq!(
        times,
        [7_000, 6_700, 0].map(|ago| RecordTime::At(ENTRY_MS - ago))
    );
    assert_eq!((details[0].waited_ms, details[2].unlisted_grants), (7, 5));
}

#[test]
fn grants_that_a_sidecar_reports_without_times_have_none() {
    let details = details_of_a_return(2, 0);
    assert_eq!([details[0].time, details[1].time], [RecordTime::Unknown; 2]);
}

#[test]
fn records_have_no_details_while_old_nodes_may_apply_the_log() {
    assert_eq!(details_of_a_return(1, 9_000), [RecordDetails::default(); 3]);
}
