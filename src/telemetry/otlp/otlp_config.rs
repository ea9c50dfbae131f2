//! Reads the standard `OTEL_` variables: whether, where, how often and by which protocol to send traces, metrics and log
//! records.

use std::str::FromStr;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};

use super::variables::{
    METRIC_INTERVAL_MS_MIN, parse_pairs, read_millis, read_valid, read_variable,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    Traces,
    Metrics,
    /// The history of all locks.
    Logs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// gRPC, by default to port 4317.
    Grpc,
    /// HTTP with protobuf bodies, by default to port 4318.
    HttpProtobuf,
}

impl Signal {
    /// The protocol, or `None` if this signal is not sent. Fails with a text if the variables request something that is not
    /// supported.
    pub fn protocol(self) -> Result<Option<Protocol>, String> {
        self.protocol_from(&|name| read_variable(name).map(|text| text.to_lowercase()))
    }

    fn protocol_from(
        self,
        read: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Protocol>, String> {
        let read = |name: &str| read(name).filter(|text| !text.is_empty());
        let own = |suffix: &str| read(&format!("OTEL_EXPORTER_OTLP_{}_{suffix}", self.env_name()));
        let own_or_common =
            |suffix: &str| own(suffix).or_else(|| read(&format!("OTEL_EXPORTER_OTLP_{suffix}")));
        if read("OTEL_SDK_DISABLED").is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            return Ok(None);
        }
        let exporter = format!("OTEL_{}_EXPORTER", self.env_name());
        let is_enabled = match read(&exporter).as_deref() {
            Some("none") => return Ok(None),
            Some("otlp") => true,
            Some(_) => {
                return Err(format!("{exporter} must be otlp or none"));
            }
            None => false,
        };
        // The specification sends to localhost by default. Most machines have no collector there, so an endpoint or
        // an exporter must be set.
        // Log records are many, and not every collector takes them, so only the exporter counts.
        let has_endpoint = || self != Self::Logs && own_or_common("ENDPOINT").is_some();
        if !is_enabled && !has_endpoint() {
            return Ok(None);
        }
        match own_or_common("PROTOCOL").as_deref() {
            Some("grpc") => Ok(Some(Protocol::Grpc)),
            Some("http/protobuf") | None => Ok(Some(Protocol::HttpProtobuf)),
            Some(_) => Err("the OTLP protocol must be grpc or http/protobuf".to_owned()),
        }
    }

    fn env_name(self) -> &'static str {
        match self {
            Self::Traces => "TRACES",
            Self::Metrics => "METRICS",
            Self::Logs => "LOGS",
        }
    }

    /// The path of the call over gRPC.
    pub fn grpc_path(self) -> &'static str {
        match self {
            Self::Traces => "/opentelemetry.proto.collector.trace.v1.TraceService/Export",
            Self::Metrics => "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export",
            Self::Logs => "/opentelemetry.proto.collector.logs.v1.LogsService/Export",
        }
    }

    /// Name and value of this signal's variable with this suffix, or else of the variable for all signals.
    pub(crate) fn setting(self, suffix: &str) -> Option<(String, String)> {
        let own = format!("OTEL_EXPORTER_OTLP_{}_{suffix}", self.env_name());
        let mut names = [own, format!("OTEL_EXPORTER_OTLP_{suffix}")].into_iter();
        names.find_map(|name| read_variable(&name).map(|value| (name, value)))
    }

    fn valid_setting<T: FromStr>(self, suffix: &str) -> Option<T> {
        read_valid(&format!("OTEL_EXPORTER_OTLP_{}_{suffix}", self.env_name()))
            .or_else(|| read_valid(&format!("OTEL_EXPORTER_OTLP_{suffix}")))
    }

    /// The whole URL to which this signal is sent.
    pub fn endpoint(self, protocol: Protocol) -> String {
        let path = format!("v1/{}", self.env_name().to_lowercase());
        match (protocol, self.setting("ENDPOINT")) {
            (Protocol::Grpc, None) => "http://localhost:4317".to_owned(),
            (Protocol::Grpc, Some((_, address))) if !address.contains("://") => {
                match self.setting("INSECURE") {
                    Some((_, text)) if text.eq_ignore_ascii_case("true") => {
                        format!("http://{address}")
                    }
                    _ => format!("https://{address}"),
                }
            }
            (Protocol::HttpProtobuf, None) => format!("http://localhost:4318/{path}"),
            (Protocol::HttpProtobuf, Some((name, base)))
                if name == "OTEL_EXPORTER_OTLP_ENDPOINT" =>
            {
                format!("{}/{path}", base.trim_end_matches('/'))
            }
            // The specification requires this URL without changes.
            (_, Some((_, url))) => url,
        }
    }

    /// How long the collector may take to answer.
    pub(crate) fn timeout(self) -> Duration {
        let attempt = self.valid_setting("TIMEOUT").unwrap_or(10_000);
        let export = read_valid(match self {
            Self::Traces => "OTEL_BSP_EXPORT_TIMEOUT",
            Self::Metrics => "OTEL_METRIC_EXPORT_TIMEOUT",
            Self::Logs => "OTEL_BLRP_EXPORT_TIMEOUT",
        });
        Duration::from_millis(export.unwrap_or(u64::MAX).min(attempt))
    }

    /// Headers for each export, from a list `key=value,...` with percent-encoded values.
    pub(crate) fn headers(self) -> HeaderMap {
        let (variable, text) = self.setting("HEADERS").unwrap_or_default();
        let headers = parse_pairs(&text).filter_map(|pair| {
            let header = pair.and_then(|(key, value)| {
                Some((
                    key.parse::<HeaderName>().ok()?,
                    value.parse::<HeaderValue>().ok()?,
                ))
            });
            if header.is_none() {
                // The entry may be a secret.
                tracing::warn!(variable, "header ignored: expected name=value");
            }
            header
        });
        headers.collect()
    }

    pub(crate) fn uses_gzip(self) -> bool {
        self.valid_setting::<String>("COMPRESSION")
            .is_some_and(|text| text == "gzip")
    }
}

