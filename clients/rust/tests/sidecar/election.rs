//! Resignation, and the options of a campaign.

use std::future::Future;
use std::pin::{pin, Pin};
use std::time::Duration;

use sidelock_client::{Client, Lock, LockError, Mode, Request};
use tokio::time::sleep;

use crate::release::is_ready;
use crate::server::Server;

/// Polls a campaign until it has this place in the queue of the lock `e`.
async fn queue(client: &Client, campaign: Pin<&mut impl Future<Output = Result<Lock, LockError>>>, place: u64) {
    let queued = async {
        while client.read("e").await.unwrap().queue_length != place {
            sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        result = campaign => panic!("the campaign does not wait: {result:?}"),
        () = queued => {}
    }
}

#[tokio::test]
async fn resign_signals_the_leader_before_the_next_one_leads() {
    let server = Server::start();
    let client = server.client();
    let (leader, standby) = (client.election("e"), client.election("e"));
    let lock = leader.campaign("leader").await.unwrap();
    let next = async {
        let _lock = standby.campaign("standby").await.unwrap();
        assert!(is_ready(lock.lost()).await, "the work of the former leader goes on");
    };
    tokio::join!(next, leader.resign()).1.unwrap();
    assert_eq!(lock.lost().await.reason.as_deref(), Some("resigned"));
    lock.release().await.unwrap();
}

#[tokio::test]
async fn resign_withdraws_a_campaign_that_waits() {
    let server = Server::start();
    let client = server.client();
    let (leader, standby) = (client.election("e"), client.election("e"));
    for is_granted_first in [false, true] {
        let lock = leader.campaign("leader").await.unwrap();
        let mut waiting = pin!(standby.campaign("standby"));
        queue(&client, waiting.as_mut(), 1).await;
        if is_granted_first {
            lock.try_release().await.unwrap();
        }
        standby.resign().await.unwrap();
        lock.release().await.unwrap();
        assert_eq!(leader.leader().await.unwrap(), None);
        let error = waiting.await.unwrap_err();
        assert_eq!((&*error.code, error.retryable), ("campaign-withdrawn", false));
    }
    standby.campaign("again").await.unwrap().check().unwrap();
}

#[tokio::test]
async fn a_second_campaign_waits_behind_the_first_and_resign_ends_both() {
    let server = Server::start();
    let client = server.client();
    let election = client.election("e");
    let lock = election.campaign("first").await.unwrap();
    let mut second = pin!(election.campaign("second"));
    queue(&client, second.as_mut(), 1).await;
    lock.check().unwrap();
    election.resign().await.unwrap();
    assert_eq!(second.await.unwrap_err().code, "campaign-withdrawn");
    assert!(lock.check().is_err());
    assert_eq!(election.leader().await.unwrap(), None);
}

#[tokio::test]
async fn the_candidate_with_the_higher_priority_leads_next() {
    let server = Server::start();
    let client = server.client();
    let (lock, early, preferred) = (client.lock("e").await.unwrap(), client.election("e"), client.election("e"));
    let mut first = pin!(early.campaign("early"));
    queue(&client, first.as_mut(), 1).await;
    let mut second = pin!(preferred.campaign_with("preferred", |request| request.priority(5)));
    queue(&client, second.as_mut(), 2).await;
    lock.release().await.unwrap();
    assert_eq!(early.leader().await.unwrap().unwrap().value.as_deref(), Some("preferred"));
    second.await.unwrap();
}

#[tokio::test]
async fn options_that_allow_several_leaders_or_outlive_one_are_refused() {
    let server = Server::start();
    let election = server.client().election("e");
    let refused: [fn(Request) -> Request; 5] = [
        Request::durable,
        Request::reentrant,
        |request| request.mode(Mode::Shared),
        |request| request.mode(Mode::Semaphore { permits: 1, limit: 2 }),
        |_| Request::new("another"),
    ];
    for options in refused {
        assert_eq!(election.campaign_with("me", options).await.unwrap_err().code, "invalid-request");
    }
}
