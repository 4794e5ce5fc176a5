//! Imports the files of one command. The result does not depend on their order.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap, HashSet},
    fs::File,
    io::Read,
    path::{Path, PathBuf},
};

use everspan_execution::import::completes_task;
use everspan_proto::{common::WorkflowExecution, enums::EventType, history::HistoryEvent};
use prost::Message;

use super::{
    arrival::Arrival,
    identity::{OpenRun, RunIdentity},
    json::{FileHistory, read_history},
};
use crate::{
    error::{Error, Result},
    gate_hold::GateHold,
    remote::Remote,
    restore::needed_ids::step_built_from,
    source::IDENTITY,
    target::Target,
};

/// Size of the largest file. A file is read whole.
const FILE_BYTES_MAX: u64 = 2 << 30;
/// Encoded size of the histories that wait in memory for their turn. Further files are read twice.
const KEPT_BYTES_MAX: usize = 8 << 20;

/// The run that has the history of a file.
#[derive(Debug)]
pub struct ImportedFile {
    pub run: WorkflowExecution,
    /// What was dropped, changed or replaced, for the user.
    pub notes: Vec<String>,
}

/// A file that has been read once.
#[derive(Debug)]
struct ScannedFile<'p> {
    /// Its position in the command.
    index: usize,
    path: &'p Path,
    identity: RunIdentity,
    length: usize,
    /// True if its workflow requests permits of concurrency limits when it begins, instead of claiming them.
    is_waiter: bool,
    history: Option<FileHistory>,
}

/// Imports history files into a namespace of this server. `on_result` gets the result of each file, in the order of
/// `paths`. A file that fails changes nothing, and does not stop the others.
pub async fn import(
    to: &Remote,
    namespace: &str,
    paths: &[PathBuf],
    open: OpenRun,
    mut on_result: impl FnMut(&Path, Result<ImportedFile>),
) {
    let (mut waiting, mut next) = (BTreeMap::new(), 0);
    let mut report = |index: usize, result: Result<ImportedFile, String>| {
        waiting.insert(index, result);
        while let Some((result, path)) = waiting.remove(&next).zip(paths.get(next)) {
            on_result(path, result.map_err(|reason| Error::file(path, reason)));
            next += 1;
        }
    };
    let (mut files, mut kept_bytes) = (Vec::new(), 0);
    for (index, path) in paths.iter().enumerate() {
        match scan_file(index, path, &mut kept_bytes) {
            Ok(file) => files.push(file),
            Err(reason) => report(index, Err(reason)),
        }
    }
    let target = Target { remote: to, namespace, source: "" };
    let mut outage: Option<String> = None;
    let ids: HashSet<_> = files.iter().map(|file| file.identity.workflow_id.clone()).collect();
    let mut files = in_order(files);
    let holders = put_waiters_last(target, &mut files, open).await;
    let mut hold = GateHold::default();
    if open == OpenRun::Begin && files.len() > 1 {
        match GateHold::begin(target, &format!("{paths:?}")).await {
            Ok(begun) => hold = begun,
            Err(error) => outage = Some(error.to_string()),
        }
    }
    let imports = Box::pin(async {
        for (position, (file, blocker)) in files.into_iter().enumerate() {
            let (index, mut warning) = (file.index, None);
            if holders == Some(position) && outage.is_none() {
                match target.await_claims(IDENTITY).await {
                    Ok(found) => warning = found,
                    Err(error) => outage = Some(error.to_string()),
                }
            }
            let result = match &outage {
                Some(reason) => Err(reason.clone()),
                None => import_file(target, file, open, blocker, &ids).await.map_err(|error| {
                    outage = error.is_of_all().then(|| error.to_string());
                    error.to_string()
                }),
            };
            let with_warning = |mut file: ImportedFile| {
                file.notes.extend(warning);
                file
            };
            report(index, result.map(with_warning));
        }
        outage.take().map_or(Ok(()), |reason| Err(Error::Invalid(reason)))
    });
    // Each file has its result, and the server ends a hold that is left.
    let _ = hold.renew_during(target, imports).await;
}

