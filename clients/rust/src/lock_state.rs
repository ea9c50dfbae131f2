//! A lock as others see it.

use std::collections::BTreeMap;

use serde_json::Value;

/// The answer of [`crate::Client::read`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct LockState {
    /// The name of the lock.
    pub name: String,
    /// `free`, `held`, or `closed` for a while after its holder died.
    pub state: String,
    /// At most the first 1000.
    pub holders: Vec<Holder>,
    /// How many claims wait.
    pub queue_length: u64,
}

/// A claim that holds a lock.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Holder {
    /// The fencing token.
    pub token: u64,
    /// `exclusive`, `shared` or `semaphore`.
    pub mode: String,
    /// See [`crate::Request::value`].
    pub value: Option<String>,
    /// See [`crate::Request::owner`].
    pub owner: String,
    /// The host or pod name of its sidecar.
    pub identity: String,
    /// The field `metadata` of its request.
    pub metadata: BTreeMap<String, String>,
}

impl LockState {
    pub(crate) fn of(lock: &Value) -> Self {
        Self {
            name: text(&lock["name"]),
            state: text(&lock["state"]),
            holders: lock["holders"].as_array().into_iter().flatten().map(Holder::of).collect(),
            queue_length: lock["queue_length"].as_u64().unwrap_or_default(),
        }
    }
}

impl Holder {
    pub(crate) fn of(holder: &Value) -> Self {
        let metadata = holder["metadata"].as_object().into_iter().flatten();
        Self {
            token: holder["token"].as_u64().unwrap_or_default(),
            mode: text(&holder["mode"]),
            value: holder.get("value").map(text),
            owner: text(&holder["owner"]),
            identity: text(&holder["identity"]),
            metadata: metadata.map(|(key, value)| (key.clone(), text(value))).collect(),
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
