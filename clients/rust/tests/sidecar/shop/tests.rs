use sidelock_client::testing::TestServer;

use super::checkout;

#[tokio::test]
async fn free() {
    let server = TestServer::start().await;
    let mut charges = 0;
    assert_eq!(checkout("42", async || {}, async || charges += 1).await, Ok("shipped"));
    assert_eq!(charges, 1);
    server.assert_nothing_held().await;
}

#[tokio::test]
async fn busy() {
    let server = TestServer::start().await;
    server.hold("orders/42").await;
    let mut charges = 0;
    assert_eq!(checkout("42", async || {}, async || charges += 1).await, Ok("busy"));
    assert_eq!(charges, 0);
}

#[tokio::test]
async fn lost() {
    let server = TestServer::start().await;
    let mut charges = 0;
    assert_eq!(checkout("42", async || server.lose("orders/42").await, async || charges += 1).await, Ok("lost"));
    assert_eq!(charges, 0);
}
