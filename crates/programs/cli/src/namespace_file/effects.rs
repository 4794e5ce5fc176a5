//! Counts what the changes of a plan would destroy, and checks what only the server can tell.

use everspan_admin_api::{
    ConcurrencyLimit, ListConcurrencyLimitsRequest, ListNamespaceLimitsRequest,
    SetConcurrencyLimitRequest,
};
use everspan_proto::workflowservice::CountWorkflowExecutionsRequest;
use everspan_rpcs::counts;
use everspan_types::concurrency::ConcurrencyScope;
use tonic::Code;

use super::{
    current::CurrentNamespace,
    definition::Definition,
    limits::QUOTAS,
    plan::{ApplyPlan, PlannedAction},
    schedules::ScheduleDefinition,
};
use crate::{
    api_client::{
        error::{ClientError, Result},
        session::Session,
    },
    limits::sizes::{count_running, running_text},
    plural::pluralize,
    retention::{Counter, expired_runs},
};

/// Takes the deletion of a search attribute out of a plan if a remaining schedule sets that attribute, or an open run may.
/// A workflow task that sets an unknown attribute fails until the attribute exists again.
pub(super) async fn keep_used_attributes(
    session: &Session<'_>,
    plan: &mut ApplyPlan,
    desired: &Definition,
    current: &CurrentNamespace,
) -> Result<()> {
    if !plan.changes.iter().any(|change| matches!(change.action, PlannedAction::DeleteAttribute(_)))
    {
        return Ok(());
    }
    let mut remaining = desired.schedules.clone();
    for (id, listed) in &current.listed_schedules {
        if listed.owner != desired.owner && !remaining.contains_key(id) {
            let found = session.find_schedule(id).await?;
            remaining.extend(found.map(|found| (id.clone(), ScheduleDefinition::of(found))));
        }
    }
    let query = counts::OPEN.to_owned();
    let open = session
        .call(&CountWorkflowExecutionsRequest { namespace: session.namespace(), query })
        .await?
        .count;
    let mut kept = Vec::new();
    plan.changes.retain(|change| {
        let PlannedAction::DeleteAttribute(name) = &change.action else { return true };
        let why = match remaining.iter().find(|(_, schedule)| schedule.sets_attribute(name)) {
            Some((id, _)) => format!("the schedule {id} sets it"),
            None if open > 0 => format!("{} may still set it", pluralize(open, "open workflow")),
            None => return true,
        };
        plan.kept.push(format!("search attribute {name}, because {why}"));
        kept.push(name.clone());
        false
    });
    plan.keep_attribute_marks(&kept);
    Ok(())
}

/// Adds each change's effect.
pub(super) async fn add(
    session: &Session<'_>,
    plan: &mut ApplyPlan,
    current: &Definition,
    is_dry_run: bool,
) -> Result<()> {
    let is_new = plan
        .changes
        .iter()
        .any(|change| matches!(change.action, PlannedAction::CreateNamespace(_)));
    for change in &mut plan.changes {
        plan.warnings.extend(check(session, &change.action, current, is_dry_run)?);
        change.effect = match &change.action {
            PlannedAction::UpdateNamespace { settings, old }
                if settings.periods().is_shorter_than(*old) =>
            {
                let counter = Counter(session.connection().await?);
                Some(format!(
                    "delete {}",
                    expired_runs(&counter, &session.namespace(), settings.periods()).await
                ))
            }
            PlannedAction::SetQuota(name, limit)
                if !is_new && (name.starts_with("history_") || name == "payload_bytes") =>
            {
                lowered_size(session, name, *limit).await?
            }
            PlannedAction::SetLimit(request) if !is_new => replaced_runs(session, request).await?,
            PlannedAction::DeleteAttribute(name) => {
                let counter = Counter(session.connection().await?);
                match counts::runs(&counter, &session.namespace(), &format!("`{name}` IS NOT NULL"))
                    .await
                {
                    Some(0) => None,
                    Some(count) => {
                        Some(format!("make {name} unsearchable in {}", pluralize(count, "run")))
                    }
                    None => Some(format!("make {name} unsearchable in an unknown number of runs")),
                }
            }
            PlannedAction::PutNotification { name, replaces: true, .. }
            | PlannedAction::DeleteNotification(name) => {
                Some(format!("drop the undelivered events of {name}"))
            }
            PlannedAction::DeleteSchedule(id) => {
                let info = session.find_schedule(id).await?.and_then(|found| found.info);
                let buffered = info
                    .and_then(|info| u64::try_from(info.buffer_size).ok())
                    .filter(|count| *count > 0);
                buffered.map(|count| format!("drop {} of {id}", pluralize(count, "buffered start")))
            }
            PlannedAction::DeleteLimit(scope) => released_work(session, scope).await?,
            _ => change.effect.take(),
        };
    }
    Ok(())
}

