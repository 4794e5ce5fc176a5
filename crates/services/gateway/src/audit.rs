//! The audit log: who did what to which execution, and the outcome.
//!
//! Records wait in a queue for a thread that writes them as JSON lines. While the queue is full, calls wait for
//! space. If the disk does not respond within [`AuditOptions::wait_max`], calls continue and their records are lost
//! until it does. The node's log and a metric report the loss. Records contain no payloads and no credentials.

mod file;

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use everspan_access::Caller;
use everspan_rpcs::CallerIdentity;
use everspan_types::rpc::{Needs, Rpc, RpcEffect};
use serde::Serialize;
use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use tonic::Code;
use tracing::{error, info};

use crate::metrics;
use file::RotatingFile;

/// Queue capacity, in records.
const WAITING_MAX: usize = 10_000;
/// Longest filter that is recorded whole.
const FILTER_BYTES_MAX: usize = 16 << 10;

/// Destination and content of the audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditOptions {
    /// File to write to; `None` writes no file.
    pub file: Option<PathBuf>,
    /// True to copy records to the node's log.
    pub has_log: bool,
    /// File size at which the log rotates, in bytes.
    pub file_bytes_max: u64,
    /// Number of full files to keep.
    pub files_max: u32,
    /// True to record read-only calls and workers' calls too.
    pub has_all: bool,
    /// Longest name that is recorded whole, in bytes.
    pub name_max: usize,
    /// Longest wait of a call for a disk that does not respond.
    pub wait_max: Duration,
}

/// The subject of a call: namespace, execution, run or operation.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct CallSubject {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) namespace: String,
    /// Workflow ID, or the ID of a standalone execution.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) execution: String,
    /// Run ID, if the call names one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) run: String,
    /// Service and name of a Nexus operation that is called over HTTP.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) operation: String,
    /// The list filter of a call that changes many executions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) filter: String,
}

impl CallSubject {
    /// Truncates overlong names. Callers can send names of many megabytes, and records wait in memory.
    fn cut(self, max: usize) -> Self {
        let Self { namespace, execution, run, operation, filter } = self;
        let [namespace, execution, run, operation] =
            [namespace, execution, run, operation].map(|name| cut(name, max));
        Self { namespace, execution, run, operation, filter: cut(filter, FILTER_BYTES_MAX) }
    }
}

fn cut(name: String, max: usize) -> String {
    if name.len() <= max {
        return name;
    }
    let end = (0..=max).rev().find(|at| name.is_char_boundary(*at));
    name[..end.unwrap_or(0)].to_owned()
}

/// A line of the audit log.
#[derive(Debug, Serialize)]
struct AuditRecord {
    /// Time at which the call ended.
    time: String,
    /// Caller's name; empty for unauthenticated callers, and without access control.
    caller: String,
    /// How the caller authenticated.
    #[serde(skip_serializing_if = "str::is_empty")]
    by: &'static str,
    rpc: String,
    #[serde(flatten)]
    about: CallSubject,
    outcome: &'static str,
}

impl AuditRecord {
    fn close(&mut self, outcome: Code) {
        self.time = everspan_clock::now().to_proto().to_string();
        self.outcome = name_of(outcome);
    }
}

/// A message to the writer thread.
enum WriterMessage {
    Record(AuditRecord),
    /// Replies once all earlier records are written.
    Settle(oneshot::Sender<()>),
}

/// Handle of the audit log. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audit(Option<Arc<AuditQueue>>);

#[derive(Debug)]
struct AuditQueue {
    messages: mpsc::Sender<WriterMessage>,
    has_all: bool,
    name_max: usize,
    wait_max: Duration,
    losses: Arc<LostRecords>,
}

/// Counts records that were lost because the queue was full.
#[derive(Debug, Default)]
struct LostRecords {
    /// True after a call has waited in vain. Other calls do not wait until the thread continues.
    is_stuck: AtomicBool,
    /// Records lost since then.
    count: AtomicU64,
}

