//! Sends spans, metrics and log records to an OTLP collector, over gRPC or HTTP.
//!
//! The SDK's exporters do not fit: they read variables themselves and take an empty one for a value, accept only metrics of the
//! SDK's own instruments, and do not report how many records were lost.

use std::io::Write;
use std::time::Duration;

use flate2::write::GzEncoder;
use http::HeaderMap;
use http::uri::PathAndQuery;
// The answers for all signals have the same encoding.
use opentelemetry_proto::tonic::collector::logs::v1::ExportLogsServiceResponse as ExportResponse;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use prost::Message;
use sidelock_platform::backoff::{Backoff, equal_jitter};
use sidelock_tls::http_client::root_cause;
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::codec::CompressionEncoding;
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::otlp_config::{Protocol, Signal};
use super::otlp_failure::{self, ExportFailure, Retry};
use super::otlp_transport::Destination;

/// The pause after a failure doubles from the first value to the second, for all signals.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// A mistaken `Retry-After` must not end the export for good.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Spans are dropped after a minute by default, so a longer pause would leave them no second attempt.
const SPANS_PAUSE_MAX: Duration = Duration::from_secs(30);
/// An answer contains a number and a sentence.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// The collector has all items but the rejected ones.
    Accepted { rejected: usize },
    /// The request must not be sent again.
    Lost,
    /// The request may be sent again now: the pause is over.
    Retry,
}

pub struct OtlpSender {
    signal: Signal,
    transport: Transport,
    headers: HeaderMap,
    uses_gzip: bool,
    backoff: Backoff,
    /// Warned about once for each outage.
    last_error: String,
}

enum Transport {
    Grpc(Channel),
    Http {
        client: reqwest::Client,
        url: String,
    },
}

impl OtlpSender {
    /// `None` if the environment names no collector for this signal. Must be called within a tokio runtime.
    pub fn from_environment(signal: Signal) -> Option<Self> {
        let protocol = signal.protocol().transpose()?;
        let sender = protocol.and_then(|protocol| Self::new(signal, protocol));
        if let Err(error) = &sender {
            otlp_failure::record();
            tracing::warn!(error, ?signal, "cannot export telemetry");
        }
        sender.ok()
    }

    /// Must be called within the tokio runtime that is to run the connection. An error names the invalid setting.
    pub(crate) fn new(signal: Signal, protocol: Protocol) -> Result<Self, String> {
        let destination = Destination::from_environment(signal, protocol)?;
        let transport = match protocol {
            Protocol::Grpc => Transport::Grpc(destination.grpc_channel()?),
            Protocol::HttpProtobuf => Transport::Http {
                client: destination.http_client()?,
                url: signal.endpoint(protocol),
            },
        };
        Ok(Self {
            signal,
            transport,
            headers: signal.headers(),
            uses_gzip: signal.uses_gzip(),
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            last_error: String::new(),
        })
    }

    /// Sends a request once. After a failure that may pass, also waits until the next attempt is due. Once `stopping` is
    /// cancelled, only a collector that asks for a pause gets another attempt.
    pub async fn send(
        &mut self,
        request: impl Message + 'static,
        stopping: &CancellationToken,
    ) -> Delivery {
        let is_last = stopping.is_cancelled();
        let failure = match self.attempt(request).await {
            Ok(response) => return self.accepted(response),
            Err(failure) => failure,
        };
        // For spans, the metric and its alert count lost batches, not attempts.
        let is_spans = matches!(self.signal, Signal::Traces);
        if !is_spans || matches!(failure.retry, Retry::Never) {
            otlp_failure::record();
        }
        self.report(failure.cause);
        let backoff = equal_jitter(self.backoff.advance(), rand::random_range);
        match failure.retry {
            Retry::After(pause) => {
                let max = if is_spans {
                    SPANS_PAUSE_MAX
                } else {
                    REQUESTED_PAUSE_MAX
                };
                tokio::time::sleep(pause.clamp(backoff, max)).await
            }
            Retry::WithBackoff if !is_last => {
                stopping
                    .run_until_cancelled(tokio::time::sleep(backoff))
                    .await;
            }
            Retry::WithBackoff | Retry::Never => return Delivery::Lost,
        }
        Delivery::Retry
    }

