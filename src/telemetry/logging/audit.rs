//! The audit trail: one record for each action of an operator and for each denial of one, in the log and in its export.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use opentelemetry_proto::tonic::common::v1::AnyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::logs::v1::{LogRecord, SeverityNumber};

use super::log_export::{ExportedRecord, LogExport};
use crate::metrics::core_metrics::{CoreMetrics, CountedEvent};
use crate::names;
use crate::otlp::otlp_config::BatchLimits;
use crate::otlp::otlp_sender::{attribute, text_attribute};
use sidelock_platform::clock::unix_nanos;

/// The target of the log lines. Neither the filter nor the rate limit applies to it.
pub const TARGET: &str = "sidelock::audit";
/// The action of a break, wherever it arrives.
pub const BREAK_ACTION: &str = "POST /v1/locks/{name}/break";

/// Bytes of a body in a record. Container runtimes split lines of more than 16 KiB.
const BODY_EXCERPT_BYTES_MAX: usize = 4_096;
/// Bytes of each other text that a caller can choose. Every valid lock name fits.
const TEXT_BYTES_MAX: usize = 1_024;

/// Like the log itself, the trail belongs to the process.
static NEXT_SEQUENCE: AtomicI64 = AtomicI64::new(1);
static EXPORT: OnceLock<Option<LogExport<AuditRecord>>> = OnceLock::new();

/// Who asks for what.
#[derive(Debug, Default)]
pub struct OperatorAction {
    /// The verified identity.
    pub caller: Option<Arc<str>>,
    pub address: Option<SocketAddr>,
    /// The sidecar or node that has passed the request on.
    pub via: Option<String>,
    /// Method and route, such as [`BREAK_ACTION`].
    pub action: String,
    /// The decoded parameters of the route.
    pub object: Option<String>,
    pub query: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ActionResult {
    Succeeded,
    /// The caller lacks the right.
    Denied,
    Failed,
    /// Another node must carry the action out, and records it too.
    Redirected,
    /// The action may have had an effect.
    Unknown,
}

impl ActionResult {
    fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Denied => "denied",
            Self::Failed => "failed",
            Self::Redirected => "redirected",
            Self::Unknown => "unknown",
        }
    }
}

/// The start of a request's body, which arrives after the action has begun. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct BodyExcerpt(Arc<OnceLock<String>>);

impl BodyExcerpt {
    /// Keeps only what looks like a JSON object. Anything else may be a backup, which contains secrets.
    pub fn fill(&self, body: &[u8]) {
        if body.trim_ascii_start().starts_with(b"{") {
            let start = &body[..body.len().min(BODY_EXCERPT_BYTES_MAX + 1)];
            let text = String::from_utf8_lossy(start);
            self.0
                .get_or_init(|| shorten(&text, BODY_EXCERPT_BYTES_MAX));
        }
    }
}

/// An action under way. Dropping it writes the record, so a task that is cancelled leaves one too.
#[must_use]
pub struct PendingAction {
    action: OperatorAction,
    body: BodyExcerpt,
    result: ActionResult,
    detail: String,
}

impl PendingAction {
    pub fn begin(action: OperatorAction) -> Self {
        Self {
            action,
            body: BodyExcerpt::default(),
            result: ActionResult::Unknown,
            detail: "the caller has hung up, or the node has stopped".to_owned(),
        }
    }

    pub fn body(&self) -> &BodyExcerpt {
        &self.body
    }

    /// `detail` says why the action has not succeeded.
    pub fn finish(mut self, result: ActionResult, detail: &str) {
        (self.result, self.detail) = (result, shorten(detail, TEXT_BYTES_MAX));
    }
}

