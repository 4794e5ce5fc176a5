//! Writes histories to files, page by page.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use everspan_proto::{common::WorkflowExecution, history::HistoryEvent};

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
    let (mut file, mut reader) =
        (HistoryFile::create(to)?, HistoryReader::new(from, namespace, run));
    while let Some(events) = reader.next().await? {
        file.append(&events)?;
    }
    file.finish()
}

/// A file that gets its name only once it is whole, so that no reader finds half a history.
pub(super) struct HistoryFile<'p> {
    path: &'p Path,
    /// None once the file has its name.
    part: Option<PathBuf>,
    out: BufWriter<File>,
    is_empty: bool,
}

impl<'p> HistoryFile<'p> {
    pub(super) fn create(path: &'p Path) -> Result<Self> {
        let part = path.with_extension("part");
        let out = BufWriter::new(File::create(&part).map_err(|e| Error::file(path, e))?);
        Ok(Self { path, part: Some(part), out, is_empty: true })
    }

    pub(super) fn append(&mut self, events: &[HistoryEvent]) -> Result<()> {
        for event in events {
            let mut text = Vec::from(if self.is_empty { "{\"events\":[\n" } else { ",\n" });
            write_event(event, &mut text)
                .map_err(|e| Error::Invalid(format!("event {}: {e}", event.event_id)))?;
            self.out.write_all(&text).map_err(|e| Error::file(self.path, e))?;
            self.is_empty = false;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<()> {
        let Some(part) = self.part.as_ref().filter(|_| !self.is_empty) else {
            return Err(Error::Invalid("the server has no history events for it".into()));
        };
        let written = self.out.write_all(b"\n]}\n").and_then(|()| self.out.flush());
        let named = written.and_then(|()| std::fs::rename(part, self.path));
        named.map_err(|e| Error::file(self.path, e))?;
        self.part = None;
        Ok(())
    }
}

impl Drop for HistoryFile<'_> {
    fn drop(&mut self) {
        // The error that left it unfinished tells more.
        let _ = self.part.as_ref().map(std::fs::remove_file);
    }
}

/// The name of a run's file. It contains the workflow ID, as far as file systems allow.
pub(super) fn file_name(run: &WorkflowExecution) -> PathBuf {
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
    fn export_file_names_are_sanitized_and_truncated() {
        assert_eq!(name("order-1", "r"), "order-1.r.json");
        assert_eq!(name("../a b/c", "../r"), "_a_b_c..._r.json");
        assert_eq!(name(&"ä".repeat(900), "r").chars().count(), ID_CHARS_MAX + 7);
    }

    #[test]
    fn export_file_names_fit_byte_limit_with_multibyte_ids() {
        let run_id = uuid::Uuid::max().to_string();
        for letter in ["a", "ä", "注", "𠮷"] {
            for count in 1..120 {
                let name = name(&letter.repeat(count), &run_id);
                assert!(name.len() <= NAME_BYTES_MAX && name.contains(&run_id), "{name}");
            }
        }
    }
}
