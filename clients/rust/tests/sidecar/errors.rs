//! What an error says about its request and the holder.

use std::mem::size_of;

use serde_json::json;
use sidelock_client::{Client, LockError, Request};

use crate::server::Server;

#[tokio::test]
async fn a_refusal_names_the_holder_and_its_own_trace() {
    let server = Server::start();
    let client = server.client();
    let app = json!({"service": "shop", "program": "worker", "pid": 7, "thread": "main", "call_site": "jobs.rs:17"});
    let lock = client.lock(Request::new("a").owner("billing").field("app", app)).await.unwrap();
    let error = client.lock("a").await.unwrap_err();
    let (holder, trace_id) = (error.holder.as_deref().unwrap(), error.trace_id.as_deref().unwrap());
    let texts = [&holder.claim_id, &holder.owner, &holder.service, &holder.program, &holder.thread, &holder.call_site];
    let expected = [lock.claim_id(), "billing", "shop", "worker", "main", "jobs.rs:17"];
    assert_eq!(texts.map(Option::as_deref), expected.map(Some));
    assert_eq!((holder.pid, holder.identity.is_some()), (Some(7), true));
    assert_ne!(holder.trace_id.as_deref(), Some(trace_id));
    assert_eq!(error.to_string(), format!("lock-held: {} (trace {trace_id})", error.detail));
}

#[tokio::test]
async fn a_loss_keeps_the_trace_of_the_answer_that_revealed_it() {
    let server = Server::start();
    let lock = server.client().lock(Request::new("a").durable()).await.unwrap();
    // Another address has another session, which does not know the lock.
    Client::new().url(format!("{}/", server.url)).release(lock.claim_id()).await.unwrap();
    let error = lock.renew(None).await.unwrap_err();
    assert!(error.code == "claim-lost" && error.trace_id.is_some(), "{error:?}");
    assert_eq!(lock.check(), Err(error));
}

#[tokio::test]
async fn an_error_of_the_crate_has_neither_trace_nor_holder() {
    let error = Client::new().url("no address").lock("a").await.unwrap_err();
    assert_eq!(error.to_string(), format!("invalid-request: {}", error.detail));
    assert_eq!((error.trace_id, error.holder), (None, None));
}

#[test]
fn an_error_is_too_small_for_the_lint_result_large_err() {
    assert!(size_of::<LockError>() < 128);
}

#[tokio::test]
async fn after_work_keeps_the_code_of_a_nested_error() {
    let server = Server::start();
    let client = server.client();
    let nested = client.with_lock("a", |_| client.lock("a")).await.unwrap().unwrap_err();
    assert!(nested.retryable);
    let error = nested.after_work();
    assert_eq!((&*error.code, error.retryable), ("lock-held", false));
}
