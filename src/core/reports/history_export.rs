//! The history as OTLP log records. Only the leader has records to export.

use std::time::Duration;

use opentelemetry::trace::TraceId;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, ArrayValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, SeverityNumber};

use sidelock_platform::clock::unix_nanos;
use sidelock_table::views::locks::HistoryView;
use sidelock_telemetry::logging::log_export::{ExportedRecord, LogExport};
use sidelock_telemetry::metrics::core_metrics::CountedEvent;
use sidelock_telemetry::names;
use sidelock_telemetry::otlp::otlp_config::BatchLimits;
use sidelock_telemetry::otlp::otlp_sender::attribute;
use sidelock_views::history::HistoryItemBody;

pub type HistoryExport = LogExport<ExportedEvent>;

pub struct ExportedEvent {
    view: HistoryView,
    unix_nanos: u64,
    span_id: Option<[u8; 8]>,
}

impl ExportedEvent {
    /// `span_id` is that of the operation or of the wait, if its trace is sampled.
    pub fn new(view: HistoryView, span_id: Option<[u8; 8]>) -> Self {
        Self {
            view,
            unix_nanos: unix_nanos(),
            span_id,
        }
    }
}

impl ExportedRecord for ExportedEvent {
    /// A full queue takes some 10 MB.
    const BATCH_DEFAULTS: BatchLimits = BatchLimits {
        queue_size: 16_384,
        batch_size: 1_024,
        delay: Duration::from_millis(200),
    };
    const LOSS: CountedEvent = CountedEvent::LostLogRecord;

    fn to_log_record(&self) -> LogRecord {
        log_record(self)
    }
}

fn log_record(record: &ExportedEvent) -> LogRecord {
    let item = HistoryItemBody::from(&record.view);
    let trace_id = TraceId::from_hex(item.trace_id).ok();
    let trace_id = trace_id.filter(|id| *id != TraceId::INVALID);
    LogRecord {
        // Sidecars report the claims of a delegation later.
        time_unix_nano: record
            .view
            .unix_ms
            .map_or(record.unix_nanos, |ms| ms.saturating_mul(1_000_000)),
        observed_time_unix_nano: record.unix_nanos,
        severity_number: SeverityNumber::Info.into(),
        severity_text: "INFO".to_owned(),
        body: Some(AnyValue {
            value: Some(Value::StringValue(item.summary())),
        }),
        event_name: format!("lock.{}", item.event),
        attributes: attributes(&item),
        trace_id: trace_id.map(|id| id.to_bytes().into()).unwrap_or_default(),
        span_id: record.span_id.map(Into::into).unwrap_or_default(),
        ..LogRecord::default()
    }
}

fn attributes(item: &HistoryItemBody<'_>) -> Vec<KeyValue> {
    let text = |value: &str| (!value.is_empty()).then(|| Value::StringValue(value.to_owned()));
    let integer = |value: u64| Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX));
    let seconds = |ms: u64| Value::DoubleValue(Duration::from_millis(ms).as_secs_f64());
    let first = item.locks.first();
    let all = item.locks.iter().map(|lock| AnyValue {
        value: text(lock.name),
    });
    let all = Value::ArrayValue(ArrayValue {
        values: all.collect(),
    });
    let pairs = [
        (names::LOCK_EVENT, text(item.event)),
        (names::LOCK_REVISION, Some(integer(item.revision))),
        (names::LOCK_NAME, first.and_then(|lock| text(lock.name))),
        (names::LOCK_NAMES, (item.locks.len() > 1).then_some(all)),
        (names::LOCK_COUNT, Some(integer(item.locks.len() as u64))),
        (names::LOCK_MODE, first.and_then(|lock| text(lock.mode))),
        (
            names::LOCK_TOKEN,
            first.and_then(|lock| lock.token).map(integer),
        ),
        (names::LOCK_CLAIM_ID, text(item.claim_id)),
        (names::LOCK_OWNER, text(item.owner)),
        (names::LOCK_IDENTITY, text(item.identity)),
        (names::LOCK_END_REASON, item.cause.and_then(text)),
        (names::LOCK_WAIT_DURATION, item.waited_ms.map(seconds)),
        (names::LOCK_HOLD_DURATION, item.held_ms.map(seconds)),
        (names::LOCK_NOTE, text(item.note)),
    ];
    let pairs = pairs.into_iter();
    pairs
        .filter_map(|(key, value)| Some(attribute(key, value?)))
        .collect()
}
