//! `everspan archive undelete`, `attach` and `give-up`.

use std::{io::Write, time::Duration};

use clap::Args;
use everspan_admin_api::{
    ArchiveStatus, AttachArchiveRequest, GiveUpArchiveDamageRequest, MatchingRunsRequest,
};
use everspan_client::connect::{Client, user_message};
use everspan_types::duration;

use super::{ArchiveArgs, get};
use crate::{
    matching_runs::{all_pages, filter_of, runs},
    namespace::not_blank,
    plural::pluralize,
};

const NAMESAKE: &str = "If you deleted a namespace of this name, it has its own archive: `everspan archive \
     attach STORE` lists it, and attaches it to a namespace without archival";

#[derive(Debug, Args)]
pub(crate) struct UndeleteFlags {
    /// Only the runs of this workflow ID
    #[arg(long, short = 'w', value_name = "ID", value_parser = not_blank, conflicts_with = "query")]
    workflow_id: Option<String>,
    /// Only the runs that match this filter
    #[arg(long, short = 'q', value_name = "FILTER", value_parser = not_blank)]
    query: Option<String>,
    /// Only the runs that were deleted within this time, such as 2h
    #[arg(long, value_name = "TIME", value_parser = duration::flag)]
    within: Option<Duration>,
    /// Restore the runs without confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AttachFlags {
    /// The archive's folder, URI/NAMESPACE_ID. For a URI alone, the command lists its archives
    #[arg(value_name = "FOLDER", value_parser = not_blank)]
    folder: String,
    /// The folder of its histories, if the archive had two URIs
    #[arg(long, value_name = "FOLDER", value_parser = not_blank)]
    histories: Option<String>,
    /// Attach the folder even if it is incomplete or outdated, which loses the runs that it lacks. Also skip the
    /// check that no running cluster writes to it
    #[arg(long)]
    accept_loss: bool,
    /// Attach it without confirmation
    #[arg(long, short = 'y')]
    yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct GiveUpFlags {
    /// The day in the name of the damaged object, such as 2026-12-31
    #[arg(value_name = "DAY")]
    day: String,
    /// Permanently discard that day's unreadable runs, histories and activity, child workflow and timer records.
    /// Without this flag, the command only counts them
    #[arg(long)]
    accept_loss: bool,
}

pub(super) async fn give_up(
    args: &ArchiveArgs,
    client: &mut Client,
    flags: &GiveUpFlags,
) -> Result<(), String> {
    let (namespace, day) = (args.namespace.name(), flags.day.trim_start_matches("day="));
    let request = GiveUpArchiveDamageRequest { namespace, day: day.into(), accepts_loss: false };
    let found = client.give_up_archive_damage(request.clone()).await;
    let damage = found.map_err(user_message)?.into_inner();
    args.output.show(&damage, || match &damage.objects[..] {
        [] => format!("Nothing of {day} is damaged.\n"),
        objects => format!("Damaged or missing:\n  {}\n", objects.join("\n  ")),
    })?;
    if damage.objects.is_empty() {
        return Ok(());
    }
    let (lost, without_history) = (runs(damage.runs), runs(damage.histories));
    let losses = format!(
        "{lost}, the histories of {without_history}, and {}",
        pluralize(damage.steps, "step")
    );
    if !flags.accept_loss {
        return Err(format!(
            "restore these files from a copy, or add --accept-loss to permanently discard {losses}"
        ));
    }
    args.target(client).await.announce(&format!("Discard {losses}"));
    let request = GiveUpArchiveDamageRequest { accepts_loss: true, ..request };
    client.give_up_archive_damage(request).await.map(drop).map_err(user_message)
}

pub(super) async fn undelete(
    args: &ArchiveArgs,
    client: &mut Client,
    flags: &UndeleteFlags,
) -> Result<ArchiveStatus, String> {
    let (namespace, status) = (args.namespace.name(), get(args, client, 0).await?);
    let query =
        flags.workflow_id.as_ref().map(|id| filter_of(id, None)).or_else(|| flags.query.clone());
    if !status.exists {
        if query.is_some() || flags.within.is_some() {
            return Err(format!("the namespace {namespace} has no archive. {NAMESAKE}"));
        }
        let request = AttachArchiveRequest { namespace, ..Default::default() };
        return confirm_and_attach(args, client, request, flags.yes).await;
    }
    let warn = |text: &str| drop(writeln!(std::io::stderr(), "warning: {text}"));
    if status.pending_erasures > 0 {
        warn(
            "some deletions have not reached the archive yet: repeat the command when none is pending",
        );
    }
    if status.contents.is_some_and(|has| has.expired_runs > 0) {
        warn("expired runs can be restored only with a longer `everspan archive retention`");
    }
    let request = MatchingRunsRequest {
        namespace,
        query: query.unwrap_or_default(),
        deleted_within_ms: flags
            .within
            .map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX)),
        ..Default::default()
    };
    let (target, mut pager) = (args.target(client).await, client.clone());
    let mut count = async |is_dry_run| {
        let request = MatchingRunsRequest { is_dry_run, ..request.clone() };
        all_pages(request, async |page: MatchingRunsRequest| pager.undelete_runs(page).await)
            .await
            .map_err(user_message)
    };
    match count(true).await? {
        0 => {
            return Err(format!(
                "the archive of {} has no such deleted run. {NAMESAKE}",
                request.namespace
            ));
        }
        found => target.confirm(&format!("Restore {}", runs(found)), flags.yes)?,
    }
    count(false).await?;
    match count(true).await? {
        0 => get(args, client, 0).await,
        left => Err(format!("{} could not be restored. See `everspan archive status`", runs(left))),
    }
}

pub(super) async fn attach(
    args: &ArchiveArgs,
    client: &mut Client,
    flags: &AttachFlags,
) -> Result<ArchiveStatus, String> {
    let request = AttachArchiveRequest {
        namespace: args.namespace.name(),
        tables_url: flags.folder.clone(),
        histories_url: flags.histories.clone().unwrap_or_default(),
        accepts_loss: flags.accept_loss,
        is_dry_run: false,
    };
    confirm_and_attach(args, client, request, flags.yes).await
}

async fn confirm_and_attach(
    args: &ArchiveArgs,
    client: &mut Client,
    request: AttachArchiveRequest,
    yes: bool,
) -> Result<ArchiveStatus, String> {
    let dry_run = AttachArchiveRequest { is_dry_run: true, ..request.clone() };
    let found = client.attach_archive(dry_run).await.map_err(user_message)?.into_inner();
    let ArchiveStatus { tables_url, histories_url, contents, .. } = found;
    let count = runs(contents.map_or(0, |has| has.runs));
    let action =
        format!("Stop any other writer of {tables_url}, and continue that archive of {count}");
    if request.accepts_loss {
        let warning = "warning: an outdated copy of an archive still contains runs that were erased later: repeat those \
             erasures";
        let _ = writeln!(std::io::stderr(), "{warning}");
    }
    args.target(client).await.confirm(&action, yes)?;
    let request = AttachArchiveRequest { tables_url, histories_url, ..request };
    Ok(client.attach_archive(request).await.map_err(user_message)?.into_inner())
}
