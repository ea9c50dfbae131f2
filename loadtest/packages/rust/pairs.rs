//! Takes and releases one lock in a loop, and prints the pairs per second: pairs package|plain SECONDS LOCK

use std::time::{Duration, Instant};

use serde_json::{json, Value};
use sidelock_client::{Client, Request};

type Outcome<T> = Result<T, Box<dyn std::error::Error>>;

async fn plain_pair(http: &reqwest::Client, claims: &str, lock: &str) -> Outcome<()> {
    let request = http
        .post(claims)
        .json(&json!({ "lock": lock, "wait_ms": 5000 }));
    let claim: Value = request.send().await?.error_for_status()?.json().await?;
    let id = claim["claim_id"].as_str().ok_or("no claim id")?;
    http.delete(format!("{claims}/{id}"))
        .send()
        .await?
        .error_for_status()?;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let [_, way, seconds, lock] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("usage: pairs package|plain SECONDS LOCK".into());
    };
    let time = Duration::from_secs_f64(seconds.parse()?);
    let claims = std::env::var("SIDELOCK_URL")? + "/v1/claims";
    let (client, http) = (
        Client::new(),
        reqwest::Client::builder().no_proxy().build()?,
    );
    let rate = async |time: Duration| -> Outcome<f64> {
        let (began, mut pairs) = (Instant::now(), 0.0);
        while began.elapsed() < time {
            match way.as_str() {
                "package" => {
                    client
                        .with_lock(Request::new(lock).wait(Duration::from_secs(5)), |_| async {
                        })
                        .await?
                }
                "plain" => plain_pair(&http, &claims, lock).await?,
                _ => return Err(format!("unknown way {way}").into()),
            }
            pairs += 1.0;
        }
        Ok(pairs / began.elapsed().as_secs_f64())
    };
    rate(time / 2).await?;
    println!("{}", rate(time).await?);
    Ok(())
}