impl LostRecords {
    fn add(&self) {
        metrics::audit_missing(1);
        if self.count.fetch_add(1, Ordering::Relaxed) == 0 {
            error!("the disk of the audit log does not respond: lines are lost from now on");
        }
    }

    /// Reports the lost records once the thread continues.
    fn end(&self) {
        self.is_stuck.store(false, Ordering::Relaxed);
        let lines = self.count.swap(0, Ordering::Relaxed);
        if lines > 0 {
            error!(lines, "audit logging has resumed, but some lines were lost");
        }
    }
}

/// Writes records to the destinations in the options.
struct Writer<F> {
    file: Option<F>,
    has_log: bool,
}

/// A file that takes lines.
trait LineSink: Send + 'static {
    fn write(&mut self, line: &str) -> io::Result<()>;
    fn flush(&mut self) -> io::Result<()>;
}

impl<F: LineSink> Writer<F> {
    fn run(mut self, mut messages: mpsc::Receiver<WriterMessage>, losses: &LostRecords) {
        while let Some(message) = messages.blocking_recv() {
            losses.end();
            match message {
                // Flush when the queue is empty, so that the file is complete when no calls run.
                WriterMessage::Record(record) => self.write(&record, messages.is_empty()),
                WriterMessage::Settle(done) => {
                    if let Some(Err(error)) = self.file.as_mut().map(LineSink::flush) {
                        error!(%error, "the end of the audit log cannot be written");
                    }
                    // The caller may have stopped waiting.
                    let _ = done.send(());
                }
            }
        }
    }

    fn write(&mut self, record: &AuditRecord, is_last: bool) {
        let line = serde_json::to_string(record).unwrap_or_default();
        if self.has_log {
            info!(target: "everspan_audit", "{line}");
        }
        let Some(file) = &mut self.file else { return };
        let written = file.write(&line);
        let written = if is_last { written.and_then(|()| file.flush()) } else { written };
        if let Err(error) = written {
            metrics::audit_missing(1);
            error!(%error, line, "the audit log cannot be written");
        }
    }
}

impl Audit {
    /// Opens the log and starts the writer thread.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub(crate) fn start(options: &AuditOptions) -> io::Result<Self> {
        let open = |path| RotatingFile::open(path, options.file_bytes_max, options.files_max);
        let file = options.file.clone().map(open).transpose()?;
        Self::write_to(Writer { file, has_log: options.has_log }, options)
    }

    fn write_to<F: LineSink>(writer: Writer<F>, options: &AuditOptions) -> io::Result<Self> {
        let AuditOptions { has_all, name_max, wait_max, .. } = *options;
        // Registers the metric before the first loss.
        metrics::audit_missing(0);
        let (messages, waiting) = mpsc::channel(WAITING_MAX);
        let losses = Arc::new(LostRecords::default());
        let shared = losses.clone();
        let write = move || writer.run(waiting, &shared);
        std::thread::Builder::new().name("audit".into()).spawn(write)?;
        Ok(Self(Some(Arc::new(AuditQueue { messages, has_all, name_max, wait_max, losses }))))
    }

    /// True if there is an audit log.
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Starts the record of an API call. Unless the log has all calls, read-only calls and workers' calls are only
    /// recorded if they are denied.
    pub(crate) fn begin_rpc(
        &self,
        who: &CallerIdentity,
        rpc: &Rpc,
        about: CallSubject,
    ) -> PendingRecord {
        let is_small = rpc.effect == RpcEffect::Reads || rpc.needs == Needs::Worker;
        let mut entry = self.begin(who, rpc.name, about);
        entry.must_be_logged = !is_small || self.0.as_ref().is_some_and(|inner| inner.has_all);
        entry
    }

    /// Starts the record of a call.
    pub(crate) fn begin(
        &self,
        who: &CallerIdentity,
        rpc: &str,
        about: CallSubject,
    ) -> PendingRecord {
        let caller = who.caller();
        let record = self.0.clone().map(|inner| {
            let about = about.cut(inner.name_max);
            let record = AuditRecord {
                time: String::new(),
                caller: caller.map(|caller| caller.name.clone()).unwrap_or_default(),
                by: caller.map(|Caller { method, .. }| method.as_str()).unwrap_or_default(),
                rpc: rpc.to_owned(),
                about,
                outcome: "",
            };
            Box::new((inner, record))
        });
        PendingRecord { record, must_be_logged: true }
    }

    /// Waits until all earlier records are written, for `at_most`.
    pub(crate) async fn settle(&self, at_most: Duration) {
        let Some(inner) = &self.0 else { return };
        let settled = async {
            let (done, settled) = oneshot::channel();
            if inner.messages.send(WriterMessage::Settle(done)).await.is_ok() {
                let _ = settled.await;
            }
        };
        if timeout(at_most, settled).await.is_err() {
            error!("the end of the audit log is lost: its disk does not respond");
        }
    }
}

