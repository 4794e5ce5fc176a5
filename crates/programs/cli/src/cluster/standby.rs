//! `everspan cluster promote`, `switch-over` and `unshipped`.

use std::{fmt::Write, time::Duration};

use clap::Args;
use everspan_admin_api::{
    ListUnshippedRequest, PromoteRequest, Promoted, StepDownRequest, SwitchOverRequest,
    SwitchedOver,
};
use everspan_client::{
    connect::{self, Client, ConnectError, NodeArgs},
    terminal::escape,
};
use everspan_types::{Time, duration};
use tonic::Status;
use uuid::Uuid;

use super::{ProgressLog, counts};
use crate::{
    backup::{lost_work::LostWork, when::from_rfc3339},
    plural::pluralize,
};

/// Longest delay of a promotion for counting workflows.
const COUNT_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long the old primary may take to stop.
const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(15);

/// Flags of `everspan cluster promote`.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// Skip the checks for a running primary, newer data, missing backup or archive files, and damaged records.
    /// Changes that this cluster lacks are lost, missing files are abandoned, damage is kept, and a running primary
    /// is fenced
    #[arg(long)]
    accept_loss: bool,
    /// Promote without access to the backup storage. This does not stop the old primary: make sure that it never runs
    /// again
    #[arg(long)]
    without_fencing: bool,
    /// Vouch that the old primary is stopped. Required if it has no lease and does not respond to the request to stop
    #[arg(long)]
    old_primary_stopped: bool,
}

/// Flags of `everspan cluster switch-over`.
#[derive(Debug, Args)]
pub(crate) struct SwitchOverArgs {
    /// Cluster ID, name or address of the standby, if there are several
    #[arg(long, value_name = "STANDBY")]
    to: Option<String>,
    /// Resume as primary if the standby has not taken over after this time, from 1s to 5m [default: 8s, or more with
    /// high storage latency]
    #[arg(long, value_name = "DURATION", value_parser = whole_seconds)]
    timeout: Option<u32>,
}

fn whole_seconds(text: &str) -> Result<u32, String> {
    let seconds = duration::flag(text).map_err(|e| e.to_string())?.as_secs();
    let seconds = u32::try_from(seconds).ok().filter(|seconds| (1..=300).contains(seconds));
    seconds.ok_or_else(|| "it must be from 1s to 5m".into())
}

/// Flags of `everspan cluster unshipped`.
#[derive(Debug, Args)]
pub(crate) struct UnshippedArgs {
    /// List changes after this time, which `promote` printed [default: read from the backup storage]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Time>,
}

fn parse_time(text: &str) -> Result<Time, &'static str> {
    from_rfc3339(text).ok_or("expected a time such as 2026-12-28T13:03:00.25Z")
}

/// The outcome of `everspan cluster promote`.
#[derive(Debug, serde::Serialize)]
pub(super) struct PromotionReport {
    #[serde(flatten)]
    pub(super) reply: Promoted,
    /// What the store has beyond the cluster's restore point.
    pub(super) lost: Option<LostWork>,
}

/// The message may quote what other clusters wrote to the store.
fn failure(status: Status) -> String {
    escape(&connect::user_message(status)).into_owned()
}

/// The work that a promotion takes charge of, in words.
pub(super) async fn open_work(node: &NodeArgs) -> String {
    match counts::of_all_namespaces(
        node,
        "ExecutionStatus IN ('Running', 'Paused')",
        COUNT_WAIT_MAX,
    )
    .await
    {
        Some(count) => format!("all namespaces, with {},", pluralize(count, "open workflow")),
        None => "all namespaces".into(),
    }
}

async fn has_backup_ended(client: &mut Client) -> bool {
    let request = everspan_admin_api::GetClusterRequest { allow_single_node: true };
    let cluster = client.get_cluster(request).await;
    let health = cluster.ok().and_then(|cluster| cluster.into_inner().health);
    health.is_some_and(|health| health.warnings.iter().any(|one| one.cause == "backup_ended"))
}

/// Asks the old primary to stop, with the credentials and TLS settings of `node`.
async fn stop_old_primary(
    node: &NodeArgs,
    address: &str,
    request: StepDownRequest,
) -> Result<(), String> {
    let old = NodeArgs { address: address.to_owned(), ..node.clone() };
    let stop = async {
        let mut client = old.connect(true).await.map_err(|error| match error {
            // Its text would suggest another --address.
            ConnectError::Unreachable { .. } => "no connection to it was possible".to_owned(),
            other => other.to_string(),
        })?;
        client.step_down(request).await.map(drop).map_err(connect::user_message)
    };
    let stopped = tokio::time::timeout(STEP_DOWN_TIMEOUT, stop).await;
    stopped.unwrap_or_else(|_| Err("it did not respond in time".into())).map_err(|why| {
        format!(
            "this cluster was not promoted, because the old primary at {} has not confirmed that it has stopped: {}\n\
             It may still be serving without its backup storage. Make sure that it is stopped, and add \
             --old-primary-stopped",
            escape(address),
            escape(&why)
        )
    })
}

