//! Logging: `tracing` to standard error, for people or for programs.

use std::io::{IsTerminal, stderr};

use everspan_types::TRACE_TARGET;
use opentelemetry_sdk::trace::SdkTracer;
use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
    info,
};
use tracing_subscriber::{
    EnvFilter, Layer,
    filter::LevelFilter,
    fmt::{self, writer::BoxMakeWriter},
    layer::{Context, SubscriberExt},
    util::SubscriberInitExt,
};

use crate::log_writer::QueuedStderr;
use everspan_config::{Log, LogFormat};

/// Libraries whose lines do not help operators: "info" of most, and every line of `actix_http`, which has an error for
/// each request that is not HTTP. A filter that names them takes precedence.
const QUIET: &str =
    "actix_http=off,actix_server=warn,h2=warn,object_store=warn,raft_engine=warn,sled=warn";

/// Starts logging, and sends the spans of traces to `tracer`. Only the first call in a process has an effect.
pub(crate) fn init(log: &Log, tracer: Option<SdkTracer>) {
    // Lines within a traced call have its trace ID, whatever the level.
    let spans = if tracer.is_some() { LevelFilter::INFO } else { LevelFilter::OFF };
    // The configuration has already validated the filter.
    let filter = format!("{QUIET},{},{TRACE_TARGET}={spans}", log.level.as_str());
    let filter = EnvFilter::new(filter);
    let is_terminal = stderr().is_terminal();
    let is_json = match log.format {
        LogFormat::Auto => !is_terminal,
        LogFormat::Pretty => false,
        LogFormat::Json => true,
    };
    let traces = tracer.map(|tracer| {
        let layer = tracing_opentelemetry::layer().with_tracer(tracer);
        let layer = layer.with_location(false).with_threads(false).with_tracked_inactivity(false);
        layer.with_context_activation(false)
    });
    let registry = tracing_subscriber::registry().with(filter).with(traces).with(LogRewriter);
    // A process that cannot start a thread still has to say so.
    let writer = match QueuedStderr::start() {
        Ok(queued) => BoxMakeWriter::new(move || queued),
        Err(_) => BoxMakeWriter::new(stderr),
    };
    let begun = if is_json {
        let layer =
            fmt::layer().json().flatten_event(true).with_span_list(false).with_writer(writer);
        registry.with(layer).try_init()
    } else {
        registry.with(fmt::layer().with_ansi(is_terminal).with_writer(writer)).try_init()
    };
    // A test may have started logging before.
    drop(begun);
}

/// Start of raft-engine's message about an unfinished write at the log's end. The message goes on to call
/// that a corruption, which makes people restore backups.
const UNFINISHED: &str = "Truncating log file due to broken";

/// Replaces a misleading message of a library.
struct LogRewriter;

impl<S: Subscriber> Layer<S> for LogRewriter {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        // Messages that come through the crate `log`, as this one does, have this target.
        if event.metadata().target() != "log" {
            return true;
        }
        let mut message = MessageText::default();
        event.record(&mut message);
        let is_unfinished = message.0.starts_with(UNFINISHED);
        if is_unfinished {
            info!("the log ends with an unfinished write, as after a crash; the node drops it");
        }
        !is_unfinished
    }
}

/// The message of a log event.
#[derive(Default)]
struct MessageText(String);

impl Visit for MessageText {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.0 = format!("{value:?}");
        }
    }
}
