//! The audit trail, in the log and in its export: one record for each action of an operator, each vote, each denial of these, and
//! each policy or closure that an action changes.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use opentelemetry_proto::tonic::common::v1::AnyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::logs::v1::{LogRecord, SeverityNumber};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::log_export::{ExportedRecord, LogExport};
use super::output;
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
/// Bytes of records that wait for the reader of stderr after a change, and again for the collector. Replacing the largest set of
/// policies with another one writes 2,000 records at once, with 1 MiB of text that escapes can make four times as long.
const BACKLOG_BYTES_MAX: usize = 8 * 1_024 * 1_024;

/// Like the log itself, the trail belongs to the process.
static NEXT_SEQUENCE: AtomicI64 = AtomicI64::new(1);
static EXPORT: OnceLock<Option<LogExport<QueuedRecord>>> = OnceLock::new();
static EXPORT_BYTES: Semaphore = Semaphore::const_new(BACKLOG_BYTES_MAX);

/// Who asks for what.
#[derive(Debug, Clone, Default)]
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

impl OperatorAction {
    /// Writes a record of its own for a change that this action has made, or may have made.
    pub fn record_change(&self, change: RuleChange, result: ActionResult, detail: &str) {
        let verb = match (&change.before, &change.after) {
            (None, _) => "added",
            (_, None) => "deleted",
            _ => "changed",
        };
        let mut record = PendingAction::begin(Self {
            action: format!("{} {verb}", change.kind),
            object: Some(change.prefix),
            ..self.clone()
        });
        (record.facts.before, record.facts.after) = (change.before, change.after);
        output::STDERR.allow_burst(BACKLOG_BYTES_MAX);
        record.finish(result, detail);
    }
}

/// The rule of a prefix as JSON, before and after a change. `None`: the prefix has no such rule.
#[derive(Debug)]
pub struct RuleChange {
    /// `policy` or `closure`.
    pub kind: &'static str,
    pub prefix: String,
    pub before: Option<String>,
    pub after: Option<String>,
}

/// The fields that come from the lock table. Its limits bound them, and they are never cut: the end of a long list of validators
/// or locks matters as much as its start.
#[derive(Default)]
struct TableFacts {
    before: Option<String>,
    after: Option<String>,
    locks: Option<String>,
    claimant: Option<Arc<str>>,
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
    facts: TableFacts,
    result: ActionResult,
    detail: String,
}

impl PendingAction {
    pub fn begin(action: OperatorAction) -> Self {
        Self {
            action,
            body: BodyExcerpt::default(),
            facts: TableFacts::default(),
            result: ActionResult::Unknown,
            detail: "the caller has hung up, or the node has stopped".to_owned(),
        }
    }

    pub fn body(&self) -> &BodyExcerpt {
        &self.body
    }

    /// Describes the claim that a vote is about. `locks` is a JSON array.
    pub fn set_claim(&mut self, claimant: Arc<str>, locks: String) {
        (self.facts.claimant, self.facts.locks) = (Some(claimant), Some(locks));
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
            facts: std::mem::take(&mut self.facts),
            result: self.result,
            detail: Some(std::mem::take(&mut self.detail)).filter(|text| !text.is_empty()),
        };
        record.log();
        if let Some(Some(export)) = EXPORT.get() {
            match QueuedRecord::reserve(record) {
                Some(record) => export.add(record),
                None => export.count_loss(),
            }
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
    facts: TableFacts,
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
            before = self.facts.before.as_deref(),
            after = self.facts.after.as_deref(),
            locks = self.facts.locks.as_deref(),
            claimant = self.facts.claimant.as_deref(),
            result = self.result.as_str(),
            detail = self.detail.as_deref(),
            "operator action"
        );
    }

    /// The attributes that are texts, with their names.
    fn texts(&self) -> impl Iterator<Item = (&'static str, &str)> {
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
            (names::AUDIT_BEFORE, self.facts.before.as_deref()),
            (names::AUDIT_AFTER, self.facts.after.as_deref()),
            (names::AUDIT_LOCKS, self.facts.locks.as_deref()),
            (names::AUDIT_CLAIMANT, self.facts.claimant.as_deref()),
        ];
        texts
            .into_iter()
            .filter_map(|(name, text)| Some((name, text?)))
    }

    fn to_log_record(&self) -> LogRecord {
        let texts = self.texts().map(|(name, text)| text_attribute(name, text));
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

/// A record that waits for the collector.
struct QueuedRecord {
    record: AuditRecord,
    _bytes: SemaphorePermit<'static>,
}

impl QueuedRecord {
    /// `None` if the backlog has no room for the record.
    fn reserve(record: AuditRecord) -> Option<Self> {
        let text_bytes: usize = record.texts().map(|(_, text)| text.len()).sum();
        let bytes = u32::try_from(size_of::<Self>() + text_bytes).ok()?;
        let permit = EXPORT_BYTES.try_acquire_many(bytes).ok()?;
        Some(Self {
            record,
            _bytes: permit,
        })
    }
}

impl ExportedRecord for QueuedRecord {
    const BATCH_DEFAULTS: BatchLimits = BatchLimits {
        queue_size: 8_192,
        batch_size: 256,
        delay: Duration::from_millis(200),
    };
    const LOSS: CountedEvent = CountedEvent::LostAuditRecord;

    fn to_log_record(&self) -> LogRecord {
        self.record.to_log_record()
    }

    fn has_room() -> bool {
        // Enough for the largest record.
        EXPORT_BYTES.available_permits() > BACKLOG_BYTES_MAX / 16
    }
}

/// A text that was cut ends with an ellipsis.
fn shorten(text: &str, bytes_max: usize) -> String {
    match text.len() > bytes_max {
        true => format!("{}…", &text[..text.floor_char_boundary(bytes_max)]),
        false => text.to_owned(),
    }
}
