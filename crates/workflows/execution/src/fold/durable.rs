//! The part of a state that the history determines, for tests that compare it with the stored state.

use std::collections::BTreeMap;

use everspan_proto::common::Callback;
use everspan_types::failure;

use crate::state::{
    Child, ExternalRequest, State, UserTimer, failing, pause, priority, problems,
    update::UpdateRecord,
};

/// The part of a state that the history determines. It leaves out what workers do between events (attempts,
/// heartbeats, started marks, offers), and what operators do to activities (pauses, resets, options, and with
/// them the start of their timeouts). It also leaves out the request IDs for deduplication, and the
/// bookkeeping of the workflow task.
#[derive(Debug, PartialEq)]
pub struct Durable {
    head: String,
    activities: BTreeMap<i64, String>,
    timers: BTreeMap<String, UserTimer>,
    children: BTreeMap<i64, Child>,
    external_signals: BTreeMap<i64, ExternalRequest>,
    external_cancels: BTreeMap<i64, ExternalRequest>,
    nexus: BTreeMap<i64, String>,
    callbacks: Vec<Callback>,
    updates: BTreeMap<String, UpdateRecord>,
}

/// Extracts the [`Durable`] part of a state.
#[must_use]
pub fn durable(state: &State) -> Durable {
    let i = &state.info;
    let sorted = |fields: &std::collections::HashMap<String, everspan_proto::common::Payload>| {
        fields
            .iter()
            .filter(|(k, _)| {
                !["BuildIds", failing::ATTRIBUTE, pause::ATTRIBUTE, problems::ATTRIBUTE]
                    .contains(&k.as_str())
                    && !priority::ATTRIBUTES.contains(&k.as_str())
                    && k.as_str() != crate::state::import::MODE_ATTRIBUTE
                    && k.as_str() != crate::state::permits::REPLACED_BY
                    && !failure::ATTRIBUTES.contains(&k.as_str())
            })
            .map(|(k, v)| format!("{k}={v:?}"))
            .collect::<std::collections::BTreeSet<_>>()
    };
    let attached: Vec<_> = state.attached_requests.iter().map(|(id, _)| id).collect();
    Durable {
        head: format!(
            "{:?}",
            (
                (&i.workflow_type, &i.task_queue, i.execution_timeout, i.run_timeout),
                (i.task_timeout, i.start_time, i.execution_time, i.execution_expiration),
                (i.run_expiration, i.attempt, &i.retry_policy, i.status, i.close_time),
                (sorted(&i.memo.fields), sorted(&i.search_attributes.indexed_fields)),
                (i.next_event_id, i.previous_started_event_id, i.cancel_requested),
                (i.signal_count, &i.user_metadata, &i.priority),
                (&i.continued_run_id, &i.new_run_id, &i.root, &i.cron_schedule),
                (&i.paused, i.is_auto_upgrade, attached),
                (&state.versioning.pin, &state.versioning.version, state.versioning.behavior),
                &*state.time_skipping,
            )
        ),
        activities: state
            .activities
            .iter()
            // If a completion both cancels an activity and closes the run, the activity disappears without an
            // event.
            .filter(|(_, a)| state.is_running() || !a.cancel_requested)
            .map(|(id, a)| {
                let text = format!(
                    "{:?}",
                    (
                        (&a.activity_id, &a.activity_type),
                        (a.cancel_requested, a.cancel_requested_event_id),
                    )
                );
                (*id, text)
            })
            .collect(),
        timers: state.timers.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
        children: state.children.iter().map(|(k, v)| (*k, v.clone())).collect(),
        external_signals: state.external_signals.iter().map(|(k, v)| (*k, v.clone())).collect(),
        external_cancels: state.external_cancels.iter().map(|(k, v)| (*k, v.clone())).collect(),
        nexus: state
            .nexus
            .iter()
            .map(|(id, o)| {
                let cancel = o.cancel.as_ref().map(|cancel| cancel.requested_event_id);
                let text = format!(
                    "{:?}",
                    (
                        (&o.endpoint, &o.service, &o.operation, &o.request_id, &o.token),
                        (o.scheduled_time, o.started_time, cancel),
                    )
                );
                (*id, text)
            })
            .collect(),
        callbacks: state.callbacks.values().map(|c| c.callback.clone()).collect(),
        updates: state.updates.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
    }
}
