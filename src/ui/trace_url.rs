//! Where the web page links a trace id to.

use std::str::FromStr;
use std::sync::OnceLock;

use axum::http::Uri;

const PLACEHOLDER: &str = "{trace_id}";
const BYTES_MAX: usize = 2_048;

/// Like the export of traces, this is a setting of the whole process.
static INSTALLED: OnceLock<TraceUrl> = OnceLock::new();

/// An HTTP or HTTPS URL that contains `{trace_id}`, or empty for no links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceUrl(String);

impl TraceUrl {
    /// Makes all pages of this process link to traces. The first call counts.
    pub fn install(&self) {
        INSTALLED.get_or_init(|| self.clone());
    }

    pub fn installed() -> Option<&'static str> {
        INSTALLED.get().map(|url| url.0.as_str())
    }
}

impl FromStr for TraceUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        // Only the origin is parsed: the query of a Grafana link is JSON, which browsers encode themselves.
        let origin: Vec<&str> = text.split(['/', '?', '#']).take(3).collect();
        let origin = origin.join("/").parse::<Uri>();
        let is_http = origin.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
        if text.len() > BYTES_MAX {
            Err(format!("the URL must have at most {BYTES_MAX} bytes"))
        } else if text.is_empty() || (is_http && text.contains(PLACEHOLDER)) {
            Ok(Self(text.to_owned()))
        } else if is_http {
            Err(format!(
                "the URL must contain {PLACEHOLDER} where the id goes"
            ))
        } else {
            Err("the URL must begin with http:// or https:// and a host".to_owned())
        }
    }
}
