//! Which commands of a connection wait for which.

use std::pin::pin;

use futures::{FutureExt, poll};

use super::*;
use sidelock_table::command::{Change, Compare};
use sidelock_table::id::{ClaimId, SessionId};

fn order_with_wait(other_keys_wait_max: Duration) -> CommandOrder {
    CommandOrder {
        other_keys_wait_max,
        ..CommandOrder::default()
    }
}

fn patient_order() -> CommandOrder {
    order_with_wait(Duration::from_hours(1))
}

fn lock(key: &str) -> LockName {
    LockName::parse(key).expect("a valid name")
}

fn transaction(key: &str, change: impl FnOnce(ClaimId) -> Option<Change>) -> Transaction {
    let id = ClaimId::parse("id").expect("a valid id");
    Transaction {
        session: SessionId(0),
        attempt: 0,
        compares: vec![Compare::new(lock(key), Revision(1))],
        changes: change(id).into_iter().collect(),
    }
}

fn read(key: &str) -> Transaction {
    transaction(key, |_| None)
}

fn renewal(key: &str) -> Transaction {
    transaction(key, |id| Some(Change::Renew { id, ttl_ms: 1 }))
}

fn release(key: &str) -> Transaction {
    transaction(key, |id| Some(Change::Release { id }))
}

fn can_send(ticket: &Ticket, transaction: &Transaction) -> bool {
    ticket.await_send(transaction).now_or_never().is_some()
}

#[tokio::test]
async fn commands_on_one_key_run_one_after_the_other() {
    let order = order_with_wait(Duration::ZERO);
    let (first, second) = (order.push(&[lock("a")]), order.push(&[lock("a")]));
    // This script has not named the key.
    let third = order.push(&[]);
    assert!(can_send(&first, &release("a")));
    assert!(!can_send(&second, &renewal("a")) && !can_send(&third, &read("a")));
    drop(first);
    assert!(can_send(&second, &renewal("a")) && !can_send(&third, &read("a")));
    drop(second);
    assert!(can_send(&third, &read("a")));
    drop(third);
    let state = order.state();
    assert!(state.by_key.is_empty() && state.keys.is_empty());
    assert!(state.stages.iter().all(|gate| gate.len() == 0));
}

#[tokio::test]
async fn only_a_renewal_passes_a_waiting_command() {
    let order = patient_order();
    let [first, waiting, change, renew, look] =
        ["a", "a", "b", "c", "d"].map(|key| order.push(&[lock(key)]));
    assert!(can_send(&first, &release("a")));
    assert!(!can_send(&waiting, &release("a")) && !can_send(&change, &release("b")));
    assert!(can_send(&renew, &renewal("c")));
    drop(first);
    assert!(can_send(&waiting, &release("a")) && can_send(&change, &release("b")));
    let transaction = read("d");
    let mut sent = pin!(look.await_send(&transaction));
    drop(waiting);
    assert!(poll!(&mut sent).is_pending());
    drop(change);
    assert!(poll!(&mut sent).is_ready());
}

#[tokio::test]
async fn the_wait_for_other_keys_ends_by_itself() {
    let order = order_with_wait(Duration::from_millis(5));
    let [_stuck, change, look] = ["a", "b", "c"].map(|key| order.push(&[lock(key)]));
    let (release, read) = (release("b"), read("c"));
    let both = async { tokio::join!(change.await_send(&release), look.await_send(&read)) };
    timeout(Duration::from_mins(1), both).await.unwrap();
}

#[tokio::test]
async fn a_listing_sees_all_earlier_changes_and_no_later_one() {
    let order = order_with_wait(Duration::ZERO);
    let (earlier, listing) = (order.push(&[lock("a")]), order.push_listing());
    let [change, renew] = ["b", "c"].map(|key| order.push(&[lock(key)]));
    assert!(can_send(&earlier, &release("a")));
    assert!(listing.await_all().now_or_never().is_none());
    drop(earlier);
    assert!(listing.await_all().now_or_never().is_some());
    assert!(!can_send(&change, &release("b")) && can_send(&renew, &renewal("c")));
    drop(listing);
    assert!(can_send(&change, &release("b")));
}

#[tokio::test]
async fn a_reply_is_shared_only_with_commands_that_came_before_its_request() {
    let (order, key) = (patient_order(), lock("a"));
    let [first, before, changing] = [(); 3].map(|()| order.push(std::slice::from_ref(&key)));
    let last = order.push(std::slice::from_ref(&key));
    let mark = first.await_send(&release("a")).await;
    let after = order.push(std::slice::from_ref(&key));
    first.share_report(mark, &key, || KeyReport::TakeRefused(Revision(1)));
    assert!(first.shared_report(&key).is_none() && before.shared_report(&key).is_none());
    drop(first);
    assert!(before.shared_report(&key).is_some());
    drop(before);
    // Its outcome stays unknown.
    changing.await_send(&release("a")).await;
    drop(changing);
    assert!(last.shared_report(&key).is_none());
    last.share_report(mark, &key, || KeyReport::TakeRefused(Revision(1)));
    drop(last);
    assert!(after.shared_report(&key).is_none());
}

#[test]
fn a_deadline_counts_from_the_arrival_unless_earlier_commands_on_the_key_are_answered() {
    for is_answered in [false, true] {
        let order = patient_order();
        let [earlier, later, other] = ["a", "a", "b"].map(|key| order.push(&[lock(key)]));
        let listing = order.push_listing();
        earlier.set_answered(is_answered);
        while BootClock.now() <= listing.arrived {}
        drop(earlier);
        assert_eq!(later.waits_since() > later.arrived, is_answered);
        assert_eq!(listing.waits_since() > listing.arrived, is_answered);
        assert_eq!(other.waits_since(), other.arrived);
    }
}