/// The record of a call in progress, written when the call ends. If the caller disconnects first, the outcome is
/// `CANCELLED`, because the call may still have had an effect.
pub(crate) struct PendingRecord {
    /// In a box, because most calls have none.
    record: Option<Box<(Arc<AuditQueue>, AuditRecord)>>,
    must_be_logged: bool,
}

impl PendingRecord {
    /// Sets the subject of the call, if it only becomes known during the call.
    pub(crate) fn set_about(&mut self, about: CallSubject) {
        if let Some((inner, record)) = self.record.as_deref_mut() {
            record.about = about.cut(inner.name_max);
        }
    }

    /// Writes the record. Waits for space in the queue, up to [`AuditOptions::wait_max`].
    pub(crate) async fn end(mut self, outcome: Code) {
        self.must_be_logged |= outcome == Code::PermissionDenied;
        let Some((inner, record)) = self.record.as_deref_mut() else { return };
        if !self.must_be_logged {
            return;
        }
        record.close(outcome);
        let inner = inner.clone();
        if inner.losses.is_stuck.load(Ordering::Relaxed) {
            return;
        }
        match timeout(inner.wait_max, inner.messages.reserve()).await {
            Ok(Ok(permit)) => {
                if let Some(pending) = self.record.take() {
                    permit.send(WriterMessage::Record(pending.1));
                }
            }
            // The thread lives as long as this handle.
            Ok(Err(_)) => {}
            Err(_) => inner.losses.is_stuck.store(true, Ordering::Relaxed),
        }
    }
}

impl Drop for PendingRecord {
    fn drop(&mut self) {
        let Some(pending) = self.record.take().filter(|_| self.must_be_logged) else { return };
        let (inner, mut record) = *pending;
        if record.outcome.is_empty() {
            record.close(Code::Cancelled);
        }
        if inner.messages.try_send(WriterMessage::Record(record)).is_err() {
            inner.losses.add();
        }
    }
}

