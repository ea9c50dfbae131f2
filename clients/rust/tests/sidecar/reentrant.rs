//! Who may enter a re-entrant block.

use sidelock_client::Request;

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
