//! Leads, for as long as it has the lock, and stands by otherwise: leader ADDRESS [STEPS]
//! Start it twice: the second one takes over when you stop the first.

use std::time::Duration;

use sidelock_client::{Client, LockError};
use tokio::time::sleep;

#[tokio::main]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().unwrap_or("localhost:8080".into());
    let mut steps = arguments.next().and_then(|steps| steps.parse().ok()).unwrap_or(u64::MAX);
    while steps > 0 {
        if let Err(error) = lead(&address, &mut steps).await {
            println!("{address} does not lead: {error}");
            sleep(Duration::from_secs(1)).await;
        }
    }
}

async fn lead(address: &str, steps: &mut u64) -> Result<(), LockError> {
    // Everybody can read the value: `Election::leader`, or GET /v1/locks/leader%2Fexample
    let held = Client::new().election("leader/example").campaign(address).await?;
    println!("{address} leads with token {}", held.token());
    while *steps > 0 && held.check().is_ok() {
        sleep(Duration::from_millis(100)).await; // one step of the work; send the token with all that it writes
        *steps -= 1;
    }
    held.release().await
}
