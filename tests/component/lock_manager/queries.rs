//! Queries as types: their messages, prefixes and merged pages, and how they share a stream with calls.

use sidelock_queries::contention::GetContention;
use sidelock_queries::history::{GetHistory, ListHistory};
use sidelock_queries::locks::{GetLock, ListLocks};
use sidelock_queries::token::VerifyToken;
use sidelock_queries::{ListedQuery, NamePrefix, Page, Query, decode_query};
use sidelock_sidecar::cluster_client::codec::{decode, encode};
use sidelock_sidecar::cluster_client::frame::CallRequest;
use sidelock_sidecar::lock_manager::state::{CallerResponse, Completion};
use sidelock_sidecar::service::{Consistency, LockStateFilter, TimeWindow, Unavailable};
use sidelock_table::id::{LockName, Revision, Token};
use sidelock_table::views::locks::{HistoryQuery, HistorySource};
use sidelock_wire::v1;

use crate::test_bench::{Bench, ms};

fn lock() -> LockName {
    LockName::parse("a").expect("valid")
}

fn list(prefix: &str, cursor: &str) -> ListLocks {
    ListLocks {
        prefix: prefix.into(),
        state: Some(LockStateFilter::Closed),
        limit: 7,
        cursor: Some(cursor.into()),
        last: None,
    }
}

#[test]
fn queries_are_decoded_as_encoded() {
    let query = HistoryQuery {
        shared_prefixes: Vec::new(),
        source: HistorySource::Attempts,
        prefix: "p".into(),
        after: Revision(3),
        limit: 4,
    };
    for query in [
        GetLock::now(lock()).erase(),
        GetLock {
            name: lock(),
            after: Some(Revision(0)),
            wait: ms(9),
        }
        .erase(),
        list("p", "p1").erase(),
        GetHistory {
            name: lock(),
            before: Some(Revision(5)),
            limit: 6,
        }
        .erase(),
        ListHistory {
            query,
            since: Some(ms(1)),
            wait: ms(2),
        }
        .erase(),
        VerifyToken {
            name: lock(),
            token: Token::new(8).unwrap(),
        }
        .erase(),
        GetContention {
            window: TimeWindow::Hour,
            limit: 2,
        }
        .erase(),
    ] {
        assert_eq!(decode_query(query.encode()), Ok(Some(query)));
    }
}

#[test]
fn the_cursor_of_a_list_has_the_prefix_only_in_the_cluster() {
    let prefix = NamePrefix::new("team/");
    assert_eq!(
        list("p", "p1").add_prefix(&prefix),
        Some(list("team/p", "team/p1"))
    );
    assert_eq!(list("p", &"p".repeat(9_999)).add_prefix(&prefix), None);
    let mut page = Page {
        items: Vec::new(),
        next_cursor: Some("team/p2".into()),
    };
    ListLocks::strip_prefix(&mut page, &prefix);
    assert_eq!(page.next_cursor.as_deref(), Some("p2"));
}

#[test]
fn a_merged_page_ends_where_a_cluster_may_have_more() {
    let page = |items: &[u32], cursor: Option<&str>| Page {
        items: items.to_vec(),
        next_cursor: cursor.map(Into::into),
    };
    let merge = |one: Page<u32>, other| one.merge(other, 4, |it| *it);
    let two = merge(page(&[1, 4], Some("4")), page(&[2, 5], None));
    assert_eq!(two, page(&[1, 2, 4], Some("4")));
    assert_eq!(
        merge(two, page(&[0, 3], None)),
        page(&[0, 1, 2, 3], Some("3"))
    );
    assert_eq!(
        merge(page(&[2], None), page(&[1], None)),
        page(&[1, 2], None)
    );
}

#[test]
fn a_call_goes_before_an_earlier_read_and_each_gets_its_own_refusal() {
    let mut bench = Bench::open();
    let query = GetLock::now(lock()).erase();
    let request = CallRequest::Break {
        name: lock(),
        reason: "stuck".into(),
        force: true,
    };
    let read = bench.step(|manager, now| manager.read(now, query, Consistency::Linearizable));
    let call = bench.step(|manager, now| manager.call(now, request));
    let (Completion::Pending(read), Completion::Pending(call)) = (read, call) else {
        panic!("both need the cluster");
    };
    let sent = encode(&bench.send()[0], 0).queries;
    let errors = [v1::QueryError::Forbidden, v1::QueryError::Overloaded];
    let replies = sent.iter().zip(errors).map(|(sent, error)| v1::QueryReply {
        id: sent.id,
        reply: Some(v1::query_reply::Reply::Error(error.into())),
        ..Default::default()
    });
    let frame = v1::CoreFrame {
        queries: replies.collect(),
        ..Default::default()
    };
    bench.receive(decode(frame).unwrap());
    assert!(matches!(
        bench.response_to(call),
        Some(CallerResponse::Call(Err(Unavailable::Forbidden(_))))
    ));
    assert!(matches!(
        bench.response_to(read),
        Some(CallerResponse::Read(Err(Unavailable::Overloaded { .. })))
    ));
}
