//! The limits on payloads and histories in `everspan limits`.

use everspan_admin_api::{
    Limits, ListNamespaceLimitsRequest, NamespaceLimits, SetNamespaceLimitsRequest,
};
use everspan_client::{
    connect::{Client, NodeArgs, user_message},
    output::{cells, table},
};
use everspan_types::amount::exact_size;

use crate::{
    backup::progress::inform, confirm::CommandTarget, plural::pluralize, retention::Counter,
};

const FIELDS: [&str; 3] = ["payload_bytes", "history_bytes", "history_events"];

/// In the order of [`FIELDS`].
fn sizes(limits: Option<Limits>) -> [Option<u64>; 3] {
    let limits = limits.unwrap_or_default();
    [limits.payload_bytes, limits.history_bytes, limits.history_events]
}

/// Asks before a change that can terminate runs.
pub(super) async fn prepare(
    client: &mut Client,
    node: &NodeArgs,
    request: &SetNamespaceLimitsRequest,
    yes: bool,
) -> Result<(), String> {
    let (set, reset) =
        (sizes(request.set), FIELDS.map(|field| request.reset.iter().any(|name| name == field)));
    if set == [None; 3] && reset == [false; 3] {
        return Ok(());
    }
    let list = ListNamespaceLimitsRequest {
        namespace: request.namespace.clone(),
        include_defaults: false,
    };
    let found = client.list_namespace_limits(list).await.map_err(user_message)?.into_inner();
    let before = found.namespaces.into_iter().next().unwrap_or_default();
    let (own, in_force) = (sizes(before.own), sizes(before.in_force));
    if set[0].is_some_and(|new| Some(new) != in_force[0]) || (reset[0] && own[0].is_some()) {
        inform(
            "SDKs read the payload limit when they start, so restart the workers after this change.",
        );
    }
    // The server refuses 0.
    let is_lower = |n: usize| set[n].is_some_and(|new| new > 0 && Some(new) < in_force[n]);
    let may_fall = |n: usize| is_lower(n) || (reset[n] && own[n].is_some());
    if !(0..3).any(may_fall) {
        return Ok(());
    }
    let connection = node.connection(false).await.map_err(|e| e.to_string())?;
    let running = count_running(&Counter(connection), &request.namespace).await;
    let action = match ((1..3).any(may_fall), may_fall(0)) {
        (false, _) if running == Some(0) => return Ok(()),
        (false, _) => "Terminate or block any run that sends a payload above the new limit",
        (true, false) => "Terminate any run above the new history limits at its next event",
        (true, true) => "Terminate any run above the new history or payload limits",
    };
    let target = CommandTarget::cluster(client, node).await.namespace(&request.namespace);
    target.confirm(&format!("{action} ({})", running_text(running)), yes)
}

/// The number of open executions, which a lower size limit puts at risk. None if they cannot be counted.
pub(crate) async fn count_running(counter: &Counter, namespace: &str) -> Option<u64> {
    everspan_rpcs::counts::runs(counter, namespace, "CloseTime IS NULL").await
}

/// The result of [`count_running`] in words.
pub(crate) fn running_text(count: Option<u64>) -> String {
    let runs = |count| format!("{} in all", pluralize(count, "open run"));
    count.map_or("an unknown number of open runs".into(), runs)
}

/// A table of the namespaces with their own size limits, after an empty line. Empty if there is none.
pub(super) fn format_size_limits(namespaces: &[NamespaceLimits]) -> String {
    let mut rows = vec![cells(["NAMESPACE", "PAYLOAD BYTES", "HISTORY BYTES", "HISTORY EVENTS"])];
    for namespace in namespaces.iter().filter(|namespace| sizes(namespace.own) != [None; 3]) {
        let (own, in_force) = (sizes(namespace.own), sizes(namespace.in_force));
        let cell = |n: usize, shown: fn(u64) -> String| match own[n] {
            Some(own) => shown(own),
            None => format!("default: {}", shown(in_force[n].unwrap_or(0))),
        };
        let events = cell(2, |count| count.to_string());
        rows.push(cells([
            &namespace.namespace,
            &cell(0, exact_size),
            &cell(1, exact_size),
            &events,
        ]));
    }
    if rows.len() == 1 { String::new() } else { format!("\n{}", table(&rows)) }
}
