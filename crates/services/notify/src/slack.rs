//! One Slack message for many events, with a line for each cause.

use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

use everspan_proto::enums::WorkflowExecutionStatus as Status;
use everspan_types::{
    Time,
    failure::FailureRecord,
    filter::quote,
    notification::{Notification, NotificationSubject, NotifyOn, Subscription, WorkflowClose},
};
use everspan_visibility::status_name;
use serde_json::json;
use uuid::Uuid;

use crate::{
    filter::{narrow_to_subscription, status_of},
    links::PageLinks,
    webhook::rfc3339,
};

pub(crate) const LINES_MAX: usize = 10;
/// The length at which one text of a user is cut, after escaping. A line has at most four.
const TEXT_MAX: usize = 300;
const SLACK_ORIGIN: &str = "https://hooks.slack.com";
const SLACK_MESSAGE_MAX: usize = 40_000;
/// The longest message for all other receivers. This is Discord's limit.
const MESSAGE_MAX: usize = 2_000;

/// The length in UTF-16 units, which is never less than the number of characters.
fn length(text: &str) -> usize {
    text.encode_utf16().count()
}

/// Events with the same key share a line.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LineKey {
    Gap,
    Own(Uuid),
    Closed { kind: NotifyOn, workflow_type: String, cause: Option<String> },
}

impl LineKey {
    pub(crate) fn of(event: &Notification) -> Self {
        match &event.subject {
            NotificationSubject::Closed(run) => Self::Closed {
                kind: run.kind,
                workflow_type: run.workflow_type.clone(),
                cause: run.failure.as_ref().map(|failure| failure.cause.clone()),
            },
            NotificationSubject::Gap(_) => Self::Gap,
            NotificationSubject::Stuck { .. } | NotificationSubject::Test => Self::Own(event.id),
        }
    }
}

/// A user's text on one line, without mentions and without links that hide their target.
fn escape(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            _ if length(&out) >= TEXT_MAX => return out + "…",
            '&' => out += "&amp;",
            '<' => out += "&lt;",
            '>' => out += "&gt;",
            // Other chats take Slack's form, and find mentions in plain text.
            '@' => out += "@\u{200b}",
            '`' => out.push('\''),
            _ if c.is_control() => out.push(' '),
            _ => out.push(c),
        }
    }
    out
}

fn many(count: u64, one: &str) -> String {
    format!("{count} {one}{}", if count == 1 { "" } else { "s" })
}

fn was_terminated(run: &WorkflowClose) -> bool {
    run.failure.as_ref().is_some_and(FailureRecord::is_exceeded_limit)
}

fn closed_text(run: &WorkflowClose, count: u64) -> String {
    let verb = if was_terminated(run) { "terminated by the server" } else { run.kind.name() };
    let (runs, verb) = (many(count, "run"), verb.replace('-', " "));
    let mut text = format!("{runs} of {} {verb}", escape(&run.workflow_type));
    if let Some(failure) = run.failure.as_ref().filter(|failure| !failure.is_workflow_timeout()) {
        if !failure.step.is_empty() {
            text += &format!(" in {}", escape(&failure.step));
        }
        text += &format!(": `{}`", escape(&failure.headline()));
    }
    text
}

/// The filter for the runs that closed like the `first` of a line, from then on.
fn closed_filter(first: &WorkflowClose) -> String {
    // Lists have no causes for terminated runs.
    let (status, failure) = match was_terminated(first) {
        true => (Status::Terminated, None),
        false => (status_of(first.kind), first.failure.as_ref()),
    };
    let status = status_name(status as i32);
    let name = quote(&first.workflow_type);
    // Lists round times down.
    let from = rfc3339(first.close_time - Duration::from_millis(1));
    let cause = failure.map(|failure| format!(" AND {}", failure.filter()));
    let cause = cause.unwrap_or_default();
    format!(
        "WorkflowType = {name} AND ExecutionStatus = '{status}' AND CloseTime >= '{from}'{cause}"
    )
}

