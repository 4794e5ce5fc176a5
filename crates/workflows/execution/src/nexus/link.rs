//! Links between executions in Nexus form: URLs for an event or a standalone execution. The SDKs define the
//! form, and their handlers read and write it.

use everspan_proto::{
    common::{
        Callback, Link,
        link::{
            Activity, NexusOperation, Variant, Workflow, WorkflowEvent,
            workflow_event::{EventReference, Reference, RequestIdReference},
        },
    },
    enums::EventType,
    history::HistoryEvent,
    nexus_api as nexus,
};
use url::Url;

use crate::convert::camel;

/// Prefix of a link's type. The name of the message follows.
const PACKAGE: &str = "temporal.api.common.v1.Link.";
const TYPE_PREFIX: &str = "EVENT_TYPE_";

/// Supported links: the message name, and the parts of the URL around the IDs.
const KINDS: [(&str, &str, Option<&str>); 4] = [
    ("WorkflowEvent", "workflows", Some("history")),
    ("Workflow", "workflows", None),
    ("Activity", "activities", Some("details")),
    ("NexusOperation", "nexus-operations", Some("details")),
];

/// Converts a link to Nexus form. None if it has no URL form.
#[must_use]
pub fn to_nexus(link: &Link) -> Option<nexus::Link> {
    let (name, namespace, id, run_id) = match link.variant.as_ref()? {
        Variant::WorkflowEvent(l) => ("WorkflowEvent", &l.namespace, &l.workflow_id, &l.run_id),
        Variant::Activity(l) => ("Activity", &l.namespace, &l.activity_id, &l.run_id),
        Variant::NexusOperation(l) => ("NexusOperation", &l.namespace, &l.operation_id, &l.run_id),
        Variant::Workflow(l) => ("Workflow", &l.namespace, &l.workflow_id, &l.run_id),
        // The SDKs define no URLs for these.
        Variant::BatchJob(_) | Variant::Callback(_) => return None,
    };
    let (_, folder, page) = KINDS.into_iter().find(|(known, ..)| *known == name)?;
    let mut url = Url::parse("temporal:///").ok()?;
    let path = ["namespaces", namespace, folder, id, run_id];
    url.path_segments_mut().ok()?.clear().extend(path).extend(page);
    match &link.variant {
        Some(Variant::WorkflowEvent(event)) => refer(&mut url, event.reference.as_ref()),
        Some(Variant::Workflow(Workflow { reason, .. })) if !reason.is_empty() => {
            url.query_pairs_mut().append_pair("reason", reason);
        }
        _ => {}
    }
    Some(nexus::Link { url: url.into(), r#type: format!("{PACKAGE}{name}") })
}

/// Adds the reference to a workflow's event to the URL's query string.
fn refer(url: &mut Url, reference: Option<&Reference>) {
    let kind = |kind: EventType| camel(kind.as_str_name(), TYPE_PREFIX);
    match reference {
        Some(Reference::EventRef(event)) => {
            let mut pairs = url.query_pairs_mut();
            if event.event_id > 0 {
                pairs.append_pair("eventID", &event.event_id.to_string());
            }
            pairs.append_pair("eventType", &kind(event.event_type()));
            pairs.append_pair("referenceType", "EventReference");
        }
        Some(Reference::RequestIdRef(request)) => {
            url.query_pairs_mut()
                .append_pair("eventType", &kind(request.event_type()))
                .append_pair("referenceType", "RequestIdReference")
                .append_pair("requestID", &request.request_id);
        }
        None => {}
    }
}

/// Converts a link from Nexus form. Returns None for an unrecognized link: links are only informational, and must not
/// fail an operation.
#[must_use]
pub fn from_nexus(link: &nexus::Link) -> Option<Link> {
    let url = Url::parse(&link.url).ok().filter(|url| url.scheme() == "temporal")?;
    let decode = |part: &str| {
        let decoded = percent_encoding::percent_decode_str(part).decode_utf8().ok()?;
        Some(decoded.into_owned())
    };
    let parts: Vec<&str> = url.path().trim_start_matches('/').split('/').collect();
    let ["namespaces", namespace, folder, id, run_id, ref rest @ ..] = parts[..] else {
        return None;
    };
    let page = match rest {
        [] => None,
        [page] => Some(*page),
        _ => return None,
    };
    let name = link.r#type.strip_prefix(PACKAGE)?;
    KINDS.contains(&(name, folder, page)).then_some(())?;
    let (namespace, id, run_id) = (decode(namespace)?, decode(id)?, decode(run_id)?);
    let variant = match name {
        "WorkflowEvent" => {
            let reference = Some(reference(&url)?);
            Variant::WorkflowEvent(WorkflowEvent { namespace, workflow_id: id, run_id, reference })
        }
        "Workflow" => {
            let reason = parameter(&url, "reason").unwrap_or_default();
            Variant::Workflow(Workflow { namespace, workflow_id: id, run_id, reason })
        }
        "Activity" => Variant::Activity(Activity { namespace, activity_id: id, run_id }),
        _ => Variant::NexusOperation(NexusOperation { namespace, operation_id: id, run_id }),
    };
    Some(Link { variant: Some(variant) })
}

fn parameter(url: &Url, name: &str) -> Option<String> {
    url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
}

/// Parses the reference to a workflow event from the URL's query string.
fn reference(url: &Url) -> Option<Reference> {
    let value = |name: &str| parameter(url, name);
    let event_type = event_type(&value("eventType")?)? as i32;
    match value("referenceType")?.as_str() {
        "EventReference" => {
            let event_id = value("eventID").map_or(Some(0), |id| id.parse().ok())?;
            Some(Reference::EventRef(EventReference { event_id, event_type }))
        }
        "RequestIdReference" => {
            let request_id = value("requestID").unwrap_or_default();
            Some(Reference::RequestIdRef(RequestIdReference { request_id, event_type }))
        }
        _ => None,
    }
}

/// Parses `WorkflowExecutionStarted` or `EVENT_TYPE_WORKFLOW_EXECUTION_STARTED`.
fn event_type(name: &str) -> Option<EventType> {
    if name.starts_with(TYPE_PREFIX) {
        return EventType::from_str_name(name);
    }
    let mut long = TYPE_PREFIX.to_owned();
    for (at, letter) in name.char_indices() {
        if letter.is_ascii_uppercase() && at > 0 {
            long.push('_');
        }
        long.push(letter.to_ascii_uppercase());
    }
    EventType::from_str_name(&long)
}

/// Merges the links of a request with those of its callbacks, without duplicates. SDKs may send the same link in both.
#[must_use]
pub(crate) fn with_callbacks(mut own: Vec<Link>, callbacks: &[Callback]) -> Vec<Link> {
    for link in callbacks.iter().flat_map(|callback| &callback.links) {
        if !own.contains(link) {
            own.push(link.clone());
        }
    }
    own
}

/// Collects the links of a standalone execution from its events. The links of callbacks are not included.
#[must_use]
pub(crate) fn of_history(events: &[HistoryEvent]) -> Vec<Link> {
    events.iter().flat_map(|event| event.links.clone()).collect()
}

/// A link to an event of a run.
#[must_use]
pub fn to_event(
    namespace: &str,
    workflow_id: &str,
    run_id: &str,
    event_id: i64,
    event_type: EventType,
) -> Link {
    let reference = EventReference { event_id, event_type: event_type as i32 };
    to(namespace, workflow_id, run_id, Reference::EventRef(reference))
}

/// A link to the event that a request caused.
#[must_use]
pub fn to_request(
    namespace: &str,
    workflow_id: &str,
    run_id: &str,
    request_id: &str,
    event_type: EventType,
) -> Link {
    let reference =
        RequestIdReference { request_id: request_id.to_owned(), event_type: event_type as i32 };
    to(namespace, workflow_id, run_id, Reference::RequestIdRef(reference))
}

/// A link to a standalone activity.
#[must_use]
pub fn to_activity(namespace: &str, activity_id: &str, run_id: &str) -> Link {
    let activity = Activity {
        namespace: namespace.to_owned(),
        activity_id: activity_id.to_owned(),
        run_id: run_id.to_owned(),
    };
    Link { variant: Some(Variant::Activity(activity)) }
}

/// A link to a standalone Nexus operation.
#[must_use]
pub fn to_operation(namespace: &str, operation_id: &str, run_id: &str) -> Link {
    let operation = NexusOperation {
        namespace: namespace.to_owned(),
        operation_id: operation_id.to_owned(),
        run_id: run_id.to_owned(),
    };
    Link { variant: Some(Variant::NexusOperation(operation)) }
}

fn to(namespace: &str, workflow_id: &str, run_id: &str, reference: Reference) -> Link {
    let event = WorkflowEvent {
        namespace: namespace.to_owned(),
        workflow_id: workflow_id.to_owned(),
        run_id: run_id.to_owned(),
        reference: Some(reference),
    };
    Link { variant: Some(Variant::WorkflowEvent(event)) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn links_round_trip_through_nexus_urls() {
        let started = EventType::WorkflowExecutionStarted;
        let id = "päck/age 1?%";
        let event = to_event("default", id, "run", 1, started);
        let request = to_request("a b", id, "run", "re&quest=1", started);
        let operation = to_operation("default", id, "run");
        let activity = to_activity("a/b", id, "run");
        let workflow = |reason: &str| {
            let (namespace, run_id) = ("default".into(), "run".into());
            let workflow =
                Workflow { namespace, workflow_id: id.into(), run_id, reason: reason.into() };
            Link { variant: Some(Variant::Workflow(workflow)) }
        };
        for link in [event, request, operation, activity, workflow(""), workflow("a query & more")]
        {
            assert_eq!(from_nexus(&to_nexus(&link).unwrap()).unwrap(), link);
        }
    }

    #[test]
    fn nexus_link_urls_match_sdk_format() {
        let link = to_event("default", "order/7", "run", 5, EventType::NexusOperationScheduled);
        assert_eq!(
            to_nexus(&link).unwrap().url,
            "temporal:///namespaces/default/workflows/order%2F7/run/history?eventID=5&\
             eventType=NexusOperationScheduled&referenceType=EventReference"
        );
        let link = to_nexus(&to_operation("ns", "op/1", "run")).unwrap();
        assert_eq!(link.url, "temporal:///namespaces/ns/nexus-operations/op%2F1/run/details");
        assert_eq!(link.r#type, "temporal.api.common.v1.Link.NexusOperation");
    }

    #[test]
    fn unrecognized_nexus_link_urls_are_ignored() {
        let link = |url: &str| nexus::Link {
            url: url.into(),
            r#type: "temporal.api.common.v1.Link.WorkflowEvent".into(),
        };
        for url in [
            "",
            "https://example.com/a",
            "temporal:///namespaces/a/workflows/b",
            "temporal:///namespaces/a/nexus-operations/b/c/details",
        ] {
            assert_eq!(from_nexus(&link(url)), None);
        }
    }
}
