//! Spans of traced calls: one for the time in the shard, and within it one for the write to the log.

use everspan_types::TRACE_TARGET;
use tracing::{Level, Span, info_span, span_enabled};

/// True if this process makes traces.
pub(super) fn are_on() -> bool {
    span_enabled!(target: TRACE_TARGET, Level::INFO)
}

/// The tracing spans of a call. They end when this value is dropped.
pub(crate) struct CallSpans {
    /// The span of the write to the log. Declared first, so that it ends before the shard's span.
    log: Option<Span>,
    shard: Span,
}

impl CallSpans {
    /// Opens the shard's span within the current call. `None` if the call is not traced.
    pub(super) fn begin() -> Option<Self> {
        let call = Span::current();
        let is_traced = are_on() && !call.is_none();
        is_traced.then(|| Self {
            log: None,
            shard: info_span!(target: TRACE_TARGET, parent: &call, "shard"),
        })
    }

    /// Opens the span for replication: the shard has decided, and a majority of replicas must write the change.
    pub(super) fn begin_log(&mut self) {
        self.log = Some(info_span!(target: TRACE_TARGET, parent: &self.shard, "log"));
    }
}
