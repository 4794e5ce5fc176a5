//! Reads a namespace from the server.

use std::collections::BTreeSet;

use everspan_admin_api::{
    ListConcurrencyLimitsRequest, ListNamespaceLimitsRequest, ListSubscriptionsRequest,
    ListTaskQueueSettingsRequest,
};
use everspan_proto::{
    enums::ArchivalState, operatorservice::ListSearchAttributesRequest,
    workflowservice::DescribeNamespaceRequest,
};
use everspan_types::{
    expected_duration, link_template,
    retention::{COMPLETED_KEY, Retention},
};
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Code;

use super::{
    definition::{Definition, Settings},
    limits::{ConcurrencyLimit, QUOTAS},
    notifications::Notification,
    schedules::ScheduleDefinition,
};
use crate::api_client::{
    error::{ClientError, Result},
    printer,
    session::Session,
};

/// Calls about schedules that run at once.
pub(super) const CALLS_AT_ONCE: usize = 16;

/// How much to read.
#[derive(Clone, Copy)]
pub(super) struct FetchScope<'s> {
    /// The file to compare with. With one, the namespace need not exist.
    pub(super) desired: Option<&'s Definition>,
    /// True if a part that cannot be read deserves a warning, although the file lacks it.
    pub(super) is_whole: bool,
}

#[derive(Debug, Default)]
pub(super) struct CurrentNamespace {
    pub(super) exists: bool,
    pub(super) is_archived: bool,
    /// When it is compared with a file, it has only that file's schedules.
    pub(super) definition: Definition,
    pub(super) schedule_ids: BTreeSet<String>,
}

impl FetchScope<'_> {
    /// A part that needs more roles than the caller has is skipped, unless the file has it.
    fn skip_if_denied<T>(
        self,
        reply: std::result::Result<tonic::Response<T>, tonic::Status>,
        part: &str,
        is_declared: fn(&Definition) -> bool,
    ) -> Result<Option<T>> {
        match reply {
            Err(status)
                if status.code() == Code::PermissionDenied
                    && !self.desired.is_some_and(is_declared) =>
            {
                if self.is_whole {
                    printer::warn(&format!("skipped {part}, which these credentials may not read"));
                }
                Ok(None)
            }
            reply => Ok(Some(reply.map_err(ClientError::Call)?.into_inner())),
        }
    }
}

pub(super) async fn fetch(
    session: &Session<'_>,
    scope: FetchScope<'_>,
) -> Result<CurrentNamespace> {
    let namespace = || session.namespace();
    let described = match session
        .call(&DescribeNamespaceRequest { namespace: namespace(), ..Default::default() })
        .await
    {
        Err(error) if error.has_code(Code::NotFound) && scope.desired.is_some() => {
            return Ok(CurrentNamespace::default());
        }
        described => described?,
    };
    let retention = Retention::from_description(&described);
    let (info, config) =
        (described.namespace_info.unwrap_or_default(), described.config.unwrap_or_default());
    let links = info.data.iter().filter_map(|(key, template)| {
        Some((link_template::name_of(key)?.to_owned(), template.clone()))
    });
    let is_custom = |key: &str| {
        key != COMPLETED_KEY
            && link_template::name_of(key).is_none()
            && expected_duration::type_of(key).is_none()
    };
    let durations =
        expected_duration::all(&info.data).map(|(name, time)| (name.to_owned(), Some(time)));
    let settings = Settings {
        expected_durations: durations.collect(),
        links: links.filter(|(_, template)| !template.is_empty()).collect(),
        description: Some(info.description).filter(|text| !text.trim().is_empty()),
        email: Some(info.owner_email).filter(|text| !text.trim().is_empty()),
        retention: Some(retention.closed),
        retention_completed: retention.completed.map(Some),
        data: info.data.into_iter().filter(|(key, _)| is_custom(key)).collect(),
    };
    let attributes = session.call(&ListSearchAttributesRequest { namespace: namespace() }).await?;
    let mut definition = Definition {
        settings,
        attributes: attributes.custom_attributes.into_iter().collect(),
        ..Default::default()
    };
    fetch_admin_parts(session, scope, &mut definition).await?;
    let listed = session.list_schedules("").await?;
    let schedule_ids: BTreeSet<String> =
        listed.into_iter().map(|entry| entry.schedule_id).collect();
    let ids: Vec<&String> =
        scope.desired.map_or(schedule_ids.iter().collect(), |file| file.schedules.keys().collect());
    let describe =
        async |id: &String| Ok::<_, ClientError>((id.clone(), session.find_schedule(id).await?));
    let mut found = stream::iter(ids).map(describe).buffer_unordered(CALLS_AT_ONCE);
    while let Some((id, described)) = found.try_next().await? {
        match described.map(ScheduleDefinition::of) {
            Some(empty) if !empty.has_workflow() && scope.desired.is_none() => {
                printer::warn(&format!("skipped the schedule {id}, which starts no workflow"));
            }
            schedule => definition.schedules.extend(schedule.map(|schedule| (id, schedule))),
        }
    }
    drop(found);
    let archival = [config.history_archival_state(), config.visibility_archival_state()];
    Ok(CurrentNamespace {
        exists: true,
        is_archived: archival.contains(&ArchivalState::Enabled),
        definition,
        schedule_ids,
    })
}

