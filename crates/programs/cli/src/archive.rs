//! `everspan archive`: the archive of a namespace.

mod recover;

use clap::Subcommand;
use everspan_admin_api::{
    AbandonArchiveRequest, ArchiveStatus, GetArchiveRequest, SetArchiveRetentionRequest,
    TakeOverArchiveRequest,
};
use everspan_client::{
    connect::{Client, user_message},
    output::{cells, table},
    terminal::escape,
};
use everspan_types::amount::rough_size;

use crate::{
    confirm::CommandTarget, matching_runs::runs, namespace::NamespaceCommandArgs, plural::pluralize,
};

/// What people type for no end.
const FOR_EVER: &str = "forever";

/// Flags of `everspan archive`.
pub(crate) type ArchiveArgs = NamespaceCommandArgs<ArchiveCommand>;

/// The subcommands of `everspan archive`.
#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Show the archive's location, its contents, and the pending runs
    Status,
    /// Set how long the archive keeps runs after they close. Older runs expire immediately. Raising the retention
    /// within the grace period restores them
    Retention {
        /// Whole days, such as 2557d, or "forever"
        #[arg(value_name = "DAYS", value_parser = days)]
        days: u32,
        /// Shorten the retention without confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Restore deleted runs in the archive during their grace period. If the namespace was deleted and created again,
    /// reattach its previous archive instead
    Undelete(recover::UndeleteFlags),
    /// Attach an existing archive, such as that of a lost cluster, to the namespace
    Attach(recover::AttachFlags),
    /// Report the damaged data in one day of the archive, and optionally discard it
    GiveUp(recover::GiveUpFlags),
    /// Make this cluster the writer of an archive that another cluster wrote, or that is missing from its bucket. The
    /// other cluster stops writing it
    TakeOver,
    /// Stop trying to remove the archive of a deleted namespace. Its remaining files stay in the bucket
    Abandon {
        /// ID of the deleted namespace, as the log shows it
        #[arg(value_name = "NAMESPACE_ID")]
        namespace_id: String,
    },
}

impl ArchiveArgs {
    async fn target(&self, client: &mut Client) -> CommandTarget {
        CommandTarget::cluster(client, &self.node).await.namespace(&self.namespace.name())
    }
}

/// Reads a retention. 0 is for ever.
fn days(text: &str) -> Result<u32, String> {
    if text == FOR_EVER {
        return Ok(0);
    }
    let days = text.strip_suffix('d').and_then(|days| days.parse().ok()).filter(|days| *days > 0);
    days.ok_or_else(|| format!("expected whole days such as 30d, or {FOR_EVER}"))
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &ArchiveArgs) -> Result<(), String> {
    args.node.run(command(args))
}

async fn command(args: &ArchiveArgs) -> Result<(), String> {
    let is_long = matches!(
        args.command,
        ArchiveCommand::TakeOver
            | ArchiveCommand::GiveUp(_)
            | ArchiveCommand::Undelete(_)
            | ArchiveCommand::Attach(_)
    );
    let mut client = args.node.connect(is_long).await.map_err(|e| e.to_string())?;
    let namespace = args.namespace.name();
    let status = match args.command {
        ArchiveCommand::Status => Ok(get(args, &mut client, 0).await?.into()),
        ArchiveCommand::Undelete(ref flags) => {
            Ok(recover::undelete(args, &mut client, flags).await?.into())
        }
        ArchiveCommand::Attach(ref flags) => {
            Ok(recover::attach(args, &mut client, flags).await?.into())
        }
        ArchiveCommand::GiveUp(ref flags) => {
            return recover::give_up(args, &mut client, flags).await;
        }
        ArchiveCommand::Retention { days, yes } => {
            confirm_retention(args, &mut client, days, yes).await?;
            client.set_archive_retention(SetArchiveRetentionRequest { namespace, days }).await
        }
        ArchiveCommand::TakeOver => {
            let has = get(args, &mut client, 0).await?.contents;
            let action =
                format!("Take over the archive of {}", runs_if_known(has.map(|has| has.runs)));
            args.target(&mut client).await.announce(&action);
            client.take_over_archive(TakeOverArchiveRequest { namespace }).await
        }
        ArchiveCommand::Abandon { ref namespace_id } => {
            let namespace_id = namespace_id.clone();
            client.abandon_archive(AbandonArchiveRequest { namespace_id }).await
        }
    };
    let status = status.map_err(user_message)?.into_inner();
    args.output.show(&status, || match args.command {
        ArchiveCommand::Abandon { .. } => format_abandoned(&status),
        _ => format_status(&status),
    })?;
    if matches!(args.command, ArchiveCommand::Status) && !status.problem.is_empty() {
        return Err(format!("the archive is not healthy: {}", escape(&status.problem)));
    }
    Ok(())
}

async fn get(
    args: &ArchiveArgs,
    client: &mut Client,
    proposed_retention_days: u32,
) -> Result<ArchiveStatus, String> {
    let request = GetArchiveRequest { namespace: args.namespace.name(), proposed_retention_days };
    Ok(client.get_archive(request).await.map_err(user_message)?.into_inner())
}

fn runs_if_known(count: Option<u64>) -> String {
    count.map_or_else(|| "an unknown number of runs".to_owned(), runs)
}

/// Asks before a shorter retention, unless the archive is empty.
async fn confirm_retention(
    args: &ArchiveArgs,
    client: &mut Client,
    days: u32,
    yes: bool,
) -> Result<(), String> {
    let status = get(args, client, days).await?;
    let Some(action) = status.shortening(days) else { return Ok(()) };
    args.target(client).await.confirm(&action, yes || status.is_empty())
}

fn contents(status: &ArchiveStatus) -> String {
    match &status.contents {
        None => "unknown: the archive storage does not respond, or shows no archive".into(),
        Some(has) if has.runs == 0 => "no runs".into(),
        Some(has) => {
            let (size, first, last) = (rough_size(has.bytes), &has.first_day, &has.last_day);
            format!("{} in {size}, closed from {first} to {last}", runs(has.runs))
        }
    }
}

fn format_abandoned(status: &ArchiveStatus) -> String {
    let rows = [cells(["Tables", &status.tables_url]), cells(["Histories", &status.histories_url])];
    format!(
        "The archive is abandoned. If its storage still has these folders, delete them:\n{}",
        table(&rows)
    )
}

fn format_status(status: &ArchiveStatus) -> String {
    let mut rows = vec![cells(["Namespace", &status.namespace])];
    let mut row = |name: &str, value: &str| rows.push(cells([name, value]));
    row("Archival", status.state());
    if !status.exists {
        let stores = status.stores.join(", ");
        row("Stores", if stores.is_empty() { "none: set archive.stores" } else { &stores });
        row("To enable", "see the archival flags in `everspan namespace update --help`");
        return table(&rows);
    }
    row("Tables", &status.tables_url);
    row("Histories", &status.histories_url);
    row("Retention", &status.retention());
    row("Has", &contents(status));
    let has = status.contents.clone().unwrap_or_default();
    if has.deleted_runs + has.expired_runs > 0 {
        row(
            "In grace period",
            &format!("{} deleted and {} expired", has.deleted_runs, has.expired_runs),
        );
    }
    if has.orphans > 0 {
        row(
            "Set aside",
            &format!(
                "{} of a former owner, in the folder orphans",
                pluralize(has.orphans, "object")
            ),
        );
    }
    row("Pending", &status.describe_pending());
    if !status.problem.is_empty() {
        row("Problem", &status.problem);
    }
    table(&rows)
}
