//! `everspan apply` and `everspan namespace export`: a namespace as a TOML file.
//!
//! ```text
//! file ─ definition::read ──▶ Definition ─┬─ plan ─▶ changes ─ execute
//! server ─ current::fetch ──▶ Definition ─┘
//! ```
//!
//! Two parts are equal if they are written the same, so what `export` omits cannot make `apply` change anything.

mod current;
mod definition;
mod effects;
mod entry;
mod execute;
mod limits;
mod notifications;
mod payloads;
mod plan;
mod schedules;
mod section;

use std::{
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Args;
use everspan_client::connect::HEADING;
use serde_json::json;

use crate::{
    api_client::{
        self,
        error::{ClientError, Result},
        flags::CommonFlags,
        printer,
        session::Session,
    },
    local_path,
    plural::pluralize,
};
use current::FetchScope;
use definition::{Definition, ServerAttributes};
use plan::ApplyPlan;

/// Exit code of a dry run that finds differences.
const DIFFERS: u8 = 3;
const NAMESPACE_HELP: &str = "Namespace, in place of the file's";

/// Flags of `everspan apply`.
#[derive(Debug, Args)]
#[command(mut_arg("namespace", |flag| flag.help(NAMESPACE_HELP)))]
pub(crate) struct ApplyArgs {
    /// A file in the format of `everspan namespace export`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Only print the differences. Exits with 3 if there are any
    #[arg(long)]
    dry_run: bool,
    /// Also delete what the file omits
    #[arg(long)]
    prune: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten, next_help_heading = HEADING)]
    common: CommonFlags,
}

fn read(file: &Path, text: &str, server: Option<&ServerAttributes<'_>>) -> Result<Definition> {
    definition::read(text, server).map_err(|error| {
        ClientError::Input(format!("{}:{}: {}", file.display(), error.line(text), error.message))
    })
}

/// Runs `everspan apply`.
pub(crate) fn apply(args: &ApplyArgs) -> Result<ExitCode> {
    let text = std::fs::File::open(&args.file).and_then(local_path::read_text);
    let text =
        text.map_err(|e| ClientError::Input(format!("cannot read {}: {e}", args.file.display())))?;
    // Git changes line ends on Windows, also within strings of several lines.
    let text = text.replace("\r\n", "\n");
    let (desired, flag) = (read(&args.file, &text, None)?, &args.common.namespace);
    let name = flag.flag_value().or(desired.name.clone()).unwrap_or_else(|| flag.name_or_exit());
    api_client::run_in(&args.common, name, async |session| {
        let scope = FetchScope { desired: Some(&desired), is_whole: args.prune };
        let current = current::fetch(session, scope).await?;
        let existing =
            ServerAttributes { types: &current.definition.attributes, are_kept: !args.prune };
        let desired = read(&args.file, &text, Some(&existing))?;
        let mut plan = ApplyPlan::new(&session.namespace(), &desired, &current, args.prune)
            .map_err(ClientError::Input)?;
        effects::add(session, &mut plan, args.dry_run).await?;
        follow(session, &plan, args).await
    })
}

async fn follow(session: &Session<'_>, plan: &ApplyPlan, args: &ApplyArgs) -> Result<ExitCode> {
    let (out, count) = (&session.out, plan.changes.len());
    let report = |applied: bool| {
        let changes: Vec<_> = plan.changes.iter().map(plan::PlannedChange::to_json).collect();
        let report =
            json!({ "namespace": session.namespace(), "changes": changes, "applied": applied });
        out.json(&report.to_string())
    };
    if !plan.omitted.is_empty() {
        printer::warn(&format!(
            "not in the file, and kept without --prune: {}",
            plan.omitted_text()
        ));
    }
    for change in &plan.changes {
        out.lines(&change.to_text())?;
    }
    if count == 0 {
        out.line(&format!("The namespace {} matches the file", session.namespace()))?;
    }
    if count == 0 || args.dry_run {
        return report(false).map(|()| ExitCode::from(if count == 0 { 0 } else { DIFFERS }));
    }
    if !args.yes && !out.is_text() {
        return Err(ClientError::Input(
            "without text output, this command needs --yes or --dry-run".into(),
        ));
    }
    let effects: String =
        plan.changes.iter().filter_map(|c| Some(format!(", {}", c.effect.as_ref()?))).collect();
    let comma = if effects.is_empty() { "" } else { "," };
    session
        .confirm(&format!("Make {}{effects}{comma}", pluralize(count, "change")), args.yes)
        .await?;
    execute::all(session, plan).await?;
    out.line(&format!("Made {}", pluralize(count, "change")))?;
    report(true).map(|()| ExitCode::SUCCESS)
}

/// Runs `everspan namespace export`.
pub(crate) fn export(flags: &CommonFlags, name: String) -> Result<()> {
    api_client::run_in(flags, name, async |session| {
        let current = current::fetch(session, FetchScope { desired: None, is_whole: true }).await?;
        if current.is_archived {
            printer::warn("the file omits the archive: set it up with `everspan namespace update`");
        }
        let text = current.definition.write(&session.namespace());
        if session.out.is_text() {
            // Its strings are escaped already.
            std::io::stdout().write_all(text.as_bytes()).map_err(ClientError::Write)?;
        }
        session.out.json(&json!({ "namespace": session.namespace(), "toml": text }).to_string())
    })
}
