use std::sync::LazyLock;

use sidelock_client::{Client, LockError};

static CLIENT: LazyLock<Client> = LazyLock::new(Client::new);

pub async fn checkout(
    order: &str,
    prepare: impl AsyncFnOnce(),
    charge: impl AsyncFnOnce(),
) -> Result<&'static str, LockError> {
    let Some(lock) = CLIENT.try_lock(format!("orders/{order}")).await? else { return Ok("busy") };
    prepare().await;
    // Check just before the step that cannot be undone.
    if lock.check().is_err() {
        return Ok("lost");
    }
    charge().await;
    Ok("shipped")
}

#[cfg(test)]
mod tests;
