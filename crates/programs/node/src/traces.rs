//! Traces of calls and runs, for OpenTelemetry.
//!
//! The caller's trace context (`traceparent`) decides whether a call is traced. Calls without one are sampled by
//! `traces.sampled_one_in`. Calls that are not traced cost nothing.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, UNIX_EPOCH},
};

use everspan_gateway::CallSpans;
use everspan_outbound::{HttpClient as Outbound, Policy};
use everspan_shard::{RunSpan, SpanSampling};
use everspan_types::{TRACE_TARGET, Time};
use http::{HeaderMap, Request, Response};
use opentelemetry::{
    InstrumentationScope, KeyValue,
    propagation::TextMapPropagator,
    trace::{
        Link, SpanContext, SpanKind, Status, TraceContextExt, TraceFlags, TraceState,
        TracerProvider,
    },
};
use opentelemetry_http::{Bytes, HeaderExtractor, HttpClient, HttpError};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::{
    Resource,
    propagation::TraceContextPropagator,
    trace::{
        BatchSpanProcessor, SdkTracer, SdkTracerProvider, SpanData, SpanEvents, SpanLinks,
        SpanProcessor,
    },
};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tokio::runtime::{self, Runtime};
use tracing::{Span, field::Empty, info, info_span, warn};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use url::Url;

use everspan_config::Config;

/// Path of traces at a collector.
const PATH: &str = "/v1/traces";
/// Name of the service, unless OpenTelemetry's environment variables override it.
const SERVICE: &str = "everspan";
/// Time for a collector to answer.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Largest answer of a collector, in bytes.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Time for the last spans to reach the collector when the process ends.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The traces of this process, if they are on.
static TRACES: OnceLock<Traces> = OnceLock::new();

#[derive(Debug)]
struct Traces {
    provider: SdkTracerProvider,
    /// The spans of runs come with their IDs, which the provider cannot do. With their own queue, calls cannot displace them.
    runs: BatchSpanProcessor,
    sampled_one_in: u32,
    run_sampling: SpanSampling,
    /// Calls without a trace context.
    calls: AtomicU32,
}

