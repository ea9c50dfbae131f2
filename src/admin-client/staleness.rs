//! Whether a response is current, and if not, how old it may be. `Staleness` describes only responses that are not current.

use std::time::Duration;

use reqwest::header::{AGE, HeaderMap};

use sidelock_config::duration::HumanDuration;
use sidelock_views::freshness::UNKNOWN_AGE_MS;

/// How old a response that is not current may be.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Staleness {
    /// The value of `consistency`, such as `cached`.
    consistency: String,
    age_ms: u64,
}

impl Staleness {
    /// Reads `Sidelock-Consistency` and `Age`. Returns `None` if the response is current.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let consistency = headers.get("sidelock-consistency")?.to_str().ok()?;
        let age = headers.get(AGE).and_then(|age| age.to_str().ok());
        let seconds: u64 = age.and_then(|age| age.parse().ok()).unwrap_or(0);
        Self::unless_current(consistency, seconds.saturating_mul(1000))
    }

    /// Reads the same from the fields of a body, which has the age in milliseconds.
    pub fn unless_current(consistency: &str, age_ms: u64) -> Option<Self> {
        (consistency != "linearizable").then(|| Self {
            consistency: consistency.to_owned(),
            age_ms,
        })
    }

    /// The older one, for a result that was put together from two responses.
    pub fn older(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        [one, other]
            .into_iter()
            .flatten()
            .max_by_key(|staleness| staleness.age_ms)
    }

    /// A sentence for people.
    pub fn describe(&self) -> String {
        if self.age_ms >= UNKNOWN_AGE_MS.into() {
            return format!(
                "this answer is {}, and its age is unknown",
                self.consistency
            );
        }
        let age = HumanDuration(Duration::from_millis(self.age_ms));
        format!("this answer is {}, at most {age} old", self.consistency)
    }
}
