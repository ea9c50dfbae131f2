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

/// The compiler counts the crate's own futures against the app's `recursion_limit`.
#[tokio::test]
async fn a_block_deep_in_an_app_is_still_send() {
    macro_rules! call_chain {
        ($last:ident) => {
            async fn $last(client: &sidelock_client::Client) {
                client.with_lock("a", |_| async {}).await.unwrap();
            }
        };
        ($outer:ident $inner:ident $($rest:ident)*) => {
            async fn $outer(client: &sidelock_client::Client) {
                $inner(client).await;
            }
            call_chain!($inner $($rest)*);
        };
    }
    call_chain!(a b c d e f g h i j k l m n o p q r s t u v w);
    let server = Server::start();
    let client = server.client();
    tokio::spawn(async move { a(&client).await }).await.unwrap();
    assert_eq!(server.client().read("a").await.unwrap().state, "free");
}