fn gap_text(events: &[&Notification]) -> String {
    let gaps = events.iter().filter_map(|event| match event.subject {
        NotificationSubject::Gap(gap) => Some(gap),
        _ => None,
    });
    let shown = |time: Option<Time>| rfc3339(time.unwrap_or_default());
    format!(
        "Everspan dropped {} that it could not deliver, from {} to {}",
        many(gaps.clone().map(|gap| gap.count).sum(), "event"),
        shown(gaps.clone().map(|gap| gap.from).min()),
        shown(gaps.map(|gap| gap.until).max()),
    )
}

fn line(
    subscription: &Subscription,
    links: &PageLinks,
    events: &[&Notification],
    length_max: usize,
) -> Option<String> {
    let first = events.iter().min_by_key(|event| event.time)?;
    let mut link = links.of(first);
    let text = match &first.subject {
        NotificationSubject::Closed(run) => {
            if events.len() > 1 {
                link = links.list(&narrow_to_subscription(subscription, &closed_filter(run)));
            }
            closed_text(run, events.len() as u64)
        }
        NotificationSubject::Stuck { cause, message, .. } if crate::links::is_quota(cause) => {
            escape(message)
        }
        NotificationSubject::Stuck { message, count, .. } => {
            let are = if *count == 1 { "is" } else { "are" };
            format!("{} {are} stuck: `{}`", many(*count, "execution"), escape(message))
        }
        NotificationSubject::Gap(_) => gap_text(events),
        NotificationSubject::Test => {
            format!("This is a test of the subscription {}", subscription.name)
        }
    };
    let mut line = with_link(&text, link, links, length_max);
    if let NotificationSubject::Closed(run) = &first.subject {
        let which = if events.len() > 1 { " of the first" } else { "" };
        for (name, address) in links.external(run) {
            let link = format!(" · <{address}|{name}{which}>");
            if length(&line) + length(&link) <= length_max {
                line += &link;
            }
        }
    }
    Some(line)
}

/// Falls back to the list of all workflows if the link is too long, and then to no link.
fn with_link(text: &str, link: Option<String>, links: &PageLinks, length_max: usize) -> String {
    let namespace = escape(&links.namespace);
    link.into_iter()
        .chain(links.list(""))
        .map(|link| format!("{text} (<{link}|open in {namespace}>)"))
        .find(|line| length(line) <= length_max)
        .unwrap_or_else(|| format!("{text} (in {namespace})"))
}

/// Groups items by the line of their event, most important line first.
pub(crate) fn group_by_line<'a, T: 'a>(
    items: impl IntoIterator<Item = &'a T>,
    event: fn(&T) -> &Notification,
) -> Vec<Vec<&'a T>> {
    let mut groups: BTreeMap<LineKey, Vec<&T>> = BTreeMap::new();
    for item in items {
        groups.entry(LineKey::of(event(item))).or_default().push(item);
    }
    let mut groups = Vec::from_iter(groups);
    groups.sort_by_key(|(key, items)| {
        let is_good = matches!(key, LineKey::Closed { kind: NotifyOn::Completed, .. });
        (matches!(key, LineKey::Closed { .. }), is_good, Reverse(items.len()))
    });
    groups.into_iter().map(|(_, items)| items).collect()
}

pub(crate) fn body(
    subscription: &Subscription,
    links: &PageLinks,
    events: &[&Notification],
) -> String {
    let length_max =
        if subscription.origin == SLACK_ORIGIN { SLACK_MESSAGE_MAX } else { MESSAGE_MAX };
    // The first line always fits beside the one that counts the rest.
    let rest_max = length_max / 4;
    let line_max = length_max - rest_max - 1;
    let groups = group_by_line(events.iter().copied(), |event: &Notification| event);
    let mut lines: Vec<String> = groups
        .iter()
        .take(LINES_MAX)
        .filter_map(|events| line(subscription, links, events, line_max))
        .collect();
    let text = loop {
        let (mut text, rest) = (lines.join("\n"), &groups[lines.len()..]);
        if !rest.is_empty() {
            let events = many(rest.iter().map(|events| events.len() as u64).sum(), "more event");
            let more = format!("And {events} with {}", many(rest.len() as u64, "other cause"));
            text.push('\n');
            text += &with_link(&more, links.list(&subscription.filter), links, rest_max);
        }
        if length(&text) <= length_max || lines.pop().is_none() {
            break text;
        }
    };
    json!({ "text": text, "unfurl_links": false, "unfurl_media": false }).to_string()
}
