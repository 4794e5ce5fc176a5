//! Histories to and from files.

use std::path::PathBuf;

use everspan_migration::{Remote, files};
use everspan_proto::common::WorkflowExecution;

use super::{ExportArgs, ImportArgs, NAMESPACE, tell::Progress};
use crate::{connect, output::say};

/// Imports the files that the command names.
pub(super) async fn import(args: &ImportArgs) -> Result<(), String> {
    let to = args.to.node("--to")?.access(0).await?;
    let namespace = args.namespace.first().map_or(NAMESPACE, String::as_str);
    let remote = Remote::new(to, namespace);
    let open = if args.begin { files::OpenRun::Begin } else { files::OpenRun::Copy };
    let mut errors = Vec::new();
    for path in &all_files(&args.files)? {
        match files::import_file(&remote, namespace, path, open).await {
            Ok(run) => say(&format!("{}  {}\n", run.workflow_id, run.run_id)),
            Err(error) => errors.push(error.to_string()),
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// The files that a command names, and those in the directories that it names.
fn all_files(named: &[PathBuf]) -> Result<Vec<PathBuf>, String> {
    let mut files = Vec::new();
    for path in named {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let failed = |e: std::io::Error| format!("{}: {e}", path.display());
        let mut inside = Vec::new();
        for entry in std::fs::read_dir(path).map_err(failed)? {
            inside.push(entry.map_err(failed)?.path());
        }
        inside.retain(|path| path.extension().is_some_and(|end| end == "json"));
        inside.sort();
        files.extend(inside);
    }
    Ok(files)
}

/// Runs `everspan export`.
///
/// # Errors
/// The message for the user.
pub(crate) fn export(args: &ExportArgs) -> Result<(), String> {
    connect::run(async {
        let remote = Remote::new(args.node.access(args.rate).await?, &args.namespace);
        let failed = |e: everspan_migration::Error| e.to_string();
        if let Some(workflow_id) = &args.workflow_id {
            let run = WorkflowExecution {
                workflow_id: workflow_id.clone(),
                run_id: args.run_id.clone().unwrap_or_default(),
            };
            return files::export_run(&remote, &args.namespace, &run, &args.to)
                .await
                .map_err(failed);
        }
        let progress = Progress::new(false);
        let query = args.query.clone().unwrap_or_default();
        let tell = |count| progress.line(|| format!("{count} histories"));
        let count = files::export(&remote, &args.namespace, &query, &args.to, tell).await;
        say(&format!("{} histories in {}\n", count.map_err(failed)?, args.to.display()));
        Ok(())
    })
}
