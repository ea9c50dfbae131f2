use sidelock_client::testing::TestServer;

use super::checkout;

#[tokio::test]
async fn free() {
    let server = TestServer::start().await;
    assert_eq!(checkout("42", async || {}).await, Ok("shipped"));
    server.assert_nothing_held().await;
}

#[tokio::test]
async fn busy() {
    let server = TestServer::start().await;
    server.hold("orders/42").await;
    assert_eq!(checkout("42", async || {}).await, Ok("busy"));
}

#[tokio::test]
async fn lost() {
    let server = TestServer::start().await;
    assert_eq!(checkout("42", async || server.lose("orders/42").await).await, Ok("lost"));
}
