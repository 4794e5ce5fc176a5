//! Histories as files, in the JSON form of `temporal workflow show --output json`, which the replayers of SDKs read.
//! They are read and written event by event.

mod json;

use std::{
    fs::File,
    io::{BufReader, BufWriter, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use everspan_admin::{ImportDescription, ImportOrder, ImportStage, ImportStep, ImportedRun};
use everspan_proto::{
    common::WorkflowExecution,
    history::{HistoryEvent, history_event::Attributes},
};
use prost::Message;
use tokio::sync::mpsc;
use uuid::Uuid;

pub use json::{read_events, write_event};

use crate::{
    error::{Error, Result},
    histories::HistoryReader,
    movement::Migration,
    remote::Remote,
    target::Target,
};

/// Events read ahead of the server.
const AHEAD: usize = 256;
/// Bytes of events that are sent together.
const CHUNK_BYTES: usize = 1 << 20;
/// Most characters of a workflow ID in a file's name.
const NAME_MAX: usize = 100;

/// What becomes of a history from a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenRun {
    /// A copy to look at, without timers and tasks.
    Copy,
    /// It goes on here.
    Begin,
}

/// Which run ID a history from a file gets. A cluster has each run ID once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunIdChoice {
    /// The ID by which relatives know the run, or that of its copy.
    Usual,
    /// An ID that no other namespace derives.
    OfNamespace,
}

/// Writes the histories of all runs that `query` names into a new directory. Returns how many.
///
/// # Errors
/// If the server or the directory fails.
pub async fn export(
    from: &Remote,
    namespace: &str,
    query: &str,
    to: &Path,
    tell: impl Fn(u64),
) -> Result<u64> {
    std::fs::create_dir_all(to).map_err(|e| Error::file(to, e))?;
    let (mut count, mut token) = (0, Bytes::new());
    loop {
        let (runs, next) = Migration::list(from, namespace, query, token).await?;
        for run in runs {
            export_run(from, namespace, &run, &to.join(file_name(&run))).await?;
            count += 1;
            tell(count);
        }
        token = next;
        if token.is_empty() {
            return Ok(count);
        }
    }
}

/// Writes the history of one run to a file. Without a run ID, it is the latest run.
///
/// # Errors
/// If the server or the file fails.
pub async fn export_run(
    from: &Remote,
    namespace: &str,
    run: &WorkflowExecution,
    to: &Path,
) -> Result<()> {
    let failed = |e: std::io::Error| Error::file(to, e);
    // A reader never finds half a history.
    let part = to.with_extension("part");
    let mut out = BufWriter::new(File::create(&part).map_err(failed)?);
    let mut reader = HistoryReader::new(from, namespace, run);
    let mut separator = "{\"events\":[\n";
    while let Some(events) = reader.next().await? {
        for event in events {
            out.write_all(separator.as_bytes()).map_err(failed)?;
            write_event(&event, &mut out).map_err(|e| Error::file(to, e))?;
            separator = ",\n";
        }
    }
    out.write_all(b"\n]}\n").and_then(|()| out.flush()).map_err(failed)?;
    std::fs::rename(&part, to).map_err(failed)
}

/// The name of a run's file. It has the workflow ID for people, as far as file systems take it.
fn file_name(run: &WorkflowExecution) -> PathBuf {
    let plain = |c: char| if c.is_alphanumeric() || "-_.".contains(c) { c } else { '_' };
    let id: String = run.workflow_id.chars().take(NAME_MAX).map(plain).collect();
    format!("{}.{}.json", id.trim_start_matches('.'), run.run_id).into()
}

/// Brings the history of a file to a namespace of this server. Returns the run that it became.
///
/// # Errors
/// If the file holds no history, the server cannot take it, or the workflow ID is in use.
pub async fn import_file(
    to: &Remote,
    namespace: &str,
    path: &Path,
    open: OpenRun,
) -> Result<WorkflowExecution> {
    match import_as(to, namespace, path, open, RunIdChoice::Usual).await {
        Err(error) if error.is_run_id_taken() => {
            import_as(to, namespace, path, open, RunIdChoice::OfNamespace).await
        }
        imported => imported,
    }
    .map_err(|error| match error {
        Error::File { .. } => error,
        error => Error::file(path, error),
    })
}

