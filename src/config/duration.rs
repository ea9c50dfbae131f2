//! Parses durations such as `500ms`, `10s`, `1.5m` and `1h30m` (a number without a unit is in seconds), and formats measured
//! times for people.

use std::fmt;
use std::time::Duration;

use super::limits::{
    DURABLE_TTL_MS_MAX, HISTORY_AGE_MAX, MAX_HOLD_MS_MAX, SESSION_TTL_MAX, TTL_MS_MAX, TTL_MS_MIN,
};

/// Explains the value name `TIME` in the help of each command that has such an option.
pub const HELP: &str =
    "TIME is a number of seconds, such as 2.5, or has a unit: 500ms, 30s, 5m, 1h.";

/// The longest duration of most options: the longest lease of a claim that is not durable.
pub const MAX: Duration = Duration::from_millis(TTL_MS_MAX);
const DURABLE_MAX: Duration = Duration::from_millis(DURABLE_TTL_MS_MAX);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("expected a number of seconds, or a number with ms, s, m or h, such as 500ms")]
    Grammar,
    #[error("must be from {} to {}", exact(*min), exact(*max))]
    Range { min: Duration, max: Duration },
}

/// Formats a duration as [`parse`] reads it.
pub fn exact(duration: Duration) -> String {
    let ms = duration.as_millis();
    let mut units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s")].into_iter();
    let unit = units.find(|(size, _)| ms > 0 && ms.is_multiple_of(*size));
    let (size, unit) = unit.unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

/// Formats a duration for people, rounded down: `502 ms`, `2.3 s`, `1 min 1 s`, `2 h 1 min`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HumanDuration(pub Duration);

impl fmt::Display for HumanDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.0.as_millis();
        match ms {
            0..1_000 => write!(f, "{ms} ms"),
            1_000..60_000 => write!(f, "{}.{} s", ms / 1_000, ms % 1_000 / 100),
            60_000..3_600_000 => write!(f, "{} min {} s", ms / 60_000, ms % 60_000 / 1_000),
            _ => write!(f, "{} h {} min", ms / 3_600_000, ms % 3_600_000 / 60_000),
        }
    }
}

/// Parses a duration from zero to [`MAX`].
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::ZERO, MAX)
}

/// Parses how far to look back: up to 30 days.
pub fn parse_history_age(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::ZERO, HISTORY_AGE_MAX)
}

/// Parses how long to keep history: a minute to 30 days.
pub fn parse_history_retention(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::from_mins(1), HISTORY_AGE_MAX)
}

/// Parses the time between two heartbeats of a leader.
pub fn parse_heartbeat_interval(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::from_millis(10), Duration::from_secs(1))
}

/// Parses Raft's election timeout.
pub fn parse_election_timeout(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::from_millis(50), Duration::from_secs(10))
}

fn parse_between(text: &str, min: Duration, max: Duration) -> Result<Duration, DurationError> {
    let seconds = parse_seconds(text.trim()).ok_or(DurationError::Grammar)?;
    match Duration::try_from_secs_f64(seconds) {
        Ok(duration) if (min..=max).contains(&duration) => Ok(duration),
        Ok(_) | Err(_) => Err(DurationError::Range { min, max }),
    }
}

/// In a sum, each part needs a smaller unit than the one before: `1h30` and `1m1m` are mistakes.
fn parse_seconds(mut text: &str) -> Option<f64> {
    let (mut seconds, mut last_scale) = (0.0, None);
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        text = rest.trim_start_matches(char::is_alphabetic);
        let scale = match &rest[..rest.len() - text.len()] {
            "ms" => 0.001,
            "" if last_scale.is_none() => 1.0,
            "s" | "sec" => 1.0,
            "m" | "min" => 60.0,
            "h" => 3_600.0,
            "d" => 86_400.0,
            _ => return None,
        };
        let number: f64 = number.trim().parse().ok()?;
        if last_scale.is_some_and(|last: f64| scale >= last || number < 0.0 || seconds < 0.0) {
            return None;
        }
        seconds += number * scale;
        last_scale = Some(scale);
        if text.is_empty() {
            return Some(seconds);
        }
    }
}

/// Parses the lease of a claim: 500 ms to one day.
pub fn parse_lease(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::from_millis(TTL_MS_MIN), MAX)
}

/// Parses the lease of a durable claim: 500 ms to 31 days.
pub fn parse_durable_lease(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::from_millis(TTL_MS_MIN), DURABLE_MAX)
}

/// Parses a minimum hold: up to 31 days.
pub fn parse_min_hold(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::ZERO, DURABLE_MAX)
}

/// Parses a maximum hold time: 500 ms to 30 days.
pub fn parse_max_hold(text: &str) -> Result<Duration, DurationError> {
    let [min, max] = [TTL_MS_MIN, MAX_HOLD_MS_MAX].map(Duration::from_millis);
    parse_between(text, min, max)
}

/// Parses the lease of a session: 1 s to 5 minutes. A shorter one would end after one lost packet. With a longer one, a
/// dead sidecar would keep its locks for too long.
pub fn parse_session_ttl(text: &str) -> Result<Duration, DurationError> {
    parse_between(text, Duration::from_secs(1), SESSION_TTL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_and_fractions() {
        for (text, ms) in [
            ("500ms", 500),
            ("10s", 10_000),
            ("1.5m", 90_000),
            ("2", 2_000),
            ("0.25", 250),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn measured_times_are_rounded_down() {
        for (micros, text) in [
            (499, "0 ms"),
            (502_140, "502 ms"),
            (2_345_678, "2.3 s"),
            (61_500_000, "1 min 1 s"),
            (7_260_000_000, "2 h 1 min"),
        ] {
            assert_eq!(
                HumanDuration(Duration::from_micros(micros)).to_string(),
                text
            );
        }
    }

    #[test]
    fn invalid_texts_are_refused() {
        for text in [
            "",
            "s",
            "10d",
            "-1s",
            "NaN",
            "inf",
            "1e99s",
            "10 parsecs",
            "25h",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn leases_have_bounds() {
        assert_eq!(
            parse_lease("499ms").unwrap_err().to_string(),
            "must be from 500ms to 24h"
        );
        assert!(parse_session_ttl("999ms").is_err());
    }

    #[test]
    fn a_refusal_names_the_range_of_its_option() {
        for text in ["-1s", "0", "32d"] {
            for (refusal, range) in [
                (parse_lease(text), "500ms to 24h"),
                (parse_durable_lease(text), "500ms to 744h"),
                (parse_max_hold(text), "500ms to 720h"),
                (parse_session_ttl(text), "1s to 5m"),
                (parse_history_retention(text), "1m to 720h"),
                (parse_heartbeat_interval(text), "10ms to 1s"),
                (parse_election_timeout(text), "50ms to 10s"),
            ] {
                let message = refusal.unwrap_err().to_string();
                assert_eq!(message, format!("must be from {range}"), "{text}");
            }
        }
    }
}
