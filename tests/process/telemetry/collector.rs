//! An OTLP collector for tests: it accepts gRPC and HTTP, and keeps all spans, metrics and log records.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::routing::post;
use opentelemetry_proto::tonic::collector::logs::v1::logs_service_server::{
    LogsService, LogsServiceServer,
};
use opentelemetry_proto::tonic::collector::logs::v1::{
    ExportLogsServiceRequest, ExportLogsServiceResponse,
};
use opentelemetry_proto::tonic::collector::metrics::v1::metrics_service_server::{
    MetricsService, MetricsServiceServer,
};
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsServiceRequest, ExportMetricsServiceResponse,
};
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::logs::v1::LogRecord;
use opentelemetry_proto::tonic::metrics::v1::Metric;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

/// Longest wait for any event.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Clones share the received data.
#[derive(Clone)]
pub struct Collector(Arc<Inner>);

struct Inner {
    spans: Mutex<Vec<(String, Span)>>,
    metrics: Mutex<Vec<(String, Metric)>>,
    logs: Mutex<Vec<LogRecord>>,
    /// Counts the exports.
    exports: watch::Sender<u64>,
}

/// The collector runs as long as the runtime of the test.
pub struct Addresses {
    pub grpc: String,
    pub http: String,
}

impl Collector {
    pub async fn start() -> (Self, Addresses) {
        let collector = Self(Arc::new(Inner {
            spans: Mutex::default(),
            metrics: Mutex::default(),
            logs: Mutex::default(),
            exports: watch::Sender::new(0),
        }));
        let grpc = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a free port");
        let http = tokio::net::TcpListener::bind("127.0.0.1:0")
            .await
            .expect("a free port");
        let url = |listener: &tokio::net::TcpListener| {
            format!("http://{}", listener.local_addr().expect("it is bound"))
        };
        let addresses = Addresses {
            grpc: url(&grpc),
            http: url(&http),
        };
        let (traces, metrics, logs) = (collector.clone(), collector.clone(), collector.clone());
        let router = axum::Router::new()
            .route(
                "/v1/traces",
                post(async move |body: Bytes| {
                    traces.take_spans(ExportTraceServiceRequest::decode(body).expect("OTLP"));
                    ExportTraceServiceResponse::default().encode_to_vec()
                }),
            )
            .route(
                "/v1/metrics",
                post(async move |body: Bytes| {
                    metrics.take_metrics(ExportMetricsServiceRequest::decode(body).expect("OTLP"));
                    ExportMetricsServiceResponse::default().encode_to_vec()
                }),
            )
            .route(
                "/v1/logs",
                post(async move |body: Bytes| {
                    logs.take_logs(ExportLogsServiceRequest::decode(body).expect("OTLP"));
                    ExportLogsServiceResponse::default().encode_to_vec()
                }),
            );
        tokio::spawn(async move { axum::serve(http, router).await });
        let serving = tonic::transport::Server::builder()
            .add_service(TraceServiceServer::new(collector.clone()))
            .add_service(MetricsServiceServer::new(collector.clone()))
            .add_service(LogsServiceServer::new(collector.clone()))
            .serve_with_incoming(tonic::transport::server::TcpIncoming::from(grpc));
        tokio::spawn(serving);
        (collector, addresses)
    }

    /// Waits until `found` returns a value.
    pub async fn until<T>(&self, what: &str, mut found: impl FnMut(&Self) -> Option<T>) -> T {
        let mut exports = self.0.exports.subscribe();
        let waiting = async {
            loop {
                exports.borrow_and_update();
                if let Some(found) = found(self) {
                    return found;
                }
                exports.changed().await.expect("the collector lives");
            }
        };
        let waited = tokio::time::timeout(WAIT_MAX, waiting).await;
        waited.unwrap_or_else(|_| panic!("{what}; there are {:#?}", self.names()))
    }

    /// All spans, with their services.
    pub fn spans(&self) -> Vec<(String, Span)> {
        self.0.spans.lock().clone()
    }

    /// All log records, in the order in which they came.
    pub fn logs(&self) -> Vec<LogRecord> {
        self.0.logs.lock().clone()
    }

    /// The newest value of a metric.
    pub fn metric(&self, service: &str, name: &str) -> Option<Metric> {
        let metrics = self.0.metrics.lock();
        let mut found = metrics.iter().rev();
        let found = found.find(|(of, metric)| of == service && metric.name == name);
        found.map(|(_, metric)| metric.clone())
    }

    fn names(&self) -> Vec<String> {
        let spans = self.spans().into_iter();
        spans
            .map(|(service, span)| format!("{service}: {}", span.name))
            .collect()
    }

    fn take_spans(&self, request: ExportTraceServiceRequest) {
        let mut spans = self.0.spans.lock();
        for of in request.resource_spans {
            let service = service(of.resource.as_ref());
            let sent = of.scope_spans.into_iter().flat_map(|scope| scope.spans);
            spans.extend(sent.map(|span| (service.clone(), span)));
        }
        drop(spans);
        self.0.exports.send_modify(|count| *count += 1);
    }

    fn take_logs(&self, request: ExportLogsServiceRequest) {
        let mut logs = self.0.logs.lock();
        for of in request.resource_logs {
            assert_eq!(service(of.resource.as_ref()), "sidelock-core");
            logs.extend(
                of.scope_logs
                    .into_iter()
                    .flat_map(|scope| scope.log_records),
            );
        }
        drop(logs);
        self.0.exports.send_modify(|count| *count += 1);
    }

    fn take_metrics(&self, request: ExportMetricsServiceRequest) {
        let mut metrics = self.0.metrics.lock();
        for of in request.resource_metrics {
            let service = service(of.resource.as_ref());
            let sent = of.scope_metrics.into_iter().flat_map(|scope| scope.metrics);
            metrics.extend(sent.map(|metric| (service.clone(), metric)));
        }
        drop(metrics);
        self.0.exports.send_modify(|count| *count += 1);
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        self.take_spans(request.into_inner());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tonic::async_trait]
impl LogsService for Collector {
    async fn export(
        &self,
        request: Request<ExportLogsServiceRequest>,
    ) -> Result<Response<ExportLogsServiceResponse>, Status> {
        self.take_logs(request.into_inner());
        Ok(Response::new(ExportLogsServiceResponse::default()))
    }
}

#[tonic::async_trait]
impl MetricsService for Collector {
    async fn export(
        &self,
        request: Request<ExportMetricsServiceRequest>,
    ) -> Result<Response<ExportMetricsServiceResponse>, Status> {
        self.take_metrics(request.into_inner());
        Ok(Response::new(ExportMetricsServiceResponse::default()))
    }
}

fn service(resource: Option<&Resource>) -> String {
    let attributes = resource
        .map(|it| it.attributes.as_slice())
        .unwrap_or_default();
    text(attributes, "service.name").unwrap_or_default()
}

/// An attribute as text.
pub fn text(attributes: &[KeyValue], key: &str) -> Option<String> {
    let found = attributes.iter().find(|attribute| attribute.key == key)?;
    Some(match found.value.as_ref()? {
        AnyValue {
            value: Some(Value::StringValue(text)),
        } => text.clone(),
        AnyValue {
            value: Some(Value::IntValue(number)),
        } => number.to_string(),
        AnyValue {
            value: Some(Value::BoolValue(flag)),
        } => flag.to_string(),
        AnyValue {
            value: Some(Value::DoubleValue(number)),
        } => number.to_string(),
        _other => return None,
    })
}