async fn import_as(
    to: &Remote,
    namespace: &str,
    path: &Path,
    open: OpenRun,
    choice: RunIdChoice,
) -> Result<WorkflowExecution> {
    let file = File::open(path).map_err(|e| Error::file(path, e))?;
    let (sender, mut events) = mpsc::channel::<HistoryEvent>(AHEAD);
    let reading = tokio::task::spawn_blocking(move || {
        // A closed channel ends the reading: the server refused an event.
        read_events(BufReader::new(file), |event| sender.blocking_send(event).is_ok())
    });
    let target = Target { remote: to, namespace, source: "" };
    let taken = take_events(target, &mut events, open, choice).await;
    drop(events);
    let read = reading.await.map_err(|e| Error::file(path, e))?;
    let taken = taken?;
    read.map_err(|e| Error::file(path, e))?;
    let (run, here) = taken.ok_or_else(|| Error::file(path, "it has no events"))?;
    let is_open = !here.is_closed && here.stage() == ImportStage::Arriving;
    if is_open && open == OpenRun::Begin {
        let step = ImportStep::Description(ImportDescription::default());
        target.import(&run, step).await?;
        target.order(&run, ImportOrder::Begin).await?;
    } else if here.stage() == ImportStage::Arriving {
        target.order(&run, ImportOrder::Keep).await?;
    }
    Ok(run)
}

async fn take_events(
    target: Target<'_>,
    events: &mut mpsc::Receiver<HistoryEvent>,
    open: OpenRun,
    choice: RunIdChoice,
) -> Result<Option<(WorkflowExecution, ImportedRun)>> {
    let Some(first) = events.recv().await else { return Ok(None) };
    let usual = named(&first, open)?;
    // An earlier import may have taken the other ID, although the usual one is free again.
    let mut run = in_namespace(&usual, target.namespace);
    let mut here = target.order(&run, ImportOrder::Look).await?;
    if !here.is_here && choice == RunIdChoice::Usual {
        run = usual;
        here = target.order(&run, ImportOrder::Look).await?;
    }
    if here.is_here && here.stage() != ImportStage::Arriving {
        return Ok(Some((run, here)));
    }
    let is_closed = open == OpenRun::Copy;
    let (mut size, mut chunk) = (first.encoded_len(), vec![first]);
    while let Some(event) = events.recv().await {
        if size > CHUNK_BYTES {
            here = target.send(&run, here, std::mem::take(&mut chunk), is_closed).await?;
            size = 0;
        }
        size += event.encoded_len();
        chunk.push(event);
    }
    here = target.send(&run, here, chunk, is_closed).await?;
    Ok(Some((run, here)))
}

/// The run that a history becomes. A copy gets a run ID of its own, since the run may be on this server, too.
fn named(first: &HistoryEvent, open: OpenRun) -> Result<WorkflowExecution> {
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = &first.attributes else {
        return Err(Error::Invalid(
            "the history does not begin with the start of a workflow".into(),
        ));
    };
    let run_id: Uuid = a.original_execution_run_id.parse().unwrap_or_default();
    let run_id = match open {
        OpenRun::Copy => Uuid::new_v5(&run_id, a.workflow_id.as_bytes()),
        OpenRun::Begin => run_id,
    };
    let workflow_id = match a.workflow_id.as_str() {
        // Older servers do not write it.
        "" => format!("imported-{run_id}"),
        id => id.to_owned(),
    };
    Ok(WorkflowExecution { workflow_id, run_id: run_id.to_string() })
}

/// The run that a history becomes if another namespace or workflow has its usual run ID.
fn in_namespace(usual: &WorkflowExecution, namespace: &str) -> WorkflowExecution {
    let name = format!("{}:{namespace}{}", namespace.len(), usual.workflow_id);
    let run_id = Uuid::new_v5(&usual.run_id.parse().unwrap_or_default(), name.as_bytes());
    WorkflowExecution { workflow_id: usual.workflow_id.clone(), run_id: run_id.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_files_are_safe() {
        let name = |id: &str| {
            let run = WorkflowExecution { workflow_id: id.into(), run_id: "r".into() };
            file_name(&run).display().to_string()
        };
        assert_eq!(name("order-1"), "order-1.r.json");
        assert_eq!(name("../a b/c"), "_a_b_c.r.json");
        assert_eq!(name(&"ä".repeat(900)).chars().count(), NAME_MAX + 7);
    }
}
