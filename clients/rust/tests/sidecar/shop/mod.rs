use std::sync::LazyLock;

use sidelock_client::{Client, LockError};

static CLIENT: LazyLock<Client> = LazyLock::new(Client::new);

pub async fn checkout(order: &str, charge: impl AsyncFnOnce()) -> Result<&'static str, LockError> {
    let Some(lock) = CLIENT.try_lock(format!("orders/{order}")).await? else { return Ok("busy") };
    charge().await;
    Ok(if lock.check().is_ok() { "shipped" } else { "lost" })
}

#[cfg(test)]
mod tests;