/// Returns the warnings about a change, or why it must not be made.
fn check(
    session: &Session<'_>,
    action: &PlannedAction,
    current: &Definition,
    is_dry_run: bool,
) -> Result<Vec<String>> {
    match action {
        PlannedAction::PutNotification { name, new, .. } if new.url.is_none() => {
            let mistake =
                format!("the notification {name} needs its URL in the variable {}", new.variable);
            if is_dry_run { Ok(vec![mistake]) } else { Err(ClientError::Input(mistake)) }
        }
        PlannedAction::CreateSchedule(id, new) | PlannedAction::UpdateSchedule(id, new) => {
            let (counts, old) =
                (new.payload_counts(), current.schedules.get(id).map(|old| old.payload_counts()));
            if session.has_codec() && counts.encoded > 0 {
                let mistake = format!(
                    "the schedule {id} has an encoded payload: apply this file without a codec"
                );
                return Err(ClientError::Input(mistake));
            }
            if !session.has_codec()
                && old.is_some_and(|old| old.encoded > 0 && counts.plain > old.plain)
            {
                return Err(ClientError::Input(format!(
                    "the schedule {id} is stored encoded, and this would store plain text in it. Pass \
                     --codec-endpoint, or delete the schedule first"
                )));
            }
            let warnings = new.warnings(everspan_clock::now()).into_iter();
            Ok(warnings.map(|warning| format!("the schedule {id} {warning}")).collect())
        }
        _ => Ok(Vec::new()),
    }
}

/// What starts at once when a limit is deleted.
async fn released_work(session: &Session<'_>, scope: &ConcurrencyScope) -> Result<Option<String>> {
    let request = ListConcurrencyLimitsRequest {
        namespace: session.namespace(),
        include_usage: true,
        ..Default::default()
    };
    let mut admin = session.admin().await?.max_decoding_message_size(usize::MAX);
    let limits = admin
        .list_concurrency_limits(request)
        .await
        .map_err(ClientError::Call)?
        .into_inner()
        .limits;
    let is_its = |limit: &ConcurrencyLimit| {
        limit.scope.as_ref().is_some_and(|own| own.read().as_ref() == Ok(scope))
    };
    // A pause outlasts its limit.
    let Some(limit) = limits.into_iter().find(is_its).filter(|limit| limit.pause.is_none()) else {
        return Ok(None);
    };
    Ok(match limit.usage.map(|usage| usage.waiter_count) {
        Some(0) => None,
        Some(count) => Some(format!("release {count} queued by the limit on {scope}")),
        None => Some(format!("release whatever is queued by the limit on {scope}")),
    })
}

/// The effect of lowering a limit on histories or payloads.
async fn lowered_size(
    session: &Session<'_>,
    name: &str,
    limit: Option<u64>,
) -> Result<Option<String>> {
    let request =
        ListNamespaceLimitsRequest { namespace: session.namespace(), include_defaults: false };
    let found =
        session.admin().await?.list_namespace_limits(request).await.map_err(ClientError::Call)?;
    let mut in_force =
        found.into_inner().namespaces.first().and_then(|own| own.in_force).unwrap_or_default();
    let old = QUOTAS
        .iter()
        .find(|(known, _)| *known == name)
        .and_then(|(_, field)| *field(&mut in_force));
    if limit >= old {
        return Ok(None);
    }
    let counter = Counter(session.connection().await?);
    let running = count_running(&counter, &session.namespace()).await;
    let is_harmless = name == "payload_bytes" && running == Some(0);
    let running = running_text(running);
    Ok((!is_harmless).then(|| format!("terminate any run above the new {name} ({running})")))
}

async fn replaced_runs(
    session: &Session<'_>,
    change: &SetConcurrencyLimitRequest,
) -> Result<Option<String>> {
    let counts = change.keep_newest == Some(true);
    let request = ListConcurrencyLimitsRequest {
        namespace: session.namespace(),
        count_replaced: change.scope.clone().filter(|_| counts),
        ..Default::default()
    };
    let found = match session.admin().await?.list_concurrency_limits(request).await {
        // No run has an attribute that this plan has yet to create.
        Err(status) if counts && status.code() == Code::InvalidArgument => return Ok(None),
        found => found.map_err(ClientError::Call)?.into_inner(),
    };
    Ok(found.replacement().filter(|_| counts).map(|action| action.to_lowercase()))
}