/// The gRPC name of a status code.
fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::mpsc as blocking;

    use super::*;

    const SHORT_TIMEOUT: Duration = Duration::from_millis(10);

    /// A disk that accepts a line only when the test allows it.
    struct SlowDisk {
        may: blocking::Receiver<()>,
        lines: blocking::Sender<String>,
    }

    impl LineSink for SlowDisk {
        fn write(&mut self, line: &str) -> io::Result<()> {
            self.may.recv().map_err(io::Error::other)?;
            self.lines.send(line.to_owned()).map_err(io::Error::other)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn slow(wait_max: Duration) -> (Audit, blocking::Sender<()>, blocking::Receiver<String>) {
        let ((go, may), (lines, written)) = (blocking::channel(), blocking::channel());
        let writer = Writer { file: Some(SlowDisk { may, lines }), has_log: false };
        let options = AuditOptions {
            file: None,
            has_log: false,
            file_bytes_max: 0,
            files_max: 0,
            has_all: false,
            name_max: 8,
            wait_max,
        };
        (Audit::write_to(writer, &options).unwrap(), go, written)
    }

    async fn call(audit: &Audit, rpc: &str) {
        audit.begin(&CallerIdentity::Anyone, rpc, CallSubject::default()).end(Code::Ok).await;
    }

    #[tokio::test]
    async fn calls_continue_and_drop_audit_records_while_disk_hangs() {
        let (audit, go, written) = slow(SHORT_TIMEOUT);
        let inner = audit.0.clone().unwrap();
        let losses = &inner.losses;
        call(&audit, "in the thread's hands").await;
        while inner.messages.capacity() < WAITING_MAX {
            tokio::task::yield_now().await;
        }
        for n in 0..WAITING_MAX {
            call(&audit, &n.to_string()).await;
        }
        for lost in 1..=100 {
            call(&audit, "lost").await;
            assert_eq!(losses.count.load(Ordering::Relaxed), lost);
        }
        assert!(losses.is_stuck.load(Ordering::Relaxed));
        (0..WAITING_MAX + 2).for_each(|_| go.send(()).unwrap());
        audit.settle(Duration::from_secs(60)).await;
        assert!(!losses.is_stuck.load(Ordering::Relaxed));
        call(&audit, "after").await;
        audit.settle(Duration::from_secs(60)).await;
        let lines: Vec<String> = written.try_iter().collect();
        assert_eq!(lines.len(), WAITING_MAX + 2);
        assert!(!lines.iter().any(|line| line.contains("lost")));
        assert!(lines.last().unwrap().contains(r#""rpc":"after""#));
    }

    #[tokio::test]
    async fn calls_wait_for_slow_audit_disk_without_losing_records() {
        let (audit, go, written) = slow(Duration::from_secs(60));
        let calls = WAITING_MAX + 500;
        let calling = async {
            for n in 0..calls {
                call(&audit, &n.to_string()).await;
            }
        };
        let disk = tokio::task::spawn_blocking(move || {
            (0..calls).for_each(|_| go.send(()).unwrap());
            go
        });
        calling.await;
        let _go = disk.await.unwrap();
        audit.settle(Duration::from_secs(60)).await;
        assert_eq!(written.try_iter().count(), calls);
    }

    #[tokio::test]
    async fn audit_log_records_cancelled_and_denied_calls() {
        let (audit, go, written) = slow(SHORT_TIMEOUT);
        (0..2).for_each(|_| go.send(()).unwrap());
        drop(audit.begin(&CallerIdentity::Anyone, "Terminate", CallSubject::default()));
        let small =
            audit.begin_rpc(&CallerIdentity::Anyone, &read_only_rpc(), CallSubject::default());
        small.end(Code::Ok).await;
        let denied =
            audit.begin_rpc(&CallerIdentity::Anyone, &read_only_rpc(), CallSubject::default());
        denied.end(Code::PermissionDenied).await;
        audit.settle(Duration::from_secs(60)).await;
        let outcomes: Vec<String> = written
            .try_iter()
            .map(|line| line.split('"').rev().nth(1).unwrap().to_owned())
            .collect();
        assert_eq!(outcomes, ["CANCELLED", "PERMISSION_DENIED"]);
    }

    #[tokio::test]
    async fn audit_log_truncates_overlong_names() {
        let (audit, go, written) = slow(SHORT_TIMEOUT);
        go.send(()).unwrap();
        let execution = format!("order-1é{}", "x".repeat(1 << 20));
        let about =
            CallSubject { namespace: "payments".into(), execution, ..CallSubject::default() };
        audit.begin(&CallerIdentity::Anyone, "Terminate", about).end(Code::Ok).await;
        audit.settle(Duration::from_secs(60)).await;
        let line = written.recv().unwrap();
        assert!(
            line.contains(r#""namespace":"payments","execution":"order-1","outcome""#),
            "{line}"
        );
    }

    fn read_only_rpc() -> Rpc {
        **everspan_types::rpc::RPCS.iter().find(|rpc| rpc.effect == RpcEffect::Reads).unwrap()
    }
}