pub(super) async fn promote(
    client: &mut Client,
    node: &NodeArgs,
    args: &PromoteArgs,
    mut progress: ProgressLog,
) -> Result<PromotionReport, String> {
    let PromoteArgs { accept_loss, without_fencing, old_primary_stopped } = *args;
    let mut request = PromoteRequest {
        accept_loss,
        without_fencing,
        check_id: Uuid::new_v4().to_string(),
        old_primary_stopped,
        can_request_step_down: true,
    };
    let reply = loop {
        let mut reply = client.promote(request.clone()).await.map_err(failure)?.into_inner();
        if let Some(step_down) = reply.must_step_down.take() {
            let address = &reply.old_primary_address;
            stop_old_primary(node, address, step_down).await?;
            progress.say(format!("the old primary at {} has stopped serving\n", escape(address)));
            request.old_primary_stopped = true;
            continue;
        }
        if reply.waits_for.is_empty() {
            break reply;
        }
        progress.say(format!("waiting for this standby: {}\n", escape(&reply.waits_for)));
    };
    if !reply.former_mode.is_empty() && !reply.took_backup && has_backup_ended(client).await {
        eprintln!(
            "warning: backup.to is not set, so this cluster has no backup, and has not fenced the old primary. Keep \
             that stopped. Set backup.to on all nodes, restart them, and repeat this command"
        );
    }
    let mut lost = None;
    let since_nanos = from_rfc3339(&reply.moment).map(Time::as_nanos);
    if since_nanos.is_some() && (reply.took_backup || reply.skipped_manifests > 0) {
        lost =
            Some(LostWork::search(client, ListUnshippedRequest { since_nanos, shard: None }).await);
    }
    Ok(PromotionReport { reply, lost })
}

pub(super) fn format_promotion(reply: &Promoted) -> String {
    if reply.was_primary {
        return "this cluster is the primary already\n".into();
    }
    if !reply.former_mode.is_empty() {
        let mut text = "this cluster is the primary now\n".to_owned();
        if !reply.moment.is_empty() {
            let _ =
                writeln!(text, "it lacks what the old primary acknowledged after {}", reply.moment);
        }
        if reply.took_backup {
            text += "it has taken over the backup storage. If a standby no longer follows, start it with empty \
                data directories\n";
        }
        if reply.took_subscriptions {
            text += "it sends the notifications of the old primary\n";
        }
        if !reply.archives.is_empty() {
            let _ =
                writeln!(text, "it writes the archives of: {}", escape(&reply.archives.join(", ")));
        }
        return text;
    }
    if reply.manifest == 0 {
        return "this cluster is the primary again. Its standby may have taken over too: keep that stopped\n".into();
    }
    let mut text = format!(
        "this cluster is the primary now. It continues from {} (restore point {}), {} s ago\nwhat the old primary \
         acknowledged after that restore point is lost here\n",
        reply.moment, reply.manifest, reply.moment_age_seconds
    );
    if reply.skipped_manifests > 0 {
        let _ = writeln!(
            text,
            "later restore points that it did not apply: {}",
            reply.skipped_manifests
        );
    }
    if !reply.problem.is_empty() {
        let _ = writeln!(text, "it could not apply later changes: {}", escape(&reply.problem));
    }
    let old = escape(&reply.old_primary_address);
    let _ = match reply.epoch {
        0 => writeln!(
            text,
            "the old primary at {old} is NOT fenced: keep it stopped. This cluster has no backup until you run \
             `everspan cluster promote` again with the backup storage"
        ),
        _ => writeln!(
            text,
            "the old primary is fenced as soon as it reads the backup storage. If it comes back, `everspan cluster \
             unshipped --address {old}` lists what is lost"
        ),
    };
    text
}

pub(super) async fn switch_over(
    client: &mut Client,
    args: &SwitchOverArgs,
    mut progress: ProgressLog,
) -> Result<SwitchedOver, String> {
    let request = SwitchOverRequest {
        to: args.to.clone().unwrap_or_default(),
        timeout_seconds: args.timeout.unwrap_or(0),
        check_id: Uuid::new_v4().to_string(),
    };
    loop {
        let reply = client.switch_over(request.clone()).await.map_err(failure)?.into_inner();
        if reply.waits_for.is_empty() {
            return Ok(reply);
        }
        progress.say(format!(
            "the primary is still serving requests, and waits for the standby: {}\n",
            escape(&reply.waits_for)
        ));
    }
}

pub(super) fn switched_over(reply: &SwitchedOver) -> String {
    format!(
        "the primary is at {} now, and this cluster is its standby. Nothing is lost; the change took {} ms\n",
        escape(&reply.primary_address),
        reply.took_ms
    )
}

pub(super) async fn fetch_lost_work(
    client: &mut Client,
    args: &UnshippedArgs,
) -> Result<LostWork, String> {
    // Any other cluster would list its store.
    let is_fenced = crate::role::mode(client).await.is_none_or(|mode| mode == "fenced");
    let since_nanos = args.since.filter(|_| is_fenced).map(Time::as_nanos);
    LostWork::fetch(client, ListUnshippedRequest { since_nanos, shard: None })
        .await
        .map_err(failure)
}