/// Returns the number of files before the waiters, if concurrency limits must count their runs first.
async fn put_waiters_last(
    target: Target<'_>,
    files: &mut [(ScannedFile<'_>, Option<String>)],
    open: OpenRun,
) -> Option<usize> {
    let others = files.iter().filter(|(file, _)| !file.is_waiter).count();
    let has_both = open == OpenRun::Begin && (1..files.len()).contains(&others);
    // The files report an error.
    if !has_both || matches!(target.has_concurrency_limits().await, Ok(false)) {
        return None;
    }
    files.sort_by_key(|(file, _)| file.is_waiter);
    Some(others)
}

/// True if a worker has completed a workflow task since the last reset, or has one now.
fn has_started(events: &[HistoryEvent]) -> bool {
    events.iter().rev().find_map(completes_task) == Some(true)
        || events.last().map(HistoryEvent::event_type) == Some(EventType::WorkflowTaskStarted)
}

pub(super) fn read(path: &Path) -> Result<(RunIdentity, FileHistory), String> {
    let mut raw = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut raw));
    if read.map_err(|e| e.to_string())? as u64 == FILE_BYTES_MAX {
        return Err(format!("it has {} GiB or more", FILE_BYTES_MAX >> 30));
    }
    let history = read_history(&raw)?;
    let identity = RunIdentity::of(&history.events, &history.workflow_id)?;
    match (1..).zip(&history.events).find(|(id, event)| event.event_id != *id) {
        Some((id, event)) => Err(format!("it has event {} in place of event {id}", event.event_id)),
        None => Ok((identity, history)),
    }
}

fn scan_file<'p>(
    index: usize,
    path: &'p Path,
    kept_bytes: &mut usize,
) -> Result<ScannedFile<'p>, String> {
    let (identity, history) = read(path)?;
    let length = history.events.len();
    // A pipe cannot be read twice.
    let is_kept = *kept_bytes < KEPT_BYTES_MAX || !path.is_file();
    *kept_bytes += history.events.iter().map(Message::encoded_len).sum::<usize>();
    let is_waiter = !identity.is_closed && !has_started(&history.events);
    Ok(ScannedFile {
        index,
        path,
        identity,
        length,
        is_waiter,
        history: is_kept.then_some(history),
    })
}

/// Puts the longest file of each run first, so that no run begins from an earlier one. Returns for each file the reason
/// why its run must not begin, if any.
fn in_order(files: Vec<ScannedFile<'_>>) -> Vec<(ScannedFile<'_>, Option<String>)> {
    let mut workflows: HashMap<String, Vec<ScannedFile<'_>>> = HashMap::new();
    for file in files {
        workflows.entry(file.identity.workflow_id.clone()).or_default().push(file);
    }
    let mut workflows: Vec<_> = workflows.into_values().collect();
    workflows.sort_by_key(|files| files.first().map(|file| file.index));
    let mut ordered = Vec::new();
    for mut files in workflows {
        files.sort_by_key(|file| {
            (Reverse(file.identity.began_at), Reverse(file.length), file.identity.run_id, file.path)
        });
        let blocker = |ScannedFile { identity: run, .. }: &ScannedFile<'_>| {
            let is_later = |other: &RunIdentity| {
                other.run_id != run.run_id
                    && (other.began_at > run.began_at || other.previous == Some(run.run_id))
            };
            let later = files.iter().find(|file| !run.is_closed && is_later(&file.identity))?;
            Some(format!("{} has a later run of its workflow", later.path.display()))
        };
        let blockers: Vec<_> = files.iter().map(blocker).collect();
        ordered.extend(files.into_iter().zip(blockers));
    }
    ordered
}

async fn import_file(
    target: Target<'_>,
    file: ScannedFile<'_>,
    open: OpenRun,
    blocker: Option<String>,
    workflow_ids: &HashSet<String>,
) -> Result<ImportedFile> {
    let (identity, FileHistory { events, mut notes, .. }) = match file.history {
        Some(history) => (file.identity, history),
        None => read(file.path).map_err(Error::Invalid)?,
    };
    let arrival = Arrival {
        target,
        identity: &identity,
        events: &events,
        open,
        blocker,
        workflow_ids,
        notes: &mut notes,
    };
    let run = arrival.run().await?;
    if open == OpenRun::Begin
        && !identity.is_closed
        && run.run_id != identity.run_id.to_string()
        && let Some(step) = step_built_from(&events, &run.workflow_id, identity.run_id)
    {
        notes.push(format!(
            "the run has a new ID, and may fail to replay: the ID of its activity or child workflow {step:?} \
             contains the old one. Reset it to before that one started. Or delete both runs, and import the \
             file again"
        ));
    }
    Ok(ImportedFile { run, notes })
}
