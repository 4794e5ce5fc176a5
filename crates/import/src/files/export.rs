//! Writes histories to files, page by page.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use everspan_proto::common::WorkflowExecution;

use super::json::write_event;
use crate::{
    error::{Error, Result},
    histories::HistoryReader,
    lists,
    remote::Remote,
};

/// Most characters of a workflow ID in a file's name.
const ID_CHARS_MAX: usize = 100;
/// Longest name that common file systems take.
const NAME_BYTES_MAX: usize = 255;

/// The outcome of the export for one listed run.
#[derive(Debug)]
pub enum ExportOutcome {
    Written,
    /// Retention or an operator deleted it after it was listed.
    Deleted,
    Failed(Error),
}

/// Writes the histories of all runs that `query` names into a directory. `on_result` gets the outcome of each. With
/// `lists_archive`, the query is for the namespace's archive.
///
/// # Errors
/// If the server or the directory fails for all runs.
pub async fn export(
    from: &Remote,
    namespace: &str,
    query: &str,
    lists_archive: bool,
    to: &Path,
    mut on_result: impl FnMut(&WorkflowExecution, ExportOutcome),
) -> Result<()> {
    std::fs::create_dir_all(to).map_err(|e| Error::file(to, e))?;
    let mut token = Bytes::new();
    loop {
        let (runs, next) = if lists_archive {
            lists::archived_page(from, namespace, query, token).await?
        } else {
            lists::page(from, namespace, query, token).await?
        };
        for run in runs.into_iter().filter_map(|info| info.execution) {
            let outcome = match export_run(from, namespace, &run, &to.join(file_name(&run))).await {
                Ok(()) => ExportOutcome::Written,
                // An archive may have a run without its history.
                Err(error) if error.is_not_found() && !lists_archive => ExportOutcome::Deleted,
                Err(error) if error.is_of_all() || matches!(error, Error::File { .. }) => {
                    return Err(error);
                }
                Err(error) => ExportOutcome::Failed(error),
            };
            on_result(&run, outcome);
        }
        token = next;
        if token.is_empty() {
            return Ok(());
        }
    }
}

/// Writes the history of one run to a file. Without a run ID, it is the latest run.
///
/// # Errors
/// If the server or the file fails. No file is left then.
pub async fn export_run(
    from: &Remote,
    namespace: &str,
    run: &WorkflowExecution,
    to: &Path,
) -> Result<()> {
    let failed = |e: std::io::Error| Error::file(to, e);
    // A reader never finds half a history.
    let part = to.with_extension("part");
    let file = File::create(&part).map_err(failed)?;
    let written = write_history(HistoryReader::new(from, namespace, run), file, to).await;
    written.and_then(|()| std::fs::rename(&part, to).map_err(failed)).inspect_err(|_| {
        // The first error tells more.
        let _ = std::fs::remove_file(&part);
    })
}

async fn write_history(mut reader: HistoryReader<'_>, file: File, to: &Path) -> Result<()> {
    let failed = |e: std::io::Error| Error::file(to, e);
    let (mut out, mut is_empty) = (BufWriter::new(file), true);
    while let Some(events) = reader.next().await? {
        for event in events {
            let mut text = Vec::from(if is_empty { "{\"events\":[\n" } else { ",\n" });
            write_event(&event, &mut text)
                .map_err(|e| Error::Invalid(format!("event {}: {e}", event.event_id)))?;
            out.write_all(&text).map_err(failed)?;
            is_empty = false;
        }
    }
    if is_empty {
        return Err(Error::Invalid("the server has no events of it".into()));
    }
    out.write_all(b"\n]}\n").and_then(|()| out.flush()).map_err(failed)
}

/// The name of a run's file. It contains the workflow ID, as far as file systems allow.
fn file_name(run: &WorkflowExecution) -> PathBuf {
    let plain = |text: &str| -> String {
        let safe = |c: char| if c.is_alphanumeric() || "-_.".contains(c) { c } else { '_' };
        text.chars().take(ID_CHARS_MAX).map(safe).collect()
    };
    let end = format!(".{}.json", plain(&run.run_id));
    let mut id = plain(&run.workflow_id).trim_start_matches('.').to_owned();
    while id.len() + end.len() > NAME_BYTES_MAX && id.pop().is_some() {}
    (id + &end).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(workflow_id: &str, run_id: &str) -> String {
        let run = WorkflowExecution { workflow_id: workflow_id.into(), run_id: run_id.into() };
        file_name(&run).display().to_string()
    }

    #[test]
    fn names_of_files_are_safe() {
        assert_eq!(name("order-1", "r"), "order-1.r.json");
        assert_eq!(name("../a b/c", "../r"), "_a_b_c..._r.json");
        assert_eq!(name(&"ä".repeat(900), "r").chars().count(), ID_CHARS_MAX + 7);
    }

    #[test]
    fn names_of_files_fit_in_any_script() {
        let run_id = uuid::Uuid::max().to_string();
        for letter in ["a", "ä", "注", "𠮷"] {
            for count in 1..120 {
                let name = name(&letter.repeat(count), &run_id);
                assert!(name.len() <= NAME_BYTES_MAX && name.contains(&run_id), "{name}");
            }
        }
    }
}