/// How spans or log records are batched.
#[derive(Debug, Clone, Copy)]
pub struct BatchLimits {
    /// Items that wait for the collector.
    pub queue_size: usize,
    /// Items in one request.
    pub batch_size: usize,
    /// The pause between two requests, unless a batch is full.
    pub delay: Duration,
}

impl BatchLimits {
    /// Overrides these defaults with the variables that begin with `prefix`.
    pub fn with_variables(self, prefix: &str) -> Self {
        let queue_size = read_valid(&format!("{prefix}_MAX_QUEUE_SIZE")).unwrap_or(self.queue_size);
        let batch_size = read_valid(&format!("{prefix}_MAX_EXPORT_BATCH_SIZE"));
        Self {
            queue_size,
            batch_size: batch_size.unwrap_or(self.batch_size).min(queue_size),
            delay: read_millis(&format!("{prefix}_SCHEDULE_DELAY")).unwrap_or(self.delay),
        }
    }
}

/// How often metrics are sent.
pub fn metrics_interval() -> Duration {
    let text = read_variable("OTEL_METRIC_EXPORT_INTERVAL").unwrap_or_default();
    Duration::from_millis(text.parse().unwrap_or(60_000).max(METRIC_INTERVAL_MS_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn traces_protocol(pairs: &[(&str, &str)]) -> Result<Option<Protocol>, String> {
        let read = |name: &str| {
            let found = pairs.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        Signal::Traces.protocol_from(&read)
    }

    #[test]
    fn signals_are_sent_only_if_an_endpoint_or_exporter_is_set() {
        assert_eq!(traces_protocol(&[]), Ok(None));
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318");
        assert_eq!(
            traces_protocol(&[endpoint]),
            Ok(Some(Protocol::HttpProtobuf))
        );
        assert_eq!(
            traces_protocol(&[endpoint, ("OTEL_TRACES_EXPORTER", "none")]),
            Ok(None)
        );
        assert_eq!(
            traces_protocol(&[endpoint, ("OTEL_SDK_DISABLED", "TRUE")]),
            Ok(None)
        );
        assert_eq!(
            traces_protocol(&[endpoint, ("OTEL_SDK_DISABLED", "")]),
            traces_protocol(&[endpoint])
        );
        assert_eq!(
            traces_protocol(&[("OTEL_TRACES_EXPORTER", "otlp")]),
            Ok(Some(Protocol::HttpProtobuf))
        );
    }

    #[test]
    fn an_endpoint_alone_does_not_export_log_records() {
        let protocol = |exporter: &str| {
            let read = |name: &str| match name {
                "OTEL_EXPORTER_OTLP_ENDPOINT" => Some("http://collector:4318".to_owned()),
                "OTEL_LOGS_EXPORTER" => Some(exporter.to_owned()),
                _ => None,
            };
            Signal::Logs.protocol_from(&read)
        };
        assert_eq!(protocol(""), Ok(None));
        assert_eq!(protocol("otlp"), Ok(Some(Protocol::HttpProtobuf)));
    }

    #[test]
    fn the_variable_of_a_signal_takes_precedence() {
        let grpc = ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc");
        let own = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf");
        let endpoint = (
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
            "http://collector:4317",
        );
        assert_eq!(traces_protocol(&[grpc, endpoint]), Ok(Some(Protocol::Grpc)));
        assert_eq!(
            traces_protocol(&[grpc, own, endpoint]),
            Ok(Some(Protocol::HttpProtobuf))
        );
        assert!(
            traces_protocol(&[("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"), endpoint]).is_err()
        );
        assert!(traces_protocol(&[("OTEL_TRACES_EXPORTER", "zipkin")]).is_err());
    }
}
