//! Fills Sidelock with held or delegated locks before a measurement.

use anyhow::Context;
use hyper::Method;
use serde_json::Value;

use super::client::{AcquireRequest, Shape};
use super::http::Http;
use super::sidelock::body;

/// Claims locks and holds them if `rounds` is 0. Otherwise claims and releases each lock that often.
pub async fn claim_many(
    urls: &[String],
    workers: usize,
    count: usize,
    rounds: usize,
) -> anyhow::Result<Vec<String>> {
    let mut tasks = Vec::new();
    for number in 0..workers {
        let url = urls[number % urls.len()].clone();
        tasks.push(tokio::spawn(async move {
            let mut http = Http::connect(&url).await?;
            let mut held = Vec::new();
            for lock in (number..count).step_by(workers) {
                for _ in 0..rounds {
                    let id = claim(&mut http, lock).await?;
                    let path = format!("/v1/claims/{id}");
                    http.send(Method::DELETE, &path, Vec::new()).await?;
                }
                if rounds == 0 {
                    held.push(claim(&mut http, lock).await?);
                }
            }
            anyhow::Ok(held)
        }));
    }
    let mut held = Vec::new();
    for task in tasks {
        held.extend(task.await??);
    }
    Ok(held)
}

async fn claim(http: &mut Http, lock: usize) -> anyhow::Result<String> {
    let name = format!("held/{lock}");
    let request = AcquireRequest {
        lock: &name,
        shape: Shape::Exclusive,
        limit: None,
    };
    let answer = http
        .send(
            Method::POST,
            "/v1/claims",
            serde_json::to_vec(&body(request))?,
        )
        .await?;
    let text = String::from_utf8_lossy(&answer.body).into_owned();
    let claim: Value = serde_json::from_slice(&answer.body).with_context(|| text.clone())?;
    let id = claim["claim_id"].as_str().context(text)?;
    Ok(id.to_owned())
}
