//! `everspan archive`: the archive of a namespace.

use clap::{Args, Subcommand};
use everspan_admin_api::{
    AbandonArchiveRequest, ArchiveStatus, GetArchiveRequest, SetArchiveRetentionRequest,
    TakeOverArchiveRequest,
};
use everspan_client::{
    connect::{self, NodeArgs, user_message},
    output::{cells, say, table},
};

use crate::{backup::progress::megabytes, confirm::confirm};

/// What people type for no end.
const FOR_EVER: &str = "forever";

/// Flags of `everspan archive`.
#[derive(Debug, Args)]
pub(crate) struct ArchiveArgs {
    /// Which node to ask.
    #[command(flatten)]
    node: NodeArgs,
    /// Name of the namespace
    #[arg(long, short, global = true, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    /// What to do.
    #[command(subcommand)]
    command: ArchiveCommand,
}

/// The subcommands of `everspan archive`.
#[derive(Debug, Subcommand)]
enum ArchiveCommand {
    /// Show the archive's location, its contents, and the pending runs
    Status,
    /// Set how long the archive keeps runs after their close. Older days are deleted at once, and for good
    Retention {
        /// Whole days, such as 2557d, or "forever"
        #[arg(value_name = "DAYS", value_parser = days)]
        days: u32,
        /// Shorten the retention without confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Let this cluster write an archive that another cluster wrote, or that the store has lost. The other one stops
    TakeOver,
    /// Stop trying to remove the archive of a deleted namespace. What its store still has stays there
    Abandon {
        /// ID of the deleted namespace, as the log shows it
        #[arg(value_name = "NAMESPACE_ID")]
        namespace_id: String,
    },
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
    connect::run(command(args))
}

async fn command(args: &ArchiveArgs) -> Result<(), String> {
    let is_long = matches!(args.command, ArchiveCommand::TakeOver);
    let mut client = args.node.connect(is_long).await.map_err(|e| e.to_string())?;
    let namespace = args.namespace.clone();
    let status = match args.command {
        ArchiveCommand::Status => client.get_archive(GetArchiveRequest { namespace }).await,
        ArchiveCommand::Retention { days, yes } => {
            if !yes {
                let request = GetArchiveRequest { namespace: namespace.clone() };
                let status = client.get_archive(request).await.map_err(user_message)?;
                confirm_retention(status.get_ref(), days)?;
            }
            client.set_archive_retention(SetArchiveRetentionRequest { namespace, days }).await
        }
        ArchiveCommand::TakeOver => {
            client.take_over_archive(TakeOverArchiveRequest { namespace }).await
        }
        ArchiveCommand::Abandon { ref namespace_id } => {
            let namespace_id = namespace_id.clone();
            client.abandon_archive(AbandonArchiveRequest { namespace_id }).await
        }
    };
    let status = status.map_err(user_message)?.into_inner();
    say(&match args.json {
        true => serde_json::to_string_pretty(&status).map_err(|e| e.to_string())? + "\n",
        false if matches!(args.command, ArchiveCommand::Abandon { .. }) => abandoned(&status),
        false => described(&status),
    });
    Ok(())
}

/// Asks before a shorter retention, unless the archive is empty.
fn confirm_retention(status: &ArchiveStatus, days: u32) -> Result<(), String> {
    let is_shorter = days > 0 && (status.retention_days == 0 || days < status.retention_days);
    let is_empty = !status.exists || status.contents.as_ref().is_some_and(|has| has.runs == 0);
    if !is_shorter || is_empty {
        return Ok(());
    }
    let (has, plural) = (contents(status), if days == 1 { "" } else { "s" });
    let question =
        format!("In the archive: {has}. Delete those older than {days} day{plural} for good?");
    confirm(&question)
        .then_some(())
        .ok_or_else(|| "the retention stays as it is: confirm, or add --yes".into())
}

fn contents(status: &ArchiveStatus) -> String {
    match &status.contents {
        None => "unknown: the store does not respond, or shows no archive".into(),
        Some(has) if has.runs == 0 => "no runs".into(),
        Some(has) => {
            let (size, first, last) = (megabytes(has.bytes), &has.first_day, &has.last_day);
            format!("{} runs in {size}, closed from {first} to {last}", has.runs)
        }
    }
}

fn abandoned(status: &ArchiveStatus) -> String {
    let rows = [cells(["Tables", &status.tables_url]), cells(["Histories", &status.histories_url])];
    format!(
        "The archive is abandoned. If its store still has these folders, delete them:\n{}",
        table(&rows)
    )
}

fn described(status: &ArchiveStatus) -> String {
    let mut rows = vec![cells(["Namespace", &status.namespace])];
    let mut row = |name: &str, value: &str| rows.push(cells([name, value]));
    row("Archival", status.state());
    if !status.exists {
        let stores = status.stores.join(", ");
        row("Stores", if stores.is_empty() { "none: set archive.stores" } else { &stores });
        return table(&rows);
    }
    row("Tables", &status.tables_url);
    row("Histories", &status.histories_url);
    row("Retention", &status.retention());
    row("Has", &contents(status));
    row("Pending", &status.pending());
    if !status.problem.is_empty() {
        row("Problem", &status.problem);
    }
    table(&rows)
}