    fn accepted(&mut self, response: ExportResponse) -> Delivery {
        self.backoff.reset();
        let partial = response.partial_success.unwrap_or_default();
        let rejected = usize::try_from(partial.rejected_log_records).unwrap_or(0);
        match (rejected, partial.error_message.as_str()) {
            (0, "") => self.last_error.clear(),
            (_, message) => self.report(format!("{rejected} items rejected: {message}")),
        }
        Delivery::Accepted { rejected }
    }

    fn report(&mut self, error: String) {
        if error != self.last_error {
            tracing::warn!(error, signal = ?self.signal, "the collector did not accept telemetry");
        }
        self.last_error = error;
    }

    async fn attempt(
        &self,
        request: impl Message + 'static,
    ) -> Result<ExportResponse, ExportFailure> {
        let sent = async {
            match &self.transport {
                Transport::Grpc(channel) => self.send_grpc(channel, request).await,
                Transport::Http { client, url } => {
                    self.send_http(client.post(url), request.encode_to_vec())
                        .await
                }
            }
        };
        let timeout = self.signal.timeout();
        let answer = tokio::time::timeout(timeout, sent).await;
        answer
            .map_err(|_elapsed| ExportFailure::transient(format!("no answer within {timeout:?}")))?
    }

    async fn send_http(
        &self,
        post: reqwest::RequestBuilder,
        mut body: Vec<u8>,
    ) -> Result<ExportResponse, ExportFailure> {
        let mut post = post
            .header("content-type", "application/x-protobuf")
            .header(
                "user-agent",
                concat!("sidelock/", env!("CARGO_PKG_VERSION")),
            )
            .headers(self.headers.clone());
        if self.uses_gzip {
            body = gzip(&body).map_err(|error| ExportFailure::permanent(error.to_string()))?;
            post = post.header("content-encoding", "gzip");
        }
        let mut answer = post.body(body).send().await?;
        if !answer.status().is_success() {
            let retry_after = answer.headers().get("retry-after");
            let retry_after = retry_after.and_then(|value| value.to_str().ok());
            return Err(ExportFailure::from_http(answer.status(), retry_after));
        }
        let mut bytes = Vec::new();
        while bytes.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = answer.chunk().await
        {
            bytes.extend_from_slice(&chunk);
        }
        // The status says that the request has arrived, whatever the body is.
        Ok(ExportResponse::decode(bytes.as_slice()).unwrap_or_default())
    }

    async fn send_grpc<M: Message + 'static>(
        &self,
        channel: &Channel,
        message: M,
    ) -> Result<ExportResponse, ExportFailure> {
        // A collector compresses its answer like the request.
        let mut client = Grpc::new(channel.clone()).accept_compressed(CompressionEncoding::Gzip);
        if self.uses_gzip {
            client = client.send_compressed(CompressionEncoding::Gzip);
        }
        let mut request = tonic::Request::new(message);
        *request.metadata_mut() = MetadataMap::from_headers(self.headers.clone());
        let ready = client.ready().await;
        ready.map_err(|error| ExportFailure::transient(root_cause(&error)))?;
        let path = PathAndQuery::from_static(self.signal.grpc_path());
        let answer = client.unary(request, path, ProstCodec::<M, ExportResponse>::default());
        Ok(answer.await?.into_inner())
    }
}

fn gzip(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

/// Describes this process; `name` is the command.
pub fn resource(name: &str) -> Resource {
    let attributes = super::resource::describe(name);
    let attributes = attributes
        .iter()
        .map(|(key, value)| text_attribute(key.as_str(), &value.to_string()));
    Resource {
        attributes: attributes.collect(),
        ..Resource::default()
    }
}

pub fn scope() -> InstrumentationScope {
    InstrumentationScope {
        name: "sidelock".to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..InstrumentationScope::default()
    }
}

pub fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

pub fn text_attribute(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}
