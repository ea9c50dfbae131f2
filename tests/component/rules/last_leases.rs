//! The lease with which a durable claim reaches its maximum hold time.

use sidelock_table::Table;
use sidelock_table::claim::EndCause;
use sidelock_table::command::{Command, LeaseRenewal, Take};
use sidelock_table::durable::view::DurableStage;

use super::durable_claims::{ID, request};
use super::test_table::TestTable;

fn holding(version: u32, hold_max_ms: u32) -> TestTable {
    let (mut test, session) = TestTable::of_version(version);
    test.take_durable(Take {
        hold_max_ms: Some(hold_max_ms),
        ..request(session, ID, "a", 1)
    });
    test
}

fn renew_last(test: &mut TestTable, ttl_ms: u32, value: &str) {
    let view = test.durable(ID);
    test.apply(Command::RenewLeases(vec![LeaseRenewal {
        claim: view.claim.claim,
        ttl_ms,
        based_on: view.number,
        value: Some(value.into()),
        is_last: true,
        requested_ttl_ms: None,
        is_confirmation: false,
    }]));
}

fn expire(test: &mut TestTable) -> EndCause {
    let view = test.durable(ID);
    test.apply(Command::ExpireLeases(vec![(view.claim.claim, view.number)]));
    match test.durable(ID).stage {
        DurableStage::Ended { cause, .. } => cause,
        other => panic!("the claim has not ended: {other:?}"),
    }
}

#[test]
fn the_last_lease_takes_values_and_keeps_its_end_from_table_version_4_on() {
    for (version, value) in [(3, "first"), (4, "second")] {
        let mut test = holding(version, 90_000);
        renew_last(&mut test, 50_000, "first");
        let claim = test.durable(ID).claim.claim;
        let timer = test.table.lease_timer(claim);
        renew_last(&mut test, 0, "second");
        assert_eq!(test.durable(ID).value.as_deref(), Some(value));
        assert_eq!(test.table.lease_timer(claim), timer);
        assert_eq!(Table::load(test.table.objects()).unwrap(), test.table);
        assert_eq!(expire(&mut test), EndCause::MaxHold);
    }
}

#[test]
fn a_first_lease_as_long_as_the_maximum_hold_time_ends_with_that_cause() {
    assert_eq!(expire(&mut holding(4, 60_000)), EndCause::MaxHold);
    assert_eq!(expire(&mut holding(4, 60_001)), EndCause::LeaseExpired);
    assert_eq!(expire(&mut holding(3, 60_000)), EndCause::LeaseExpired);
}
