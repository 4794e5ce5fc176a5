//! The call that makes each change. The server checks the same calls beforehand.

use everspan_admin_api as admin;
use everspan_proto::{
    common::{Memo, SearchAttributes},
    namespace::{NamespaceConfig, UpdateNamespaceInfo},
    operatorservice::{AddSearchAttributesRequest, RemoveSearchAttributesRequest},
    workflowservice as api,
};
use everspan_types::rpc::Request;
use prost::{Message, Name};
use uuid::Uuid;

use super::{limits::QUOTAS, owners, plan::PlannedAction};
use crate::api_client::{error::Result, new_workflow::proto_duration, session::Session};

/// A gRPC path, and the bytes of a request.
pub(super) type EncodedCall = (&'static str, Vec<u8>);

macro_rules! admin_call {
    ($method:literal, $request:expr) => {
        Ok((concat!("/everspan.admin.v1.Admin/", $method), $request.encode_to_vec()))
    };
}

async fn api_call<R: Request + Name>(session: &Session<'_>, request: R) -> Result<EncodedCall> {
    Ok((R::RPC.path, session.encode(&request).await?))
}

/// The update of a schedule needs its latest state, so this returns the call that would create it.
pub(super) async fn encode(session: &Session<'_>, action: &PlannedAction) -> Result<EncodedCall> {
    let namespace = session.namespace();
    match action {
        PlannedAction::CreateNamespace(settings) => {
            let request = api::RegisterNamespaceRequest {
                namespace,
                description: settings.description.clone().unwrap_or_default(),
                owner_email: settings.email.clone().unwrap_or_default(),
                data: settings.api_data(),
                workflow_execution_retention_period: proto_duration(settings.retention),
                ..Default::default()
            };
            api_call(session, request).await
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
            let (update_info, config) = (Some(info), Some(config));
            api_call(
                session,
                api::UpdateNamespaceRequest {
                    namespace,
                    update_info,
                    config,
                    ..Default::default()
                },
            )
            .await
        }
        PlannedAction::ListOwnedParts(owner, parts) => {
            let data = [owners::data_entry(owner, parts)].into();
            let update_info = Some(UpdateNamespaceInfo { data, ..Default::default() });
            api_call(
                session,
                api::UpdateNamespaceRequest { namespace, update_info, ..Default::default() },
            )
            .await
        }
        PlannedAction::AddAttribute(name, kind) => {
            let search_attributes = [(name.clone(), *kind)].into();
            api_call(session, AddSearchAttributesRequest { namespace, search_attributes }).await
        }
        PlannedAction::DeleteAttribute(name) => {
            let search_attributes = vec![name.clone()];
            api_call(session, RemoveSearchAttributesRequest { namespace, search_attributes }).await
        }
        PlannedAction::SetQuota(name, limit) => {
            let mut set = admin::Limits::default();
            for (_, field) in QUOTAS.iter().filter(|(known, _)| known == name) {
                *field(&mut set) = *limit;
            }
            let (set, reset) = (Some(set), Vec::from_iter(limit.is_none().then(|| name.clone())));
            admin_call!(
                "SetNamespaceLimits",
                admin::SetNamespaceLimitsRequest { namespace, set, reset }
            )
        }
        PlannedAction::SetLimit(request) => {
            admin_call!(
                "SetConcurrencyLimit",
                admin::SetConcurrencyLimitRequest { namespace, ..request.clone() }
            )
        }
        PlannedAction::DeleteLimit(scope) => {
            let request = admin::RemoveConcurrencyLimitRequest {
                namespace,
                scope: Some(scope.into()),
                number: 0,
            };
            admin_call!("RemoveConcurrencyLimit", request)
        }
        PlannedAction::UpdateTaskQueue(name, retries) => {
            let (task_queue, retry_lost_activities) = (name.clone(), Some(*retries));
            let request =
                admin::UpdateTaskQueueRequest { namespace, task_queue, retry_lost_activities };
            admin_call!("UpdateTaskQueue", request)
        }
        PlannedAction::PutNotification { name, new, replaces } => {
            admin_call!("AddSubscription", new.request(namespace, name, *replaces))
        }
        PlannedAction::DeleteNotification(name) => {
            admin_call!(
                "RemoveSubscription",
                admin::SubscriptionRequest { namespace, name: name.clone() }
            )
        }
        PlannedAction::CreateSchedule(id, new) | PlannedAction::UpdateSchedule(id, new) => {
            let request = api::CreateScheduleRequest {
                namespace,
                schedule_id: id.clone(),
                schedule: Some(new.schedule()),
                initial_patch: None,
                identity: session.identity(),
                request_id: Uuid::new_v4().to_string(),
                memo: Some(Memo { fields: new.marked_memo() }),
                search_attributes: Some(SearchAttributes {
                    indexed_fields: new.attributes.clone(),
                }),
            };
            api_call(session, request).await
        }
        PlannedAction::DeleteSchedule(id) => {
            let (schedule_id, identity) = (id.clone(), session.identity());
            api_call(session, api::DeleteScheduleRequest { namespace, schedule_id, identity }).await
        }
    }
}
