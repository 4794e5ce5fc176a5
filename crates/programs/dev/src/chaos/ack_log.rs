//! A log of what a node has acknowledged, in a file that outlives the node. Each acknowledgement is a line of JSON.

use std::{
    fs::{File, OpenOptions},
    io::{self, BufRead, BufReader, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use everspan_chaos::{Acknowledgement, acknowledged};
use everspan_clock::now;
use everspan_gateway::{AnsweredCall, CallObserver};
use everspan_types::Time;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::info;

/// Size at which a node stops logging, in bytes.
const BYTES_MAX: u64 = 512 << 20;
/// Older lines do not count: their workflows may have passed their retention, which is a day at least.
const AGE_MAX: Duration = Duration::from_secs(20 * 3_600);

/// A line of the file.
#[derive(Debug, Serialize, Deserialize)]
struct AckLogLine {
    /// When the answer left, in milliseconds since 1970.
    at_ms: u64,
    #[serde(flatten)]
    acknowledgement: Acknowledgement,
}

/// Writes a node's log of acknowledgements.
#[derive(Debug)]
pub struct AckLogWriter(Mutex<OpenAckLog>);

#[derive(Debug)]
struct OpenAckLog {
    file: File,
    bytes: u64,
}

impl AckLogWriter {
    /// Continues the file, or creates it.
    ///
    /// # Errors
    /// If the file cannot be opened.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self(Mutex::new(OpenAckLog { file, bytes })))
    }

    fn write(&self, lines: &str) {
        let mut log = self.0.lock();
        if log.bytes > BYTES_MAX {
            return;
        }
        // The system keeps what is written even if this process is killed at once.
        match log.file.write_all(lines.as_bytes()) {
            Ok(()) => log.bytes += lines.len() as u64,
            Err(error) => info!(%error, "cannot record an acknowledged write"),
        }
    }
}

impl CallObserver for AckLogWriter {
    fn counts_tasks(&self) -> bool {
        true
    }

    fn answered(&self, call: &AnsweredCall<'_>) {
        let Ok(answer) = call.answer else { return };
        let at_ms = now().as_nanos() / 1_000_000;
        let mut lines = String::new();
        for acknowledgement in acknowledged(call.rpc.name, call.request, answer).unwrap_or_default()
        {
            if let Ok(line) = serde_json::to_string(&AckLogLine { at_ms, acknowledgement }) {
                lines += &line;
                lines.push('\n');
            }
        }
        if !lines.is_empty() {
            self.write(&lines);
        }
    }
}

/// The contents of several nodes' logs.
#[derive(Debug, Default)]
pub(crate) struct AckLogs {
    pub(crate) acknowledged: Vec<Acknowledgement>,
    /// What is missing, and why.
    pub(crate) missing: Vec<String>,
}

impl AckLogs {
    /// Reads the logs of nodes that may still write.
    pub(crate) fn read(files: &[PathBuf], now: Time) -> Self {
        let mut log = Self::default();
        for path in files {
            let shown = path.display();
            match log.read_file(path, now) {
                Ok(()) => {}
                Err(e) => log.missing.push(format!("the acknowledged writes in {shown}: {e}")),
            }
        }
        log
    }

    fn read_file(&mut self, path: &Path, now: Time) -> io::Result<()> {
        let file = File::open(path)?;
        if file.metadata()?.len() > BYTES_MAX {
            self.missing
                .push(format!("the acknowledged writes that did not fit into {}", path.display()));
        }
        for line in BufReader::new(file).lines() {
            // The last line of a node that was killed, or is writing, may be incomplete.
            let Ok(line) = serde_json::from_str::<AckLogLine>(&line?) else { continue };
            if now.since(Time::from_millis(line.at_ms)) < AGE_MAX {
                self.acknowledged.push(line.acknowledgement);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_chaos::Promise;
    use everspan_proto::{common::WorkflowExecution, workflowservice as api};
    use everspan_types::rpc::Request;
    use prost::Message;
    use tonic::Code;

    use super::*;

    #[test]
    fn acknowledged_calls_are_read_back_from_log_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node-1.acknowledged");
        let request = api::SignalWorkflowExecutionRequest {
            namespace: "default".into(),
            workflow_execution: Some(WorkflowExecution {
                workflow_id: "order".into(),
                ..Default::default()
            }),
            request_id: "r".into(),
            ..Default::default()
        };
        let request = request.encode_to_vec();
        let call = |answer| AnsweredCall {
            rpc: api::SignalWorkflowExecutionRequest::RPC,
            request: &request,
            answer,
            waits: false,
            took: Duration::ZERO,
        };
        let writer = AckLogWriter::open(&path).unwrap();
        writer.answered(&call(Ok(&[])));
        writer.answered(&call(Err(Code::Unavailable)));
        writer.write("{\"at_ms\":1");
        let log = AckLogs::read(std::slice::from_ref(&path), now());
        let promises: Vec<Promise> = log.acknowledged.into_iter().map(|one| one.promise).collect();
        assert_eq!(promises, [Promise::Signaled("r".into())]);
        assert!(log.missing.is_empty());
        let absent = AckLogs::read(&[dir.path().join("none")], now());
        assert_eq!(absent.missing.len(), 1);
    }
}