/// Starts to send traces, if the configuration names a collector. Returns what makes the spans.
///
/// # Errors
/// If the system gives no thread.
pub(crate) fn start(config: &Config) -> Result<Option<SdkTracer>, String> {
    let Some(url) = config.traces.otlp_url.get() else { return Ok(None) };
    if variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return Ok(None);
    }
    let exporter = || {
        let builder = SpanExporter::builder().with_http().with_http_client(Collector::new(url)?);
        builder
            .with_endpoint(endpoint(url))
            .with_timeout(EXPORT_TIMEOUT)
            .build()
            .map_err(|e| e.to_string())
    };
    let node = i64::try_from(config.cluster.node_id.max(1)).unwrap_or(i64::MAX);
    // Later values replace earlier ones.
    let resource = Resource::builder()
        .with_service_name(SERVICE)
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attributes(attributes(&variable("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default()))
        .with_attributes(variable("OTEL_SERVICE_NAME").map(|n| KeyValue::new("service.name", n)))
        .with_attribute(KeyValue::new("everspan.node", node))
        .build();
    let mut runs = BatchSpanProcessor::builder(exporter()?).build();
    runs.set_resource(&resource);
    let provider = SdkTracerProvider::builder()
        .with_batch_exporter(exporter()?)
        .with_resource(resource)
        .build();
    let tracer = provider.tracer(SERVICE);
    let sampled_one_in = config.traces.sampled_one_in;
    let run_sampling =
        SpanSampling { one_in: if config.traces.all_runs { 1 } else { sampled_one_in } };
    let _ = TRACES.set(Traces {
        provider,
        runs,
        sampled_one_in,
        run_sampling,
        calls: AtomicU32::new(0),
    });
    Ok(Some(tracer))
}

/// A variable of OpenTelemetry. An empty one counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Reads `KEY=VALUE,…`. The library does not decode the percent signs in values.
fn attributes(text: &str) -> Vec<KeyValue> {
    let attribute = |(key, value): (&str, &str)| {
        let value = percent_decode_str(value.trim()).decode_utf8_lossy();
        KeyValue::new(key.trim().to_owned(), value.into_owned())
    };
    text.split(',').filter_map(|entry| entry.split_once('=')).map(attribute).collect()
}

/// Makes the spans of calls; none without traces.
pub(crate) fn call_spans() -> CallSpans {
    TRACES.get().map_or_else(CallSpans::default, |traces| {
        CallSpans::new(|rpc, header| traces.call_span(rpc, header))
    })
}

/// Which runs are traced; none without traces.
pub(crate) fn span_sampling() -> Option<SpanSampling> {
    TRACES.get().map(|traces| traces.run_sampling)
}

/// Queues the span of a run or a step.
pub(crate) fn export(span: RunSpan) {
    let Some(traces) = TRACES.get() else { return };
    let time = |time: Time| UNIX_EPOCH + time.since(Time::ZERO);
    let (trace, id) = (span.trace_id.into(), span.span_id.into());
    let texts = span.texts.into_iter().map(|(key, text)| KeyValue::new(key, text));
    let numbers = span.numbers.into_iter().map(|(key, number)| KeyValue::new(key, number));
    let mut links = SpanLinks::default();
    links.links.extend(span.link.map(|(trace, id)| {
        let flags = TraceFlags::SAMPLED;
        Link::with_context(SpanContext::new(
            trace.into(),
            id.into(),
            flags,
            false,
            TraceState::NONE,
        ))
    }));
    traces.runs.on_end(SpanData {
        span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, TraceState::NONE),
        parent_span_id: span.parent_id.into(),
        parent_span_is_remote: false,
        span_kind: SpanKind::Internal,
        name: span.name.into(),
        start_time: time(span.start),
        end_time: time(span.end),
        attributes: texts.chain(numbers).collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links,
        status: if span.is_error { Status::error("") } else { Status::Unset },
        instrumentation_scope: InstrumentationScope::builder(SERVICE).build(),
    });
}

/// Sends the last spans. Call it outside of asynchronous code.
pub(crate) fn end() {
    if let Some(traces) = TRACES.get()
        && let Err(error) = traces
            .runs
            .shutdown_with_timeout(SHUTDOWN_TIMEOUT)
            .and(traces.provider.shutdown_with_timeout(SHUTDOWN_TIMEOUT))
    {
        info!(%error, "the last spans of traces are lost");
    }
}

/// Where a collector takes traces.
fn endpoint(url: &Url) -> String {
    let base = url.as_str().trim_end_matches('/');
    if base.ends_with(PATH) { base.to_owned() } else { format!("{base}{PATH}") }
}

impl Traces {
    /// The span of a call, or none if the call is not traced.
    fn call_span(&self, rpc: &'static str, header: &HeaderMap) -> Span {
        let caller = TraceContextPropagator::new().extract(&HeaderExtractor(header));
        let is_sampled = match caller.span().span_context() {
            context if context.is_valid() => context.is_sampled(),
            _ => self.sampled_one_in > 0 && self.is_next(),
        };
        if !is_sampled {
            return Span::none();
        }
        let span = info_span!(
            target: TRACE_TARGET,
            parent: None,
            "call",
            otel.name = rpc,
            otel.kind = "server",
            otel.status_code = Empty,
            rpc.system = "grpc",
            rpc.grpc.status_code = Empty,
            trace_id = Empty,
        );
        // This fails only without the layer that sends spans. Then nobody sees them.
        let _ = span.set_parent(caller);
        let id = span.context().span().span_context().trace_id();
        span.record("trace_id", id.to_string());
        span
    }

    fn is_next(&self) -> bool {
        self.calls.fetch_add(1, Ordering::Relaxed).is_multiple_of(self.sampled_one_in)
    }
}

/// Sends spans with the HTTP client of this server. The library calls it on a thread of its own, which has no runtime.
#[derive(Debug)]
struct Collector {
    client: Outbound,
    runtime: Option<Runtime>,
    /// Latest error. It is logged once.
    last_error: Mutex<String>,
}

impl Collector {
    fn new(url: &Url) -> Result<Self, String> {
        let runtime = runtime::Builder::new_current_thread().enable_all().build();
        Ok(Self {
            // The operator configured this URL, so any address is allowed.
            client: Outbound::new(Policy::allow_only(url)),
            runtime: Some(runtime.map_err(|e| e.to_string())?),
            last_error: Mutex::default(),
        })
    }

    fn post(&self, request: Request<Bytes>) -> Result<Response<Bytes>, String> {
        let (parts, body) = request.into_parts();
        let url: Url = parts.uri.to_string().parse().map_err(|e| format!("{e}"))?;
        let runtime = self.runtime.as_ref().ok_or("the process ends")?;
        let posted = self.client.post(&url, parts.headers, body, ANSWER_BYTES_MAX, EXPORT_TIMEOUT);
        runtime.block_on(posted).map_err(|e| e.to_string())
    }

    fn log_error_once(&self, last_error: String) {
        let mut last = self.last_error.lock();
        if !last_error.is_empty() && last_error != *last {
            warn!(
                reason = last_error,
                "traces cannot be sent: they are lost until the collector accepts them"
            );
        }
        *last = last_error;
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        // Tokio panics if a runtime waits for its end in asynchronous code.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

#[tonic::async_trait]
impl HttpClient for Collector {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let answer = self.post(request);
        self.log_error_once(match &answer {
            Ok(answer) if answer.status().is_success() => String::new(),
            Ok(answer) => format!("the collector responds with status {}", answer.status()),
            Err(reason) => reason.clone(),
        });
        answer.map_err(HttpError::from)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn collector_url_gets_traces_path_unless_it_has_one() {
        for (url, expected) in [
            ("http://127.0.0.1:4318", "http://127.0.0.1:4318/v1/traces"),
            ("http://127.0.0.1:4318/otlp/", "http://127.0.0.1:4318/otlp/v1/traces"),
            ("http://127.0.0.1:4318/v1/traces", "http://127.0.0.1:4318/v1/traces"),
        ] {
            assert_eq!(endpoint(&url.parse().unwrap()), expected);
        }
    }
}
