//! Makes the changes of a plan. Each is complete in itself, so the next plan continues after an interruption.

use everspan_admin_api::{
    Limits, RemoveConcurrencyLimitRequest, SetConcurrencyLimitRequest, SetNamespaceLimitsRequest,
    SubscriptionRequest, UpdateTaskQueueRequest,
};
use everspan_proto::{
    common::{Memo, SearchAttributes},
    namespace::{NamespaceConfig, UpdateNamespaceInfo},
    operatorservice::{AddSearchAttributesRequest, RemoveSearchAttributesRequest},
    workflowservice as api,
};
use futures::{StreamExt, stream};
use tonic::{Code, Status};
use uuid::Uuid;

use super::{
    current::CALLS_AT_ONCE,
    limits::QUOTAS,
    notifications::Notification,
    plan::{ApplyPlan, PlannedAction, PlannedChange},
    schedules::ScheduleDefinition,
};
use crate::{
    api_client::{
        error::{ClientError, Result},
        new_workflow::proto_duration,
        session::Session,
    },
    backup::progress::{BackupProgress, inform},
};

fn is_of_schedule(change: &PlannedChange) -> bool {
    matches!(
        change.action,
        PlannedAction::CreateSchedule(..)
            | PlannedAction::UpdateSchedule(..)
            | PlannedAction::DeleteSchedule(_)
    )
}

pub(super) async fn all(session: &Session<'_>, plan: &ApplyPlan) -> Result<()> {
    let (mut progress, mut done, total) =
        (BackupProgress::new(session.out.is_json()), 0, plan.changes.len());
    // Schedules do not depend on each other. Deletions still wait for all other changes.
    let is_together = |one: &PlannedChange, other: &PlannedChange| {
        is_of_schedule(one)
            && is_of_schedule(other)
            && (one.verb == "delete") == (other.verb == "delete")
    };
    for group in plan.changes.chunk_by(is_together) {
        let make = async |change| (change, make(session, change).await);
        let mut outcomes = stream::iter(group).map(make).buffer_unordered(CALLS_AT_ONCE);
        while let Some((change, outcome)) = outcomes.next().await {
            if let Err(error) = outcome {
                return Err(ClientError::Outcome(format!(
                    "cannot {} the {}: {error}\nAt least {done} of {total} changes were made. Correct the cause, and apply the file again",
                    change.verb, change.subject
                )));
            }
            done += 1;
            progress.print(|| format!("{done} of {total} changes"));
        }
    }
    Ok(())
}

fn admin_done<T>(reply: std::result::Result<T, Status>) -> Result<()> {
    reply.map(drop).map_err(ClientError::Call)
}

async fn make(session: &Session<'_>, change: &PlannedChange) -> Result<()> {
    let (namespace, mut admin) = (session.namespace(), session.admin().await?);
    match &change.action {
        PlannedAction::CreateNamespace(settings) => {
            let request = api::RegisterNamespaceRequest {
                namespace,
                description: settings.description.clone().unwrap_or_default(),
                owner_email: settings.email.clone().unwrap_or_default(),
                data: settings.api_data(),
                workflow_execution_retention_period: proto_duration(settings.retention),
                ..Default::default()
            };
            session.call(&request).await.map(drop)
        }
        PlannedAction::UpdateNamespace { settings, .. } => {
            let info = UpdateNamespaceInfo {
                description: settings.description.clone().unwrap_or_default(),
                owner_email: settings.email.clone().unwrap_or_default(),
                data: settings.api_data(),
                ..Default::default()
            };
            let config = NamespaceConfig {
                workflow_execution_retention_ttl: proto_duration(settings.retention),
                ..Default::default()
            };
            let request = api::UpdateNamespaceRequest {
                namespace,
                update_info: Some(info),
                config: Some(config),
                ..Default::default()
            };
            session.call(&request).await.map(drop)
        }
        PlannedAction::AddAttribute(name, kind) => {
            let search_attributes = [(name.clone(), *kind)].into();
            session
                .call(&AddSearchAttributesRequest { namespace, search_attributes })
                .await
                .map(drop)
        }
        PlannedAction::DeleteAttribute(name) => {
            let search_attributes = vec![name.clone()];
            session
                .call(&RemoveSearchAttributesRequest { namespace, search_attributes })
                .await
                .map(drop)
        }
        PlannedAction::SetQuota(name, limit) => {
            let mut set = Limits::default();
            for (_, field) in QUOTAS.iter().filter(|(known, _)| known == name) {
                *field(&mut set) = *limit;
            }
            let reset = Vec::from_iter(limit.is_none().then(|| name.clone()));
            admin_done(
                admin
                    .set_namespace_limits(SetNamespaceLimitsRequest {
                        namespace,
                        set: Some(set),
                        reset,
                    })
                    .await,
            )
        }
        PlannedAction::SetLimit(request) => admin_done(
            admin
                .set_concurrency_limit(SetConcurrencyLimitRequest { namespace, ..request.clone() })
                .await,
        ),
        PlannedAction::UpdateTaskQueue(name, retries) => {
            let (task_queue, retry_lost_activities) = (name.clone(), Some(*retries));
            let request = UpdateTaskQueueRequest { namespace, task_queue, retry_lost_activities };
            admin_done(admin.update_task_queue(request).await)
        }
        PlannedAction::DeleteLimit(scope) => {
            let request =
                RemoveConcurrencyLimitRequest { namespace, scope: Some(scope.into()), number: 0 };
            admin_done(admin.remove_concurrency_limit(request).await)
        }
        PlannedAction::PutNotification { name, new, replaces } => {
            put_notification(session, name, new, *replaces).await
        }
        PlannedAction::DeleteNotification(name) => admin_done(
            admin.remove_subscription(SubscriptionRequest { namespace, name: name.clone() }).await,
        ),
        PlannedAction::CreateSchedule(id, new) => {
            let request = api::CreateScheduleRequest {
                namespace,
                schedule_id: id.clone(),
                schedule: Some(new.schedule()),
                initial_patch: None,
                identity: session.identity(),
                request_id: Uuid::new_v4().to_string(),
                memo: Some(Memo { fields: new.memo.clone() }),
                search_attributes: Some(SearchAttributes {
                    indexed_fields: new.attributes.clone(),
                }),
            };
            session.call(&request).await.map(drop)
        }
        PlannedAction::UpdateSchedule(id, new) => {
            // The schedule may have been paused since the plan was made.
            let request = |old| api::UpdateScheduleRequest {
                schedule: Some(new.over(&ScheduleDefinition::of(old)).schedule()),
                memo: Some(Memo { fields: new.memo.clone() }),
                search_attributes: Some(SearchAttributes {
                    indexed_fields: new.attributes.clone(),
                }),
                ..Default::default()
            };
            session.update_schedule(id, request).await
        }
        PlannedAction::DeleteSchedule(id) => session.delete_schedule(id).await,
    }
}

async fn put_notification(
    session: &Session<'_>,
    name: &str,
    new: &Notification,
    replaces: bool,
) -> Result<()> {
    let (mut admin, request) = (session.admin().await?, new.request(session.namespace(), name));
    let mut added = admin.add_subscription(request.clone()).await;
    // The server checks the name last, so the old subscription goes only if the new one is valid.
    if replaces && added.as_ref().is_err_and(|status| status.code() == Code::AlreadyExists) {
        let old = SubscriptionRequest { namespace: session.namespace(), name: name.to_owned() };
        admin_done(admin.remove_subscription(old).await)?;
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
