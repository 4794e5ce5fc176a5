//! Whole histories in memory, from a server or a file.

use std::{cell::RefCell, collections::HashSet, path::Path};

use bytes::Bytes;
use everspan_proto::{common::WorkflowExecution, history::HistoryEvent};

use super::export::{HistoryFile, file_name};
use crate::{
    error::{Error, Result, none_if_missing},
    histories,
    lists::{self, CopyRule},
    remote::Remote,
};

/// A run, and all its events.
#[derive(Debug)]
pub struct RunHistory {
    pub execution: WorkflowExecution,
    pub events: Vec<HistoryEvent>,
}

impl RunHistory {
    /// Reads a run from a server. None if the server has no such history.
    ///
    /// # Errors
    /// If the server fails.
    pub async fn fetch(
        from: &Remote,
        namespace: &str,
        run: &WorkflowExecution,
    ) -> Result<Option<Self>> {
        let events =
            none_if_missing(histories::matching_events(from, namespace, run, |_| true).await)?;
        Ok(events.map(|events| Self { execution: run.clone(), events }))
    }

    /// Reads a file.
    ///
    /// # Errors
    /// If it has no whole history.
    pub fn read(path: &Path) -> Result<Self> {
        let (identity, history) = super::import::read(path).map_err(Error::Invalid)?;
        let (workflow_id, run_id) = (identity.workflow_id, identity.run_id.to_string());
        Ok(Self { execution: WorkflowExecution { workflow_id, run_id }, events: history.events })
    }

    /// Writes a file into a directory, as an export does.
    ///
    /// # Errors
    /// If the directory or the file fails.
    pub fn save(&self, directory: &Path) -> Result<()> {
        std::fs::create_dir_all(directory).map_err(|e| Error::file(directory, e))?;
        let path = directory.join(file_name(&self.execution));
        let mut file = HistoryFile::create(&path)?;
        file.append(&self.events)?;
        file.finish()
    }
}

/// Which runs of a namespace a filter applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunList {
    Open,
    Closed,
    Archived,
}

impl RunList {
    /// The runs that match, each once.
    ///
    /// # Errors
    /// If the server fails, or refuses the filter.
    pub async fn read(
        self,
        from: &Remote,
        namespace: &str,
        query: &str,
    ) -> Result<Vec<WorkflowExecution>> {
        let runs = RefCell::new(Vec::new());
        let add = async |run| {
            runs.borrow_mut().push(run);
            Ok(())
        };
        let mut token = Bytes::new();
        match self {
            Self::Open => {
                lists::for_each_open(from, namespace, query, CopyRule::Visit, &add).await?;
            }
            Self::Closed => {
                lists::for_each(from, namespace, &lists::only_closed(query), &add).await?
            }
            Self::Archived => loop {
                let (page, next) = lists::archived_page(from, namespace, query, token).await?;
                runs.borrow_mut().extend(page.into_iter().filter_map(|info| info.execution));
                token = next;
                if token.is_empty() {
                    break;
                }
            },
        }
        let (mut runs, mut seen) = (runs.take(), HashSet::new());
        runs.retain(|run: &WorkflowExecution| seen.insert(run.run_id.clone()));
        Ok(runs)
    }
}
