//! Lets the server judge a plan before its first change.

use std::collections::BTreeMap;

use everspan_admin_api::{CallProblem, CheckCallsRequest, PlannedCall};
use everspan_client::terminal::escape;
use tonic::Code;

use super::{
    calls,
    plan::{ApplyPlan, PlannedAction},
};
use crate::api_client::{
    error::{ClientError, Result},
    session::Session,
};

/// Bytes of schedules after which a request is sent, and the next begins.
const SCHEDULE_BYTES_MAX: usize = 256 << 10;
/// Most problems that are printed.
const PRINTED_MAX: usize = 10;

/// The messages by the change's position and by whether it lacks a role.
type Problems = BTreeMap<(usize, bool), String>;

/// Fails if the server would reject a change. A dry run only warns of missing roles, since it often has fewer.
pub(super) async fn check(
    session: &Session<'_>,
    plan: &mut ApplyPlan,
    is_dry_run: bool,
) -> Result<()> {
    let problems = match find_problems(session, plan).await {
        // A schedule can be larger than the requests of the admin service.
        Err(error)
            if [Code::Unimplemented, Code::OutOfRange]
                .into_iter()
                .any(|code| error.has_code(code)) =>
        {
            plan.warnings.push(
                "this server cannot check the plan, so it may reject a change halfway".into(),
            );
            return Ok(());
        }
        problems => problems?,
    };
    let (mut denied, mut refused) = (Vec::new(), Vec::new());
    for ((index, is_denied), message) in problems {
        let change = &plan.changes[index];
        let line = format!("cannot {} the {}: {message}", change.verb, change.subject);
        if is_denied && is_dry_run { &mut denied } else { &mut refused }.push(line);
    }
    plan.warnings
        .extend(shortened(denied).into_iter().map(|line| format!("these credentials {line}")));
    if refused.is_empty() {
        return Ok(());
    }
    let lines: String =
        shortened(refused).iter().map(|line| format!("{}\n", escape(line))).collect();
    Err(ClientError::Outcome(format!("{lines}The namespace {} is unchanged", session.namespace())))
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    let others = lines.len().saturating_sub(PRINTED_MAX);
    lines.truncate(PRINTED_MAX);
    lines.extend((others > 0).then(|| format!("cannot make {others} more changes")));
    lines
}

/// Each request has some of the schedules, and all other changes, on which they may depend.
async fn find_problems(session: &Session<'_>, plan: &ApplyPlan) -> Result<Problems> {
    let (mut others, mut groups, mut bytes) = (Vec::new(), vec![Vec::new()], 0);
    for (index, change) in plan.changes.iter().enumerate() {
        // Only a dry run gets here without the URL, and it has warned of that.
        if matches!(&change.action, PlannedAction::PutNotification { new, .. } if new.url.is_none())
        {
            continue;
        }
        let (path, request) = calls::encode(session, &change.action).await?;
        let call = PlannedCall { method: path.into(), request };
        if !change.is_of_schedule() {
            others.push((index, call));
            continue;
        }
        if bytes > SCHEDULE_BYTES_MAX {
            groups.push(Vec::new());
            bytes = 0;
        }
        bytes += call.method.len() + call.request.len();
        groups.last_mut().expect("it begins with one").push((index, call));
    }
    let (mut admin, mut problems) =
        (session.admin().await?.max_decoding_message_size(usize::MAX), Problems::new());
    for group in groups {
        let all: BTreeMap<_, _> = others.iter().cloned().chain(group).collect();
        let (indexes, calls): (Vec<_>, _) = all.into_iter().unzip();
        let reply =
            admin.check_calls(CheckCallsRequest { namespace: session.namespace(), calls }).await;
        for CallProblem { index, message, is_denied } in
            reply.map_err(ClientError::Call)?.into_inner().problems
        {
            problems
                .extend(indexes.get(index as usize).map(|index| ((*index, is_denied), message)));
        }
    }
    Ok(problems)
}
