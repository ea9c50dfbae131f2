//! Who may enter a re-entrant block.

use sidelock_client::Request;
use tokio::task::LocalSet;

use crate::server::Server;

#[tokio::test]
async fn a_durable_lock_cannot_be_reentrant() {
    let server = Server::start();
    let (client, plain) = (server.client(), Request::new("a").reentrant());
    let durable = || client.with_lock(plain.clone().durable(), |_| async { "the work has run" });
    assert_eq!(durable().await.unwrap_err().code, "invalid-request");
    // Else it would get the outer claim, which does not outlive the process.
    let nested = client.with_lock(plain.clone(), |_| durable()).await.unwrap();
    assert_eq!(nested.unwrap_err().code, "invalid-request");
}

#[tokio::test]
async fn a_local_task_that_the_block_drives_does_not_enter() {
    let server = Server::start();
    let (client, request, tasks) = (server.client(), Request::new("a").reentrant(), LocalSet::new());
    let stranger = tasks.spawn_local(client.with_lock(request.clone(), |_| async { "the work has run" }));
    let entered = client.with_lock(request, |_| tasks.run_until(stranger)).await.unwrap().unwrap();
    assert_eq!(entered.unwrap_err().code, "lock-held");
}

#[tokio::test]
async fn another_owner_does_not_enter() {
    let server = Server::start();
    let (client, request) = (server.client(), Request::new("a").reentrant());
    let enter = |request| client.with_lock(request, |_| async { "the work has run" });
    let outer = client.with_lock(request.clone().owner("first"), |_| async {
        enter(request.clone()).await.unwrap();
        enter(request.clone().owner("second")).await
    });
    assert_eq!(outer.await.unwrap().unwrap_err().code, "lock-held");
}
