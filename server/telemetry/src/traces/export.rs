//! Exports spans to the collector in batches, with OTLP over gRPC.
//!
//! Invariants:
//! 1. One batch is in flight at a time, with a timeout. Spans that the collector does not accept are dropped
//!    and counted, never retried.

use super::{FinishedSpan, WallClockOffset};
use crate::metrics::Traffic;
use core::pin::Pin;
use core::task::{Context, Poll};
use core::time::Duration;
use http::Uri;
use hyper_util::rt::TokioIo;
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{
    ResourceSpans, ScopeSpans, Span as WireSpan, Status, span::SpanKind, status::StatusCode,
};
use ring::{NodeRef, Time};
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::{Channel, Endpoint};
use tracing::warn;

/// Limit on spans per batch.
const BATCH_MAX: usize = 512;
/// How long a partial batch waits for more spans.
const BATCH_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for connecting and for one export call, which over a distant link takes several round trips.
const CALL_TIMEOUT: Duration = Duration::from_secs(6);
/// Export failures are logged at most once in this time.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// The W3C trace flag "sampled".
const SAMPLED: u32 = 1;

/// The background task that sends spans to the collector.
pub(super) struct Exporter {
    client: TraceServiceClient<Channel>,
    endpoint: String,
    resource: Resource,
    offset: WallClockOffset,
    traffic: Arc<Traffic>,
    warned_at: Option<Instant>,
}

/// Replaces tonic's connector, which has a resolver of its own.
struct Connector;

impl tower_service::Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(async move {
            net::connect(uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80)).await.map(TokioIo::new)
        })
    }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }), ..KeyValue::default() }
}

fn text(key: &str, value: impl Into<String>) -> KeyValue {
    attribute(key, Value::StringValue(value.into()))
}

impl Exporter {
    pub(super) fn new(
        endpoint: &str,
        me: NodeRef,
        offset: WallClockOffset,
        traffic: Arc<Traffic>,
    ) -> Result<Exporter, String> {
        let target = Endpoint::from_shared(endpoint.to_owned()).map_err(|e| e.to_string())?;
        let channel =
            target.connect_timeout(CALL_TIMEOUT).timeout(CALL_TIMEOUT).connect_with_connector_lazy(Connector);
        let resource = Resource {
            attributes: vec![
                text("service.name", "kvnode"),
                text("service.version", env!("CARGO_PKG_VERSION")),
                text("service.instance.id", me.id.to_string()),
                text("kvnode.overlay_address", me.addr.to_string()),
            ],
            ..Resource::default()
        };
        Ok(Exporter {
            client: TraceServiceClient::new(channel),
            endpoint: endpoint.to_owned(),
            resource,
            offset,
            traffic,
            warned_at: None,
        })
    }

    /// Exports spans until the channel closes.
    pub(super) async fn run(mut self, mut spans: mpsc::Receiver<FinishedSpan>) {
        let mut batch = Vec::new();
        while spans.recv_many(&mut batch, BATCH_MAX).await > 0 {
            if batch.len() < BATCH_MAX {
                sleep(BATCH_PAUSE).await;
                while batch.len() < BATCH_MAX
                    && let Ok(span) = spans.try_recv()
                {
                    batch.push(span);
                }
            }
            self.send(&mut batch).await;
        }
    }

    async fn send(&mut self, batch: &mut Vec<FinishedSpan>) {
        let count = u64::try_from(batch.len()).unwrap_or(0);
        let offset = self.offset.now();
        let spans = batch.drain(..).map(|s| to_otlp(&s, offset)).collect();
        let scope = InstrumentationScope { name: "kvnode".to_owned(), ..InstrumentationScope::default() };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans, ..ScopeSpans::default() }];
        let of_node =
            ResourceSpans { resource: Some(self.resource.clone()), scope_spans, ..ResourceSpans::default() };
        let request = ExportTraceServiceRequest { resource_spans: vec![of_node] };
        let answer = timeout(CALL_TIMEOUT, self.client.export(request)).await;
        let cause = match answer {
            Ok(Ok(done)) => {
                let refused = done.into_inner().partial_success.map_or(0, |p| p.rejected_spans);
                let refused = u64::try_from(refused).unwrap_or(0).min(count);
                return self.traffic.record_spans(count - refused, refused);
            }
            Ok(Err(status)) => status.to_string(),
            Err(_) => format!("no response within {CALL_TIMEOUT:?}"),
        };
        self.traffic.record_spans(0, count);
        if self.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            self.warned_at = Some(Instant::now());
            let fix = "check --otlp-endpoint; operations are not affected";
            warn!(collector = %self.endpoint, fix, "spans are dropped: export to the collector failed: {cause}");
        }
    }
}

fn nanoseconds(at: Time, offset: Duration) -> u64 {
    let wall = offset + Duration::from_micros(at.0);
    u64::try_from(wall.as_nanos()).unwrap_or(u64::MAX)
}

/// Converts a span to its OTLP message.
fn to_otlp(s: &FinishedSpan, offset: Duration) -> WireSpan {
    let [high, low] = s.open.trace.id;
    let mut attributes = vec![text("kvnode.outcome", s.outcome)];
    if let Some(from) = s.open.from {
        attributes.push(text("network.peer.address", from.ip().to_string()));
        attributes.push(attribute("network.peer.port", Value::IntValue(i64::from(from.port()))));
    }
    let code = if s.is_error { StatusCode::Error } else { StatusCode::Unset };
    WireSpan {
        trace_id: [high.to_be_bytes(), low.to_be_bytes()].concat(),
        span_id: s.open.trace.span.get().to_be_bytes().to_vec(),
        parent_span_id: s.open.parent.map(|p| p.get().to_be_bytes().to_vec()).unwrap_or_default(),
        name: s.open.name.to_owned(),
        // Every span handles a request, from a client or from another node.
        kind: i32::from(SpanKind::Server),
        start_time_unix_nano: nanoseconds(s.open.began, offset),
        end_time_unix_nano: nanoseconds(s.ended.max(s.open.began), offset),
        attributes,
        status: Some(Status { code: i32::from(code), ..Status::default() }),
        flags: SAMPLED,
        ..WireSpan::default()
    }
}
