//! The response to `GET /metrics` of every server, in the format that the scraper accepts.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

use crate::request::accept::{accept_quality, accepts_by_name};

const OPENMETRICS: &str = "application/openmetrics-text";
const PLAIN_TEXT: &str = "text/plain";
const OPENMETRICS_CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const PROMETHEUS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MetricsFormat {
    OpenMetrics,
    /// Prometheus's text format 0.0.4.
    Prometheus,
    /// For scrapers that state no preference: OpenMetrics without exemplars, which the parsers of both formats read.
    Compatible,
}

impl MetricsFormat {
    fn negotiate(headers: &HeaderMap) -> Self {
        let quality = accept_quality(headers, OPENMETRICS);
        let is_named = accepts_by_name(headers, OPENMETRICS);
        match quality.cmp(&accept_quality(headers, PLAIN_TEXT)) {
            Ordering::Less => Self::Prometheus,
            _ if is_named && quality == 0 => Self::Prometheus,
            _ if is_named => Self::OpenMetrics,
            Ordering::Equal if quality > 0 && accepts_by_name(headers, PLAIN_TEXT) => {
                Self::Prometheus
            }
            _ => Self::Compatible,
        }
    }
}

/// `text` is in the OpenMetrics format, the only text format that the registry's library writes.
pub fn metrics_response(headers: &HeaderMap, text: String) -> Response {
    let (content_type, body) = match MetricsFormat::negotiate(headers) {
        MetricsFormat::OpenMetrics => (OPENMETRICS_CONTENT_TYPE, text),
        MetricsFormat::Prometheus => (PROMETHEUS_CONTENT_TYPE, to_prometheus(&text)),
        MetricsFormat::Compatible => {
            let lines = text.lines().flat_map(|line| [without_exemplar(line), "\n"]);
            (OPENMETRICS_CONTENT_TYPE, lines.collect())
        }
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::VARY, "accept"),
    ];
    (headers, body).into_response()
}

/// The older format has no exemplars and no `# EOF`, and describes a counter under the name of its samples.
fn to_prometheus(text: &str) -> String {
    let types = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let counters: BTreeSet<_> = types.filter_map(|it| it.strip_suffix(" counter")).collect();
    let mut out = String::with_capacity(text.len());
    for line in text.lines() {
        let Some(comment) = line.strip_prefix("# ") else {
            out.extend([without_exemplar(line), "\n"]);
            continue;
        };
        if let Some((keyword @ ("HELP" | "TYPE"), rest)) = comment.split_once(' ')
            && let Some((name, rest)) = rest.split_once(' ')
        {
            let suffix = if counters.contains(name) {
                "_total"
            } else {
                ""
            };
            out.extend(["# ", keyword, " ", name, suffix, " ", rest, "\n"]);
        }
    }
    out
}

/// An exemplar starts at a `#` outside the quotes of label values.
fn without_exemplar(line: &str) -> &str {
    if line.starts_with('#') {
        return line;
    }
    let (mut bytes, mut is_quoted) = (line.bytes().enumerate(), false);
    while let Some((index, byte)) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b'#' if !is_quoted => return line[..index].trim_end(),
            _ => {}
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::MetricsFormat::{Compatible, OpenMetrics, Prometheus};
    use super::*;

    #[test]
    fn the_format_follows_the_qualities_in_accept() {
        assert_eq!(MetricsFormat::negotiate(&HeaderMap::new()), Compatible);
        for (accept, expected) in [
            ("*/*", Compatible),
            ("", Compatible),
            ("application/json", Compatible),
            ("text/plain;q=0", Compatible),
            ("text/plain;q=0.1, */*", Compatible),
            ("text/plain;version=0.0.4", Prometheus),
            ("text/*", Prometheus),
            ("text/plain, */*", Prometheus),
            ("application/openmetrics-text;q=0", Prometheus),
            ("application/openmetrics-text;q=0.5, text/plain", Prometheus),
            ("text/plain, Application/OpenMetrics-Text", OpenMetrics),
            (
                "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3,*/*;q=0.2",
                OpenMetrics,
            ),
        ] {
            let headers = HeaderMap::from_iter([(header::ACCEPT, accept.parse().unwrap())]);
            assert_eq!(MetricsFormat::negotiate(&headers), expected, "{accept}");
        }
    }

    #[test]
    fn the_older_format_renames_counters_and_drops_only_exemplars() {
        let openmetrics = r#"# HELP a Calls # all.
# TYPE a counter
a_total{policy="\" # {trace_id="} 1
# HELP b Not a counter
# TYPE b histogram
b_bucket{class="é\\",le="+Inf"} 2 # {trace_id="0a"} 0.5 17.0
# EOF
"#;
        let expected = r#"# HELP a_total Calls # all.
# TYPE a_total counter
a_total{policy="\" # {trace_id="} 1
# HELP b Not a counter
# TYPE b histogram
b_bucket{class="é\\",le="+Inf"} 2
"#;
        assert_eq!(to_prometheus(openmetrics), expected);
    }
}
