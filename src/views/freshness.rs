//! How current a response is: its consistency, its age, and the mode of the server.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderName, HeaderValue, header};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::problem::{Problem, ProblemCode};
use sidelock_table::duration::millis;

pub use sidelock_table::views::locks::UNKNOWN_AGE_MS;

/// How current a read is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Freshness {
    /// Whether the result was current at some moment during the call.
    pub linearizable: bool,
    /// Upper bound of the age of a result that is not linearizable.
    pub age: Duration,
    /// The value of `sidelock_mode`.
    pub mode: &'static str,
    /// The clusters of a fleet that the result does not cover.
    pub missing_clusters: Vec<Arc<str>>,
}

impl Freshness {
    /// The value of `consistency`.
    pub fn consistency(&self) -> &'static str {
        if self.linearizable {
            "linearizable"
        } else {
            "cached"
        }
    }

    /// Checks the age of an answer that may be older than the client accepts.
    ///
    /// # Errors
    /// The answer is too old.
    pub fn check_age(&self, max_age: Option<Duration>) -> Result<(), Problem> {
        let Some(max_age) = max_age.filter(|max_age| self.age > *max_age) else {
            return Ok(());
        };
        let age = match millis(self.age) >= UNKNOWN_AGE_MS.into() {
            true => "of unknown age".to_owned(),
            false => format!("{} ms old", millis(self.age)),
        };
        let detail = format!(
            "the newest known state is {age}, more than max_age_ms={}: ask again later",
            max_age.as_millis()
        );
        Err(Problem::new(ProblemCode::Stale, detail))
    }

    /// The value of `missing_clusters`.
    pub fn missing_names(&self) -> Vec<String> {
        self.missing_clusters
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    /// The headers `Sidelock-Consistency`, and `Age` in whole seconds, rounded up.
    pub fn headers(&self) -> [(HeaderName, HeaderValue); 2] {
        let age = u64::try_from(self.age.as_millis().div_ceil(1000)).unwrap_or(u64::MAX);
        [
            (
                HeaderName::from_static("sidelock-consistency"),
                HeaderValue::from_static(self.consistency()),
            ),
            (header::AGE, HeaderValue::from(age)),
        ]
    }
}

/// How current the response is.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Freshness)]
pub struct FreshnessBody<'a> {
    /// Open enum: linearizable, cached.
    #[schema(example = "linearizable")]
    pub consistency: &'a str,
    /// Upper bound of the age of this response; 0 if it is linearizable, and at least 4294967295 if it is unknown.
    pub age_ms: u64,
    /// Open enum: normal, jeopardy, read-only.
    #[schema(example = "normal")]
    pub sidelock_mode: &'a str,
    /// The clusters of a fleet that this response does not cover; absent if it covers all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_clusters: Vec<String>,
}

impl From<Freshness> for FreshnessBody<'_> {
    fn from(freshness: Freshness) -> Self {
        Self {
            consistency: freshness.consistency(),
            age_ms: millis(freshness.age),
            sidelock_mode: freshness.mode,
            missing_clusters: freshness.missing_names(),
        }
    }
}
