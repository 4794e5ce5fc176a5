//! Counts what the changes of a plan would destroy, and checks what only the server can tell.

use everspan_admin_api::{
    ListConcurrencyLimitsRequest, ListNamespaceLimitsRequest, SetConcurrencyLimitRequest,
};
use everspan_api_json::visit::MessagePayloads;
use everspan_calendar::Spec;
use everspan_proto::schedule::Schedule;
use everspan_types::concurrency::{RATES_UNSUPPORTED, SEVERAL_RATES_UNSUPPORTED};
use prost::Message;
use tonic::Code;

use super::{
    limits::QUOTAS,
    plan::{ApplyPlan, PlannedAction},
};
use crate::{
    api_client::{
        error::{ClientError, Result},
        printer,
        session::Session,
    },
    plural::pluralize,
    retention::{ApiClient, count_runs, expired_runs},
};

/// The encodings of the SDKs' own converters. A codec has made any other.
const PLAIN_ENCODINGS: [&str; 5] =
    ["json/plain", "json/protobuf", "binary/plain", "binary/protobuf", "binary/null"];

/// Adds each change's effect.
pub(super) async fn add(
    session: &Session<'_>,
    plan: &mut ApplyPlan,
    is_dry_run: bool,
) -> Result<()> {
    let is_new = plan
        .changes
        .iter()
        .any(|change| matches!(change.action, PlannedAction::CreateNamespace(_)));
    for change in &mut plan.changes {
        check(session, &change.action, is_dry_run)?;
        change.effect = match &change.action {
            PlannedAction::UpdateNamespace { settings, old }
                if settings.periods().is_shorter_than(*old) =>
            {
                let mut client = ApiClient::new(session.connection().await?);
                Some(format!(
                    "delete {}",
                    expired_runs(&mut client, &session.namespace(), settings.periods()).await
                ))
            }
            PlannedAction::SetQuota(name, limit) if !is_new && name.starts_with("history_") => {
                lowered_history(session, name, *limit).await?
            }
            PlannedAction::SetLimit(request) if !is_new => replaced_runs(session, request).await?,
            PlannedAction::DeleteAttribute(name) => {
                let mut client = ApiClient::new(session.connection().await?);
                match count_runs(
                    &mut client,
                    &session.namespace(),
                    &format!("`{name}` IS NOT NULL"),
                )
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
            _ => None,
        };
    }
    Ok(())
}

fn check(session: &Session<'_>, action: &PlannedAction, is_dry_run: bool) -> Result<()> {
    match action {
        PlannedAction::PutNotification { name, new, .. } if new.url.is_none() => {
            let mistake =
                format!("the notification {name} needs its URL in the variable {}", new.variable);
            if !is_dry_run {
                return Err(ClientError::Input(mistake));
            }
            printer::warn(&mistake);
        }
        PlannedAction::CreateSchedule(id, new) | PlannedAction::UpdateSchedule(id, new) => {
            let schedule = new.schedule();
            if session.has_codec() && is_encoded(&schedule) {
                let mistake = format!(
                    "the schedule {id} has an encoded payload: apply this file without a codec"
                );
                return Err(ClientError::Input(mistake));
            }
            let spec = Spec::compile(&schedule.spec.unwrap_or_default());
            if spec.is_ok_and(|spec| spec.next(id, everspan_clock::now()) == Ok(None)) {
                printer::warn(&format!(
                    "the schedule {id} has no future time, so it runs only when it is triggered"
                ));
            }
        }
        _ => {}
    }
    Ok(())
}

fn is_encoded(schedule: &Schedule) -> bool {
    let payloads = MessagePayloads::of::<Schedule>(&schedule.encode_to_vec())
        .and_then(|mut all| all.payloads());
    let mut encodings = payloads
        .into_iter()
        .flatten()
        .filter_map(|mut payload| payload.metadata.remove("encoding"));
    encodings.any(|encoding| !PLAIN_ENCODINGS.iter().any(|plain| encoding == plain.as_bytes()))
}

/// Lists do not have the sizes of open runs, so this cannot count them.
async fn lowered_history(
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
    Ok((limit < old).then(|| format!("terminate any run above the new {name}")))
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
    let by_type = change.scope.as_ref().is_some_and(|scope| !scope.activity_type.is_empty());
    if change.needs_several_rates() && !found.supports_several_rates {
        return Err(ClientError::Input(SEVERAL_RATES_UNSUPPORTED.into()));
    }
    if (change.rate.is_some() || counts || by_type) && !found.supports_rates {
        return Err(ClientError::Input(RATES_UNSUPPORTED.into()));
    }
    Ok(found.replacement().filter(|_| counts).map(|action| action.to_lowercase()))
}
