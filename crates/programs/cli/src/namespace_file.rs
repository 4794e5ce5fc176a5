//! `everspan apply` and `everspan namespace export`: a namespace as a TOML file.
//!
//! ```text
//! files ─ files::join ──────▶ Definition ─┬─ plan ─▶ changes ─ effects ─ server_check ─ execute
//! server ─ current::fetch ──▶ Definition ─┘
//! ```
//!
//! Two parts are equal if they are written the same, so what `export` omits cannot make `apply` change anything.

mod calls;
mod current;
mod definition;
mod effects;
mod encodings;
mod entry;
mod execute;
mod files;
mod limits;
mod notifications;
mod owners;
mod payloads;
mod plan;
mod schedules;
mod section;
mod server_check;

use std::{io::Write, path::PathBuf, process::ExitCode};

use clap::Args;
use everspan_client::connect::HEADING;
use everspan_proto::workflowservice::DescribeScheduleResponse;
use serde_json::json;

use crate::{
    api_client::{
        self,
        error::{ClientError, Result},
        flags::CommonFlags,
        printer,
        session::Session,
    },
    namespace,
    plural::pluralize,
};
use current::FetchScope;
use definition::ServerAttributes;
use entry::TomlEntry;
use files::SourceFile;
use plan::{ApplyPlan, short_list};
use schedules::ScheduleDefinition;

/// Exit code of a dry run that finds differences.
const DIFFERS: u8 = 3;
const NAMESPACE_HELP: &str = "Namespace, in place of the file's";

/// Flags of `everspan apply`.
#[derive(Debug, Args)]
#[command(mut_arg("namespace", |flag| flag.help(NAMESPACE_HELP)))]
pub(crate) struct ApplyArgs {
    /// Files in the format of `everspan namespace export`, directories of such files, or - for standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Only print the differences. Exits with 3 if there are any
    #[arg(long)]
    dry_run: bool,
    /// Also delete what the file omits
    #[arg(long)]
    prune: bool,
    /// Also change parts that have another owner, and become their owner
    #[arg(long)]
    take_over: bool,
    /// Do not ask for confirmation
    #[arg(long, short = 'y')]
    yes: bool,
    #[command(flatten, next_help_heading = HEADING)]
    common: CommonFlags,
}

/// Runs `everspan apply`.
pub(crate) fn apply(args: &ApplyArgs) -> Result<ExitCode> {
    let flag = &args.common.namespace;
    let groups = files::by_namespace(files::load(&args.files, args.prune)?)?;
    if groups.len() > 1 && flag.flag_value().is_some() {
        return Err(ClientError::Usage(
            "--namespace cannot be used with files that name several namespaces",
        ));
    }
    let mut targets = Vec::new();
    for (named, files) in groups {
        let name = flag.flag_value().or(named).unwrap_or_else(|| flag.name_or_exit());
        if let Some(other) = namespace::from_environment()
            .filter(|other| *other != name && flag.flag_value().is_none())
        {
            let source =
                if namespace::variable().is_some() { namespace::VARIABLE } else { "the profile" };
            return Err(ClientError::Input(format!(
                "the file is for the namespace {name}, but {source} names {other}. Pass --namespace to choose one"
            )));
        }
        targets.push((name, files));
    }
    // All namespaces are checked before the first one changes.
    if targets.len() > 1 && !args.dry_run {
        for (name, files) in &targets {
            api_client::run_in(&args.common, name.clone(), async |session| {
                prepare(session, files, args).await
            })?;
        }
    }
    let mut differs = false;
    for (name, files) in targets {
        let run = async |session: &Session<'_>| {
            follow(session, &prepare(session, &files, args).await?, args).await
        };
        differs |= api_client::run_in(&args.common, name, run)?;
    }
    Ok(ExitCode::from(if differs { DIFFERS } else { 0 }))
}

