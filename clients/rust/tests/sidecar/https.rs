//! Wrong settings for `https://`. The conformance scenario runs through a real proxy.

use sidelock_client::{Client, Request, FOREVER};

use crate::server::Server;

#[tokio::test]
async fn a_bad_ca_file_ends_a_wait_and_an_observer() {
    let server = Server::start();
    for file in ["/dev/null", "/no/such/file"] {
        let election = Client::new().url(server.url.replace("http:", "https:")).ca_file(file).election("a");
        let cause = if cfg!(feature = "tls") { file } else { "feature `tls`" };
        for error in [election.campaign("me").await.unwrap_err(), election.observe().next().await.unwrap_err()] {
            assert!(!error.retryable && error.detail.contains(cause), "{error}");
        }
    }
}

#[tokio::test]
async fn an_api_token_is_checked_and_never_printed() {
    let server = Server::start();
    let client = server.client().api_token(" secret\n");
    let lock = client.lock(Request::new("a").wait(FOREVER)).await.unwrap();
    let error = server.client().api_token("secret\r\nVia: x").lock("b").await.unwrap_err();
    assert_eq!(error.code, "unauthorized");
    assert!(!format!("{client:?} {lock:?} {error:?}").contains("secret"));

    let error = server.client().token_file("/no/such/file").api_token("secret").lock("b").await.unwrap_err();
    assert!(error.detail.contains("/no/such/file"), "{error}");
}
