//! Exports OTLP log records, if `OTEL_LOGS_EXPORTER=otlp`.
//!
//! Records wait in a queue with a limit. While the collector does not answer, new records are lost once the queue is full:
//! nobody waits for it.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceRequest;
use opentelemetry_proto::tonic::logs::v1::{LogRecord, ResourceLogs, ScopeLogs};
use opentelemetry_proto::tonic::resource::v1::Resource;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::metrics::core_metrics::{CoreMetrics, CountedEvent};
use crate::otlp::attribute_limits::AttributeLimits;
use crate::otlp::exit_flush;
use crate::otlp::otlp_config::{BatchLimits, Signal};
use crate::otlp::otlp_sender::{Delivery, OtlpSender, resource, scope};

/// A kind of log records. Each kind has a queue of its own, so that it cannot crowd out another.
pub trait ExportedRecord: Send + Sync + 'static {
    /// The variables `OTEL_BLRP_…` replace these.
    const BATCH_DEFAULTS: BatchLimits;
    /// Counts the records that the collector has not got.
    const LOSS: CountedEvent;

    fn to_log_record(&self) -> LogRecord;

    /// False if a limit of this kind, other than the length of the queue, is about to refuse records.
    fn has_room() -> bool {
        true
    }
}

/// Sends the records of a queue. Never ends.
pub type ExportTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Where a node puts new records.
pub struct LogExport<R> {
    queue: mpsc::Sender<R>,
    metrics: Arc<CoreMetrics>,
}

impl<R: ExportedRecord> LogExport<R> {
    /// `None` if the environment does not enable the export.
    pub fn from_environment(metrics: &Arc<CoreMetrics>) -> (Option<Self>, ExportTask) {
        let Some(sender) = OtlpSender::from_environment(Signal::Logs) else {
            return (None, Box::pin(pending()));
        };
        let limits = R::BATCH_DEFAULTS.with_variables("OTEL_BLRP");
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

    pub fn add(&self, record: R) {
        if self.queue.try_send(record).is_err() {
            self.count_loss();
        }
    }

    pub(super) fn count_loss(&self) {
        self.metrics.count_event(R::LOSS);
    }
}

async fn send_records<R: ExportedRecord>(
    mut sender: OtlpSender,
    mut records: mpsc::Receiver<R>,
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
                Delivery::Retry if records.capacity() > 0 && R::has_room() => {}
                // With a full queue, newer records would be lost otherwise, and the collector may never accept these.
                Delivery::Retry | Delivery::Lost => break batch.len(),
            }
        };
        (0..lost).for_each(|_| metrics.count_event(R::LOSS));
        batch.clear();
        if records.len() < limits.batch_size {
            stopping
                .run_until_cancelled(tokio::time::sleep(limits.delay))
                .await;
        }
    }
}

fn export_request(
    resource: &Resource,
    records: &[impl ExportedRecord],
) -> ExportLogsServiceRequest {
    let limits = AttributeLimits::of_log_records();
    ExportLogsServiceRequest {
        resource_logs: vec![ResourceLogs {
            resource: Some(resource.clone()),
            scope_logs: vec![ScopeLogs {
                scope: Some(scope()),
                log_records: records
                    .iter()
                    .map(|it| limits.apply(it.to_log_record()))
                    .collect(),
                ..ScopeLogs::default()
            }],
            ..ResourceLogs::default()
        }],
    }
}
