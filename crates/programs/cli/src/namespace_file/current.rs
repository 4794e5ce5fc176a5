//! Reads a namespace from the server.

use std::collections::BTreeMap;

use everspan_admin_api::{
    ExpectedUrl, ListConcurrencyLimitsRequest, ListNamespaceLimitsRequest,
    ListSubscriptionsRequest, ListTaskQueueSettingsRequest,
};
use everspan_proto::{
    enums::ArchivalState,
    operatorservice::ListSearchAttributesRequest,
    schedule::ScheduleListEntry,
    workflowservice::{DescribeNamespaceRequest, DescribeScheduleRequest},
};
use everspan_types::{
    expected_duration, link_template,
    retention::{COMPLETED_KEY, Retention},
};
use futures::{StreamExt, TryStreamExt, stream};
use tonic::Code;

use super::{
    definition::{Definition, Settings},
    encodings::PayloadCounts,
    limits::{ConcurrencyLimit, QUOTAS},
    notifications::Notification,
    owners::{self, OwnedParts},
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
    /// All its schedules, by ID.
    pub(super) listed_schedules: BTreeMap<String, ListedSchedule>,
    pub(super) owned_parts: OwnedParts,
    /// True if the server lacks Everspan's admin service, as Temporal's does.
    pub(super) is_other_server: bool,
    /// True if the codec has decoded a payload of a schedule.
    pub(super) has_decoded: bool,
}

#[derive(Debug)]
pub(super) struct ListedSchedule {
    pub(super) owner: Option<String>,
    pub(super) workflow_type: String,
    pub(super) is_paused: bool,
}

impl ListedSchedule {
    fn of(entry: ScheduleListEntry) -> (String, Self) {
        let (memo, info) = (entry.memo.unwrap_or_default(), entry.info.unwrap_or_default());
        let schedule = Self {
            owner: memo.fields.get(owners::MEMO_KEY).map(owners::name_in),
            workflow_type: info.workflow_type.unwrap_or_default().name,
            is_paused: info.paused,
        };
        (entry.schedule_id, schedule)
    }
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
            Err(status) if status.code() == Code::PermissionDenied => Err(ClientError::Outcome(
                format!("cannot read {part}: {}", ClientError::Call(status)),
            )),
            reply => Ok(Some(reply.map_err(ClientError::Call)?.into_inner())),
        }
    }
}

pub(super) async fn fetch(
    session: &Session<'_>,
    scope: FetchScope<'_>,
) -> Result<CurrentNamespace> {
    let (namespace, is_other_server) = (|| session.namespace(), is_other_server(session).await?);
    let unsupported =
        scope.desired.filter(|_| is_other_server).map(Definition::extensions).unwrap_or_default();
    if !unsupported.is_empty() {
        return Err(ClientError::Input(format!(
            "the server at {} is not Everspan, and does not support {}",
            session.address(),
            unsupported.join(", ")
        )));
    }
    let described = match session
        .call(&DescribeNamespaceRequest { namespace: namespace(), ..Default::default() })
        .await
    {
        Err(error) if error.has_code(Code::NotFound) && scope.desired.is_some() => {
            return Ok(CurrentNamespace { is_other_server, ..CurrentNamespace::default() });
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
            && !owners::is_data_key(key)
            && link_template::name_of(key).is_none()
            && expected_duration::type_of(key).is_none()
    };
    let durations =
        expected_duration::all(&info.data).map(|(name, time)| (name.to_owned(), Some(time)));
    let owned_parts = OwnedParts::of(&info.data);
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
    if !is_other_server {
        fetch_admin_parts(session, scope, &mut definition).await?;
    }
    let listed_schedules: BTreeMap<_, _> =
        session.list_schedules("").await?.into_iter().map(ListedSchedule::of).collect();
    let ids: Vec<&String> = scope
        .desired
        .map_or(listed_schedules.keys().collect(), |file| file.schedules.keys().collect());
    let describe =
        async |id: &String| Ok::<_, ClientError>((id.clone(), fetch_schedule(session, id).await?));
    let (mut found, mut has_decoded) =
        (stream::iter(ids).map(describe).buffer_unordered(CALLS_AT_ONCE), false);
    while let Some((id, described)) = found.try_next().await? {
        has_decoded |= described.as_ref().is_some_and(|(_, is_decoded)| *is_decoded);
        match described.map(|(schedule, _)| schedule) {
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
        listed_schedules,
        owned_parts,
        is_other_server,
        has_decoded,
    })
}

async fn is_other_server(session: &Session<'_>) -> Result<bool> {
    let request =
        ListNamespaceLimitsRequest { namespace: session.namespace(), include_defaults: false };
    let reply = session.admin().await?.list_namespace_limits(request).await;
    Ok(reply.is_err_and(|status| status.code() == Code::Unimplemented))
}

/// The schedule if it exists, and whether the codec has decoded a payload of it.
async fn fetch_schedule(
    session: &Session<'_>,
    id: &str,
) -> Result<Option<(ScheduleDefinition, bool)>> {
    let request =
        DescribeScheduleRequest { namespace: session.namespace(), schedule_id: id.to_owned() };
    let stored = match session.call_without_decoding(&request).await {
        Err(error) if error.has_code(Code::NotFound) => return Ok(None),
        stored => stored?,
    };
    if !session.has_codec() {
        return Ok(Some((ScheduleDefinition::of(stored), false)));
    }
    let (counts, decoded) = (PayloadCounts::of(&stored), session.convert("decode", stored).await?);
    let is_decoded = PayloadCounts::of(&decoded).encoded < counts.encoded;
    // A codec may leave some payloads as they are, such as small ones.
    let is_stored_plain = counts.plain > 0
        && PayloadCounts::of(&session.convert("encode", decoded.clone()).await?).plain
            < counts.plain;
    let mut schedule = ScheduleDefinition::of(decoded);
    schedule.is_stored_plain = is_stored_plain;
    Ok(Some((schedule, is_decoded)))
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
    let reply = admin.list_task_queue_settings(request).await;
    let found = scope.skip_if_denied(reply, "[task_queues]", is_declared)?;
    let queues = found.unwrap_or_default().task_queues.into_iter();
    into.task_queues =
        queues.map(|queue| (queue.task_queue, queue.retry_lost_activities)).collect();

    let declared = scope.desired.into_iter().flat_map(|file| &file.notifications);
    let urls: Vec<_> = declared
        .filter_map(|(name, one)| Some(ExpectedUrl { name: name.clone(), url: one.url.clone()? }))
        .collect();
    let reply = admin
        .list_subscriptions(ListSubscriptionsRequest { namespace: namespace(), urls: urls.clone() })
        .await;
    let found =
        scope.skip_if_denied(reply, "[notifications]", |file| !file.notifications.is_empty())?;
    let found = found.unwrap_or_default();
    into.notifications = found
        .subscriptions
        .into_iter()
        .map(|info| (info.name.clone(), Notification::of(info)))
        .collect();
    for (expected, is_same) in urls.iter().zip(found.url_matches) {
        if let Some(stored) = into.notifications.get_mut(&expected.name) {
            stored.has_same_url = Some(is_same);
        }
    }
    Ok(())
}
