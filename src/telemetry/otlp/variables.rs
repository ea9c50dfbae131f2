//! The `OTEL_` variables that Sidelock honours, and their valid values. All others are named in a warning at the start.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The largest integer that the specification asks an SDK to support.
const INTEGER_MAX: u64 = (1 << 31) - 1;
/// The SDK allocates its whole queue at the start.
const QUEUE_SIZE_MAX: u64 = 1 << 20;
pub(crate) const METRIC_INTERVAL_MS_MIN: u64 = 100;

const BOOLEAN: Syntax = Syntax::OneOf(&["true", "false"]);

#[derive(Debug, Clone, Copy)]
enum Syntax {
    /// The code that uses the value reports its errors.
    Text,
    Pairs,
    Ratio,
    Integer(u64, u64),
    OneOf(&'static [&'static str]),
}

impl Syntax {
    /// `None` if Sidelock does not support the variable.
    fn of(variable: &str) -> Option<Self> {
        Some(match variable.strip_prefix("OTEL_")? {
            "SDK_DISABLED" => BOOLEAN,
            "SERVICE_NAME" | "PROPAGATORS" => Self::Text,
            "RESOURCE_ATTRIBUTES" => Self::Pairs,
            "TRACES_EXPORTER" | "METRICS_EXPORTER" | "LOGS_EXPORTER" => {
                Self::OneOf(&["otlp", "none"])
            }
            "TRACES_SAMPLER" => Self::OneOf(&[
                "always_on",
                "always_off",
                "traceidratio",
                "parentbased_always_on",
                "parentbased_always_off",
                "parentbased_traceidratio",
            ]),
            "TRACES_SAMPLER_ARG" => Self::Ratio,
            "BSP_SCHEDULE_DELAY"
            | "BSP_EXPORT_TIMEOUT"
            | "BLRP_SCHEDULE_DELAY"
            | "BLRP_EXPORT_TIMEOUT"
            | "METRIC_EXPORT_TIMEOUT" => Self::Integer(1, INTEGER_MAX),
            "BSP_MAX_QUEUE_SIZE"
            | "BSP_MAX_EXPORT_BATCH_SIZE"
            | "BLRP_MAX_QUEUE_SIZE"
            | "BLRP_MAX_EXPORT_BATCH_SIZE" => Self::Integer(1, QUEUE_SIZE_MAX),
            "ATTRIBUTE_COUNT_LIMIT"
            | "ATTRIBUTE_VALUE_LENGTH_LIMIT"
            | "SPAN_ATTRIBUTE_COUNT_LIMIT"
            | "SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT"
            | "SPAN_LINK_COUNT_LIMIT"
            | "LOGRECORD_ATTRIBUTE_COUNT_LIMIT"
            | "LOGRECORD_ATTRIBUTE_VALUE_LENGTH_LIMIT" => Self::Integer(0, INTEGER_MAX),
            // Spans have no events, and links have no attributes, so any limit holds.
            "SPAN_EVENT_COUNT_LIMIT"
            | "EVENT_ATTRIBUTE_COUNT_LIMIT"
            | "LINK_ATTRIBUTE_COUNT_LIMIT" => Self::Integer(0, INTEGER_MAX),
            "METRIC_EXPORT_INTERVAL" => Self::Integer(METRIC_INTERVAL_MS_MIN, INTEGER_MAX),
            "METRICS_EXEMPLAR_FILTER" => Self::OneOf(&["trace_based", "always_off"]),
            "EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE" => Self::OneOf(&["cumulative"]),
            "EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION" => {
                Self::OneOf(&["explicit_bucket_histogram"])
            }
            other => Self::of_exporter_option(other.strip_prefix("EXPORTER_OTLP_")?)?,
        })
    }

