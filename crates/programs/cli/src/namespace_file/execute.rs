//! Makes the changes of a plan. Each is complete in itself, so the next plan continues after an interruption.

use std::time::Duration;

use everspan_admin_api::SubscriptionRequest;
use everspan_client::terminal::escape;
use everspan_proto::{
    common::{Memo, SearchAttributes},
    workflowservice as api,
};
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::{
    calls,
    current::CALLS_AT_ONCE,
    notifications::Notification,
    plan::{ApplyPlan, PlannedAction, PlannedChange},
    schedules::ScheduleDefinition,
};
use crate::{
    api_client::{
        error::{ClientError, Result},
        session::Session,
    },
    backup::progress::{BackupProgress, inform},
};

/// Temporal's server caches namespaces and their search attributes, by default for up to 10 seconds.
const CACHE_WAIT_MAX: Duration = Duration::from_secs(30);
const CACHE_RETRY_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn all(session: &Session<'_>, plan: &ApplyPlan) -> Result<()> {
    let (mut progress, mut done, total) =
        (BackupProgress::new(session.out.is_json()), 0, plan.changes.len());
    // Schedules do not depend on each other. Deletions still wait for all other changes.
    let is_together = |one: &PlannedChange, other: &PlannedChange| {
        one.is_of_schedule()
            && other.is_of_schedule()
            && (one.verb == "delete") == (other.verb == "delete")
    };
    for group in plan.changes.chunk_by(is_together) {
        let make = async |change| (change, make_when_visible(session, plan, change).await);
        let mut outcomes = stream::iter(group).map(make).buffer_unordered(CALLS_AT_ONCE);
        while let Some((change, outcome)) = outcomes.next().await {
            if let Err(error) = outcome {
                return Err(ClientError::Outcome(format!(
                    "cannot {} the {}: {error}\nAt least {done} of {total} changes were made. Correct the cause, and apply the file again",
                    change.verb,
                    escape(&change.subject)
                )));
            }
            done += 1;
            progress.print(|| format!("{done} of {total} changes"));
        }
    }
    Ok(())
}

/// Repeats a change while another server does not yet see the namespace or the attribute that the plan has created.
async fn make_when_visible(
    session: &Session<'_>,
    plan: &ApplyPlan,
    change: &PlannedChange,
) -> Result<()> {
    let is_early = |error: &ClientError| {
        plan.changes.iter().any(|earlier| match &earlier.action {
            PlannedAction::CreateNamespace(_) => error.has_code(Code::NotFound),
            PlannedAction::AddAttribute(name, _) => {
                change.is_of_schedule() && error.to_string().contains(name)
            }
            _ => false,
        })
    };
    let deadline = Instant::now() + CACHE_WAIT_MAX;
    loop {
        match make(session, plan, change).await {
            Err(error)
                if plan.is_for_other_server && is_early(&error) && Instant::now() < deadline =>
            {
                sleep(CACHE_RETRY_DELAY).await;
            }
            outcome => return outcome,
        }
    }
}

async fn make(session: &Session<'_>, plan: &ApplyPlan, change: &PlannedChange) -> Result<()> {
    match &change.action {
        PlannedAction::PutNotification { name, new, replaces } => {
            put_notification(session, name, new, *replaces).await
        }
        PlannedAction::UpdateSchedule(id, new) => {
            // The schedule may have been paused since the plan was made.
            let request = |old| {
                let old = ScheduleDefinition::of(old);
                let new = new.over(&old);
                // Temporal's server rejects an update that has a memo. With a codec, an equal one may be stored in plain.
                let is_same =
                    new.has_memo_of(&old) && (plan.is_for_other_server || !session.has_codec());
                api::UpdateScheduleRequest {
                    schedule: Some(new.schedule()),
                    memo: (!is_same).then(|| Memo { fields: new.marked_memo() }),
                    search_attributes: Some(SearchAttributes { indexed_fields: new.attributes }),
                    ..Default::default()
                }
            };
            session.update_schedule(id, request).await
        }
        PlannedAction::DeleteSchedule(id) => session.delete_schedule(id).await,
        // The plan has counted these runs.
        action @ PlannedAction::UpdateNamespace { settings, old }
            if settings.periods().is_shorter_than(*old) =>
        {
            let (path, request) = calls::encode(session, action).await?;
            session.with_confirmed_retention()?.call_encoded(path, request).await.map(drop)
        }
        action => {
            let (path, request) = calls::encode(session, action).await?;
            session.call_encoded(path, request).await.map(drop)
        }
    }
}

async fn put_notification(
    session: &Session<'_>,
    name: &str,
    new: &Notification,
    replaces: bool,
) -> Result<()> {
    let (mut admin, request) =
        (session.admin().await?, new.request(session.namespace(), name, replaces));
    let mut added = admin.add_subscription(request.clone()).await;
    // Servers before 0.8.0 do not replace. They check the name last, so the old subscription goes only if the new one is valid.
    if replaces && added.as_ref().is_err_and(|status| status.code() == Code::AlreadyExists) {
        let old = SubscriptionRequest { namespace: session.namespace(), name: name.to_owned() };
        admin.remove_subscription(old).await.map_err(ClientError::Call)?;
        added = admin.add_subscription(request).await;
    }
    let secret = added.map_err(ClientError::Call)?.into_inner().secret;
    if !secret.is_empty() {
        inform(&format!(
            "The notification {name} has a new signing secret, which is shown only once: {secret}"
        ));
    }
    Ok(())
}
