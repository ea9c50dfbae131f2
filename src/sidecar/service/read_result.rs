//! How current the result of a read is.

use std::sync::Arc;
use std::time::Duration;

/// The result of a read, and how current it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadResult<T> {
    /// The result.
    pub value: T,
    /// Whether the result was current at some time during the call.
    pub linearizable: bool,
    /// The greatest possible age, if the result is not linearizable.
    pub age: Duration,
    /// The clusters of a fleet that the result does not cover.
    pub missing_clusters: Vec<Arc<str>>,
}

impl<T> ReadResult<T> {
    /// A linearizable result.
    pub fn current(value: T) -> Self {
        Self {
            value,
            linearizable: true,
            age: Duration::ZERO,
            missing_clusters: Vec::new(),
        }
    }

    /// Converts the value.
    pub fn map<U>(self, make: impl FnOnce(T) -> U) -> ReadResult<U> {
        ReadResult {
            value: make(self.value),
            linearizable: self.linearizable,
            age: self.age,
            missing_clusters: self.missing_clusters,
        }
    }
}