async fn fetch_admin_parts(
    session: &Session<'_>,
    scope: FetchScope<'_>,
    into: &mut Definition,
) -> Result<()> {
    let (mut admin, namespace) =
        (session.admin().await?.max_decoding_message_size(usize::MAX), || session.namespace());

    let reply = admin
        .list_namespace_limits(ListNamespaceLimitsRequest {
            namespace: namespace(),
            include_defaults: false,
        })
        .await;
    let found = scope.skip_if_denied(reply, "[limits]", |file| !file.quotas.is_empty())?;
    let mut own = found.and_then(|found| found.namespaces.first()?.own).unwrap_or_default();
    into.quotas = QUOTAS
        .iter()
        .filter_map(|(name, field)| Some(((*name).to_owned(), (*field(&mut own))?)))
        .collect();

    let reply = admin
        .list_concurrency_limits(ListConcurrencyLimitsRequest {
            namespace: namespace(),
            ..Default::default()
        })
        .await;
    let found =
        scope.skip_if_denied(reply, "[[concurrency_limits]]", |file| !file.limits.is_empty())?;
    for limit in found.unwrap_or_default().limits {
        match limit.scope.clone().unwrap_or_default().read() {
            Ok(scope) => _ = into.limits.insert(scope, ConcurrencyLimit::of(&limit)),
            Err(_) => printer::warn(&format!("skipped the limit on {}", limit.description)),
        }
    }

    let request = ListTaskQueueSettingsRequest { namespace: namespace(), ..Default::default() };
    let is_declared = |file: &Definition| !file.task_queues.is_empty();
    let found = match admin.list_task_queue_settings(request).await {
        // Earlier releases have no such settings.
        Err(status)
            if status.code() == Code::Unimplemented && !scope.desired.is_some_and(is_declared) =>
        {
            None
        }
        reply => scope.skip_if_denied(reply, "[task_queues]", is_declared)?,
    };
    let queues = found.unwrap_or_default().task_queues.into_iter();
    into.task_queues =
        queues.map(|queue| (queue.task_queue, queue.retry_lost_activities)).collect();

    let reply = admin.list_subscriptions(ListSubscriptionsRequest { namespace: namespace() }).await;
    let found =
        scope.skip_if_denied(reply, "[notifications]", |file| !file.notifications.is_empty())?;
    let subscriptions = found.unwrap_or_default().subscriptions.into_iter();
    into.notifications =
        subscriptions.map(|info| (info.name.clone(), Notification::of(info))).collect();
    Ok(())
}