/// Makes the plan for the files of one namespace, and checks it.
async fn prepare(
    session: &Session<'_>,
    files: &[SourceFile],
    args: &ApplyArgs,
) -> Result<ApplyPlan> {
    let unchecked = files::join(files, None)?;
    let current =
        current::fetch(session, FetchScope { desired: Some(&unchecked), is_whole: args.prune })
            .await?;
    let (types, declared) = (&current.definition.attributes, &unchecked.attributes);
    // A file with an owner may use the attributes of others.
    let are_kept = !args.prune || unchecked.owner.is_some();
    let mut desired = files::join(files, Some(&ServerAttributes { types, are_kept, declared }))?;
    desired.mark_schedules();
    let mut plan = ApplyPlan::new(&session.namespace(), &desired, &current, args.prune)
        .map_err(ClientError::Input)?;
    plan.settle_ownership(&current, args.take_over).map_err(ClientError::Input)?;
    effects::keep_used_attributes(session, &mut plan, &desired, &current).await?;
    effects::add(session, &mut plan, &current.definition, args.dry_run).await?;
    if !plan.changes.is_empty() {
        server_check::check(session, &mut plan, args.dry_run).await?;
    }
    Ok(plan)
}

fn print(session: &Session<'_>, plan: &ApplyPlan) -> Result<()> {
    let (out, name) = (&session.out, session.namespace());
    let owner =
        plan.owner.as_ref().map(|owner| format!(", as the owner {owner}")).unwrap_or_default();
    out.line(&format!("Plan for the namespace {name} at {}{owner}", session.address()))?;
    plan.warnings.iter().for_each(|warning| printer::warn(warning));
    for (parts, why) in
        [(&plan.omitted, "without --prune"), (&plan.unowned, "because the owner differs")]
    {
        if !parts.is_empty() {
            printer::warn(&format!("not in the file, and kept {why}: {}", short_list(parts)));
        }
    }
    let kept = plan.kept.iter().map(|kept| format!("kept: {kept}"));
    plan.changes
        .iter()
        .flat_map(plan::PlannedChange::lines)
        .chain(kept)
        .try_for_each(|line| out.line(&line))?;
    if plan.changes.is_empty() {
        let except = if plan.kept.is_empty() { "" } else { ", except for what is kept" };
        out.line(&format!("The namespace {name} matches the file{except}"))?;
    }
    Ok(())
}

/// Prints a plan, and makes its changes unless this is a dry run. Returns true if changes remain.
async fn follow(session: &Session<'_>, plan: &ApplyPlan, args: &ApplyArgs) -> Result<bool> {
    let (out, count) = (&session.out, plan.changes.len());
    let report = |applied: bool| {
        let changes: Vec<_> = plan.changes.iter().map(plan::PlannedChange::to_json).collect();
        let (namespace, address) = (session.namespace(), session.address());
        let report = json!({ "namespace": namespace, "address": address, "changes": changes, "kept": plan.kept, "applied": applied });
        out.json(&report.to_string())
    };
    print(session, plan)?;
    if count == 0 || args.dry_run {
        return report(false).map(|()| count > 0);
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
    report(true).map(|()| false)
}

/// Runs `everspan namespace export`.
pub(crate) fn export(flags: &CommonFlags, name: String) -> Result<()> {
    api_client::run_in(flags, name, async |session| {
        let current = current::fetch(session, FetchScope { desired: None, is_whole: true }).await?;
        if current.is_archived {
            printer::warn("the file omits the archive: set it up with `everspan namespace update`");
        }
        if current.has_decoded {
            printer::warn(
                "the file has decrypted payloads; export without the codec to keep them encoded",
            );
        }
        let text = current.definition.write(&session.namespace());
        if session.out.is_text() {
            // Its strings are escaped already.
            std::io::stdout().write_all(text.as_bytes()).map_err(ClientError::Write)?;
        }
        session.out.json(&json!({ "namespace": session.namespace(), "toml": text }).to_string())
    })
}

/// The keys of the file that differ between two descriptions of a schedule, marked with `-` and `+`.
pub(crate) fn schedule_differences(
    id: &str,
    old: DescribeScheduleResponse,
    new: DescribeScheduleResponse,
) -> Vec<String> {
    let [old, new] = [old, new].map(|described| ScheduleDefinition::of(described).entry(id));
    TomlEntry::differences(&old, &new)
}