impl Drop for PendingAction {
    fn drop(&mut self) {
        let action = std::mem::take(&mut self.action);
        let short = |text: Option<String>| text.map(|text| shorten(&text, TEXT_BYTES_MAX));
        let record = AuditRecord {
            sequence: NEXT_SEQUENCE.fetch_add(1, Ordering::Relaxed),
            unix_nanos: unix_nanos(),
            caller: action.caller,
            address: action.address.map(|address| address.to_string()),
            via: action.via,
            action: shorten(&action.action, TEXT_BYTES_MAX),
            object: short(action.object),
            query: short(action.query),
            body: self.body.0.get().cloned(),
            result: self.result,
            detail: Some(std::mem::take(&mut self.detail)).filter(|text| !text.is_empty()),
        };
        record.log();
        if let Some(Some(export)) = EXPORT.get() {
            export.add(record);
        }
    }
}

/// Exports the records too, if the environment enables that. The exporter runs until the process ends, because actions end
/// while a node stops.
pub fn start_export(metrics: &Arc<CoreMetrics>) {
    EXPORT.get_or_init(|| {
        let (export, task) = LogExport::from_environment(metrics);
        if export.is_some() {
            tokio::spawn(task);
        }
        export
    });
}

struct AuditRecord {
    /// A gap shows that records were lost.
    sequence: i64,
    unix_nanos: u64,
    caller: Option<Arc<str>>,
    address: Option<String>,
    via: Option<String>,
    action: String,
    object: Option<String>,
    query: Option<String>,
    body: Option<String>,
    result: ActionResult,
    detail: Option<String>,
}

impl AuditRecord {
    fn log(&self) {
        tracing::info!(
            target: TARGET,
            sequence = self.sequence,
            caller = self.caller.as_deref(),
            address = self.address.as_deref(),
            via = self.via.as_deref(),
            action = self.action.as_str(),
            object = self.object.as_deref(),
            query = self.query.as_deref(),
            body = self.body.as_deref(),
            result = self.result.as_str(),
            detail = self.detail.as_deref(),
            "operator action"
        );
    }
}

impl ExportedRecord for AuditRecord {
    /// A full queue takes at most some 10 MB.
    const BATCH_DEFAULTS: BatchLimits = BatchLimits {
        queue_size: 1_024,
        batch_size: 256,
        delay: Duration::from_millis(200),
    };
    const LOSS: CountedEvent = CountedEvent::LostAuditRecord;

    fn to_log_record(&self) -> LogRecord {
        let texts = [
            (names::AUDIT_CALLER, self.caller.as_deref()),
            (names::AUDIT_ACTION, Some(self.action.as_str())),
            (names::AUDIT_OBJECT, self.object.as_deref()),
            (names::AUDIT_RESULT, Some(self.result.as_str())),
            (names::AUDIT_ADDRESS, self.address.as_deref()),
            (names::AUDIT_VIA, self.via.as_deref()),
            (names::AUDIT_QUERY, self.query.as_deref()),
            (names::AUDIT_BODY, self.body.as_deref()),
            (names::AUDIT_DETAIL, self.detail.as_deref()),
        ];
        let texts = texts.into_iter();
        let texts = texts.filter_map(|(name, text)| Some(text_attribute(name, text?)));
        let sequence = attribute(names::AUDIT_SEQUENCE, Value::IntValue(self.sequence));
        let summary = format!("{}: {}", self.action, self.result.as_str());
        LogRecord {
            time_unix_nano: self.unix_nanos,
            observed_time_unix_nano: self.unix_nanos,
            severity_number: SeverityNumber::Info.into(),
            severity_text: "INFO".to_owned(),
            body: Some(AnyValue {
                value: Some(Value::StringValue(summary)),
            }),
            event_name: "lock.audit".to_owned(),
            attributes: std::iter::once(sequence).chain(texts).collect(),
            ..LogRecord::default()
        }
    }
}

/// A text that was cut ends with an ellipsis.
fn shorten(text: &str, bytes_max: usize) -> String {
    match text.len() > bytes_max {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes_max)]),
        false => text.to_owned(),
    }
}