    fn of_exporter_option(option: &str) -> Option<Self> {
        let mut signals = ["TRACES_", "METRICS_", "LOGS_"].into_iter();
        let without_signal = signals.find_map(|signal| option.strip_prefix(signal));
        Some(match without_signal.unwrap_or(option) {
            "ENDPOINT" | "CERTIFICATE" | "CLIENT_CERTIFICATE" | "CLIENT_KEY" => Self::Text,
            "HEADERS" => Self::Pairs,
            "INSECURE" => BOOLEAN,
            "PROTOCOL" => Self::OneOf(&["grpc", "http/protobuf"]),
            "COMPRESSION" => Self::OneOf(&["gzip", "none"]),
            "TIMEOUT" => Self::Integer(1, INTEGER_MAX),
            _ => return None,
        })
    }

    fn accepts(self, value: &str) -> bool {
        match self {
            Self::Text => true,
            Self::Pairs => parse_pairs(value).all(|pair| pair.is_some()),
            Self::Ratio => value.parse().is_ok_and(|it: f64| (0.0..=1.0).contains(&it)),
            Self::Integer(min, max) => value.parse().is_ok_and(|it: u64| (min..=max).contains(&it)),
            Self::OneOf(words) => words.iter().any(|word| word.eq_ignore_ascii_case(value)),
        }
    }
}

impl fmt::Display for Syntax {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text => out.write_str("UTF-8 text"),
            Self::Pairs => out.write_str("a list of name=value"),
            Self::Ratio => out.write_str("a number from 0 to 1"),
            Self::Integer(min, max) => write!(out, "an integer from {min} to {max}"),
            Self::OneOf(words) => out.write_str(&words.join(" or ")),
        }
    }
}

/// Logs names only, because any value may be a secret.
pub(crate) fn warn_about_unsupported() {
    // One line for each reason: Kubernetes sets dozens of such variables if a service is called `otel-collector`.
    let mut by_reason = BTreeMap::<String, Vec<String>>::new();
    for (name, value) in std::env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_str().map(str::trim));
        if name.starts_with("OTEL_")
            && value != Some("")
            && let Some(reason) = reason_to_warn(&name, value)
        {
            by_reason.entry(reason).or_default().push(name.into_owned());
        }
    }
    for (reason, names) in by_reason {
        let variables = names.join(", ");
        tracing::warn!(variables, reason, "OpenTelemetry settings are not honoured");
    }
}

/// `value` is `None` if it is not UTF-8.
fn reason_to_warn(name: &str, value: Option<&str>) -> Option<String> {
    let samples_by_ratio = || {
        read_valid::<String>("OTEL_TRACES_SAMPLER").is_some_and(|it| it.ends_with("traceidratio"))
    };
    match (name, Syntax::of(name)) {
        ("OTEL_LOG_LEVEL", _) => Some("use SIDELOCK_LOG instead".to_owned()),
        ("OTEL_TRACES_SAMPLER_ARG", _) if !samples_by_ratio() => {
            Some("the sampler takes no ratio".to_owned())
        }
        (_, None) => Some("not supported".to_owned()),
        (_, Some(syntax)) if value.is_some_and(|value| syntax.accepts(value)) => None,
        (_, Some(syntax)) => Some(format!("expected {syntax}")),
    }
}

/// A number, or a keyword in lower case. An invalid value counts as not set.
pub fn read_valid<T: FromStr>(name: &str) -> Option<T> {
    let syntax = Syntax::of(name)?;
    let value = read_variable(name).filter(|value| syntax.accepts(value))?;
    value.to_lowercase().parse().ok()
}

pub fn read_millis(name: &str) -> Option<Duration> {
    read_valid(name).map(Duration::from_millis)
}

/// An environment variable, unless it is blank.
pub(crate) fn read_variable(name: &str) -> Option<String> {
    let text = std::env::var(name).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

/// The entries of a list `key=value,...` with percent-encoded values. `None` stands for an invalid entry.
pub(crate) fn parse_pairs(text: &str) -> impl Iterator<Item = Option<(String, String)>> {
    let entries = text.split(',').filter(|entry| !entry.trim().is_empty());
    entries.map(|entry| {
        let (key, value) = entry.split_once('=')?;
        let value = percent_encoding::percent_decode_str(value.trim()).decode_utf8();
        Some((key.trim().to_owned(), value.ok()?.into_owned()))
    })
}
