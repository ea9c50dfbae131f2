//! Exports the history as OTLP log records, if `OTEL_LOGS_EXPORTER=otlp`. Only the leader has records to export.
//!
//! Records wait in a queue with a limit. While the collector does not answer, new records are lost once the queue is full:
//! the lock table never waits for it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use opentelemetry::trace::TraceId;
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, ArrayValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs, SeverityNumber};
use opentelemetry_proto::tonic::resource::v1::Resource;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use sidelock_platform::clock::unix_nanos;
use sidelock_table::views::locks::HistoryView;
use sidelock_telemetry::attribute_limits::AttributeLimits;
use sidelock_telemetry::core_metrics::{CoreMetrics, CountedEvent};
use sidelock_telemetry::otlp_config::{BatchLimits, Signal};
use sidelock_telemetry::otlp_sender::{Delivery, OtlpSender, attribute, resource, scope};
use sidelock_telemetry::{exit_flush, names};
use sidelock_views::history::HistoryItemBody;

/// A full queue takes some 10 MB.
const BATCH_DEFAULTS: BatchLimits = BatchLimits {
    queue_size: 16_384,
    batch_size: 1_024,
    delay: Duration::from_millis(200),
};

/// Where the leader puts new records.
#[derive(Clone)]
pub struct HistoryExport {
    queue: mpsc::Sender<ExportedRecord>,
    metrics: Arc<CoreMetrics>,
}

struct ExportedRecord {
    view: HistoryView,
    unix_nanos: u64,
    span_id: Option<[u8; 8]>,
}

impl HistoryExport {
    /// Also returns the task that sends the records, which never ends. `None` if the environment does not enable the export.
    pub fn from_environment(metrics: &Arc<CoreMetrics>) -> (Option<Self>, BoxFuture<'static, ()>) {
        let Some(sender) = OtlpSender::from_environment(Signal::Logs) else {
            return (None, Box::pin(pending()));
        };
        let limits = BATCH_DEFAULTS.with_variables("OTEL_BLRP");
        let (queue, records) = mpsc::channel(limits.queue_size);
        let export = Self {
            queue,
            metrics: Arc::clone(metrics),
        };
        let metrics = Arc::clone(metrics);
        let task = exit_flush::run_exporter(move |stopping| {
            send_records(sender, records, limits, metrics, stopping)
        });
        (Some(export), Box::pin(task))
    }

    /// Adds a record. `span_id` is that of the operation or of the wait, if its trace is sampled.
    pub fn add(&self, view: HistoryView, span_id: Option<[u8; 8]>) {
        let record = ExportedRecord {
            view,
            unix_nanos: unix_nanos(),
            span_id,
        };
        if self.queue.try_send(record).is_err() {
            self.metrics.count_event(CountedEvent::LostLogRecord);
        }
    }
}

async fn send_records(
    mut sender: OtlpSender,
    mut records: mpsc::Receiver<ExportedRecord>,
    limits: BatchLimits,
    metrics: Arc<CoreMetrics>,
    stopping: CancellationToken,
) {
    let resource = resource("core");
    let mut batch = Vec::new();
    loop {
        let received =
            stopping.run_until_cancelled(records.recv_many(&mut batch, limits.batch_size));
        if received.await.is_none() {
            records.close();
            records.recv_many(&mut batch, limits.batch_size).await;
        }
        if batch.is_empty() {
            return;
        }
        let request = export_request(&resource, &batch);
        let lost = loop {
            match sender.send(request.clone(), &stopping).await {
                Delivery::Accepted { rejected } => break rejected.min(batch.len()),
                Delivery::Retry if records.capacity() > 0 => {}
                // With a full queue, newer records would be lost otherwise, and the collector may never accept these.
                Delivery::Retry | Delivery::Lost => break batch.len(),
            }
        };
        (0..lost).for_each(|_| metrics.count_event(CountedEvent::LostLogRecord));
        batch.clear();
        if records.len() < limits.batch_size {
            stopping
                .run_until_cancelled(tokio::time::sleep(limits.delay))
                .await;
        }
    }
}

fn export_request(resource: &Resource, records: &[ExportedRecord]) -> ExportLogsServiceRequest {
    let limits = AttributeLimits::of_log_records();
    ExportLogsServiceRequest {
        resource_logs: vec![ResourceLogs {
            resource: Some(resource.clone()),
            scope_logs: vec![ScopeLogs {
                scope: Some(scope()),
                log_records: records
                    .iter()
                    .map(|it| limits.apply(log_record(it)))
                    .collect(),
                ..ScopeLogs::default()
            }],
            ..ResourceLogs::default()
        }],
    }
}

fn log_record(record: &ExportedRecord) -> LogRecord {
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
    let text =
        |value: &str| Some(Value::StringValue(value.to_owned())).filter(|_| !value.is_empty());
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
        (
            names::LOCK_NAMES,
            Some(all).filter(|_| item.locks.len() > 1),
        ),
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
