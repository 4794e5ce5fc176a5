//! Shows the server's reports on stuck executions, as sentences and as a list. It does not decide what is stuck.

use everspan_types::{
    Time,
    concurrency::ConcurrencyScope,
    stuck::{BlockedSchedule, StuckCause, StuckGroup, StuckListing},
};
use maud::{Html, html};

use crate::{
    listing::ExecutionKind,
    paths::{self, Address},
    pieces::{line::Sentence, mark::Mark, text, time},
};

/// Most causes of stuck executions that are listed individually.
const LINES_MAX: usize = 100;
/// Number of causes of stuck executions shown at first. The others are collapsed, so that the search box stays on the
/// first screen.
const LINES_OPEN: usize = 3;

/// Describes why a group of executions is stuck or delayed.
pub(crate) fn line(group: &StuckGroup, now: Time) -> Sentence {
    let (before, after) = group.words(now);
    Sentence::new(before).strong(&group.subject).plain(after)
}

/// Describes why a group of executions is stuck like [`line()`], but links to a task queue that lacks workers, and to a
/// stopped schedule.
pub(crate) fn line_with_link(namespace: &str, group: &StuckGroup, now: Time) -> Sentence {
    let list = match group.cause {
        StuckCause::NoWorker | StuckCause::WorkersBusy | StuckCause::ServerBusy => "queues",
        StuckCause::ScheduleStopped => "schedules",
        _ => return line(group, now),
    };
    let (before, after) = group.words(now);
    let to = Address::within(namespace, &[list, &group.subject]).get();
    Sentence::new(before).link(&group.subject, to).plain(after)
}

/// Suggests a fix for a group of stuck or delayed executions, such as starting a worker.
pub(crate) fn hint(group: &StuckGroup) -> Sentence {
    Sentence::new(match group.cause {
        StuckCause::WorkerGone if group.unretried_queue.is_empty() => {
            "Its task queue retries the attempts of a worker that has missed two heartbeats, except last attempts"
        }
        StuckCause::WorkerGone => {
            "Without a heartbeat timeout, only that timeout ends the attempt of a lost worker, unless its task queue \
             retries lost activities"
        }
        StuckCause::TaskLost => {
            "Check whether it ran. If not, run it again with `temporal activity reset`"
        }
        StuckCause::LosesWorkers => "Pause the activity, and check the logs of its workers",
        StuckCause::ServerError => "Report it with the server's log. The server keeps retrying",
        StuckCause::UpdatesBlocked => {
            "Let their handlers finish, or raise limits.updates_in_flight_max"
        }
        StuckCause::Deadlock | StuckCause::QueueStalled => {
            "End an execution that holds a permit, or raise the limit"
        }
        StuckCause::WorkersBusy => "Start more workers, or let each take more tasks at a time",
        StuckCause::ServerBusy => "Start less work, or give the cluster more nodes or cores",
        _ if !group.version.is_empty() => {
            "Start such a worker for this queue, or send the work to another version"
        }
        _ => "Start a worker for this queue to resume the work",
    })
}

fn about(count: u64, is_estimate: bool) -> String {
    format!("{}{}", if is_estimate { "about " } else { "" }, text::number(count))
}

/// Draws one entry of the list of reasons why executions are stuck, with its count, age and link.
pub(crate) fn item(mark: Mark, line: &Html, figures: (&str, Time, Time), to: (&str, &str)) -> Html {
    let ((count, since, now), (address, label)) = (figures, to);
    html! {
        li {
            (mark.silent())
            p { (line) }
            b.n { (count) }
            span."n soft" { "for " (time::took(now.since(since))) }
            a.go href=(address) aria-label=(label) {
                svg."i soft" aria-hidden="true" { use href="#go" {} }
            }
        }
    }
}

/// Draws the button that leads to the form `verb`, which is `pause` or `resume`.
pub(crate) fn pause_button(namespace: &str, verb: &str, scope: &ConcurrencyScope) -> Html {
    let Some((flag, name)) = scope.pause_flag() else { return Html::default() };
    let work = format!("{}={name}", flag.trim_start_matches('-'));
    let (to, label) = (Address::within(namespace, &[verb, &work]).get(), text::capital(verb));
    html! { a.button href=(to) aria-label=(format!("{label} the {scope}")) { (label) "…" } }
}

/// The button that pauses or resumes a group's work. `paused` has the work that is paused already.
fn group_button(namespace: &str, group: &StuckGroup, paused: &[StuckGroup]) -> Option<Html> {
    if let Some(scope) = &group.resume_scope {
        return Some(pause_button(namespace, "resume", scope));
    }
    let scope = group.pause_scope()?;
    let is_held = |one: &StuckGroup| {
        one.cause == StuckCause::Paused && one.resume_scope.as_ref() == Some(&scope)
    };
    (!paused.iter().any(is_held)).then(|| pause_button(namespace, "pause", &scope))
}

fn group_item(namespace: &str, group: &StuckGroup, button: Option<Html>, now: Time) -> Html {
    if group.cause.is_quota() {
        return html! { li { (Mark::Stuck.silent()) p { (line(group, now)) } } };
    }
    let needs_person = matches!(group.cause, StuckCause::NearLimit | StuckCause::ScheduleStopped);
    let mark = if group.cause.is_stuck() || needs_person { Mark::Stuck } else { Mark::Waits };
    // The title stays while the list is open, so it has no figure that changes.
    let title = match group.cause {
        StuckCause::WorkersBusy | StuckCause::ServerBusy => {
            format!("Waiting in queue {}", group.subject)
        }
        StuckCause::NearLimit => "Near a limit".into(),
        _ => StuckGroup { deadline: None, ..group.clone() }.sentence(now),
    };
    let to = Address::within(namespace, &["workflows"]).with("query", &group.filter);
    let count = about(group.count, group.is_estimate);
    let (to, label) = (to.with("title", &title).get(), format!("Show these {count}"));
    let line = html! { (line_with_link(namespace, group, now)) @if let Some(button) = button { " " (button) } };
    item(mark, &line, (&count, group.since, now), (&to, &label))
}

/// Draws the list entry for a blocked schedule. It links to the workflow that blocks it.
pub(crate) fn schedule_item(namespace: &str, blocked: &BlockedSchedule, now: Time) -> Html {
    let BlockedSchedule { schedule_id, workflow_id, .. } = blocked;
    let schedule = Address::within(namespace, &["schedules", schedule_id]).get();
    let line = Sentence::new("Schedule ").link(schedule_id, schedule);
    let line = line.plain(blocked.words()).strong(workflow_id);
    let to = paths::run(namespace, workflow_id, &blocked.run_id, "");
    let label = format!("See {workflow_id}");
    item(
        Mark::Stuck,
        &html! { (line) },
        (&text::number(blocked.skipped), blocked.since, now),
        (&to, &label),
    )
}

/// Draws a list of causes, with all but the first few collapsed.
pub(crate) fn collapsible_list(items: &[Html]) -> Html {
    // The fold takes a line, too.
    let open = if items.len() > LINES_OPEN + 1 { LINES_OPEN } else { items.len() };
    let (first, rest) = items.split_at(open);
    html! {
        @if !first.is_empty() { ul.reasons { @for item in first { (item) } } }
        @if !rest.is_empty() {
            details.more-reasons {
                summary { (rest.len()) " more" }
                ul.reasons { @for item in rest { (item) } }
            }
        }
    }
}

/// Draws the stuck executions by cause, the schedules that they block, the executions that are only delayed, and then
/// the paused work.
pub(crate) fn reasons(namespace: &str, stuck: &StuckListing, may_write: bool, now: Time) -> Html {
    let StuckListing {
        groups,
        total,
        is_estimate,
        delays,
        schedules,
        warnings,
        paused,
        is_cut,
        ..
    } = stuck;
    let counted: Vec<&StuckGroup> = groups.iter().filter(|group| group.count > 0).collect();
    let count = text::capital(&about(*total, *is_estimate));
    let for_reasons = match counted.len() {
        1 => "for one reason".into(),
        n => format!("for {} reasons", text::word(n)),
    };
    let unled = groups.iter().filter(|group| group.cause == StuckCause::NoLeader).count();
    let of_group = |group| {
        let button = group_button(namespace, group, paused).filter(|_| may_write);
        group_item(namespace, group, button, now)
    };
    let held: Vec<Html> = paused.iter().take(LINES_MAX).map(of_group).collect();
    let items = counted.iter().copied().take(LINES_MAX).map(of_group);
    let items = items.chain(schedules.iter().map(|one| schedule_item(namespace, one, now)));
    let items = items.chain(warnings.iter().map(of_group));
    let items: Vec<Html> = items.chain(delays.iter().take(LINES_MAX).map(of_group)).collect();
    html! {
        div #why {
            @if *total > 0 {
                h2.why {
                    span.wait { (count) @if *total == 1 { " is" } @else { " are" } " stuck," }
                    " " (for_reasons)
                }
            }
            (collapsible_list(&items))
            @if counted.len() > LINES_MAX {
                p.soft { "And " (text::many(counted.len() - LINES_MAX, "smaller cause")) }
            }
            @if !held.is_empty() { div.paused { h2.why { "Paused" } (collapsible_list(&held)) } }
            @if unled > 0 {
                p.soft { "More may be stuck: no leader is responding for " (text::many(unled, "shard")) }
            }
            @if *is_cut {
                p.soft { "More may be stuck: a check failed, or there are more queues or causes than the server looks at" }
            }
        }
    }
}

/// Longest filter in the link of the tab for stuck executions. URL-encoded, it stays below the 8 kB that proxies
/// accept.
const TAB_FILTER_BYTES_MAX: usize = 2_500;

/// The tab that leads to the stuck executions, if there are any.
pub(crate) fn tab(namespace: &str, stuck: &StuckListing) -> Html {
    let listed = stuck.groups.iter().filter(|group| !group.filter.is_empty());
    let (mut filter, mut taken) = (String::new(), 0);
    for group in listed.clone() {
        if taken > 0 && filter.len() + group.filter.len() > TAB_FILTER_BYTES_MAX {
            break;
        }
        filter += &format!("{}({})", if taken > 0 { " OR " } else { "" }, group.filter);
        taken += 1;
    }
    let title = match listed.count() {
        causes if causes > taken => format!("Stuck: the {taken} largest of {causes} causes"),
        _ => "Stuck".to_owned(),
    };
    let all = Address::within(namespace, &["workflows"]).with("query", &filter);
    html! {
        @if stuck.total > 0 {
            a href=(all.with("title", &title).get()) { "Stuck" span.wait { (about(stuck.total, stuck.is_estimate)) } }
        }
    }
}

/// Draws links that apply a filter for stuck executions to standalone activities and Nexus operations, for when it
/// finds no workflow.
pub(crate) fn other_kinds(namespace: &str, filter: &str) -> Html {
    let of = |segment| Address::within(namespace, &[segment]).with("query", filter).get();
    html! {
        @if filter.contains("EverspanReportedProblems") || filter.contains("EverspanWaitsInQueue") {
            p.soft {
                "They are no longer stuck, or they are standalone "
                a.link href=(of(ExecutionKind::Activity.segment())) { "activities" }
                " or " a.link href=(of(ExecutionKind::Operation.segment())) { "Nexus operations" }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(groups: Vec<StuckGroup>) -> StuckListing {
        let total = groups.iter().map(|group| group.count).sum();
        StuckListing { groups, total, ..StuckListing::default() }
    }

    fn reasons_html(groups: Vec<StuckGroup>, is_cut: bool) -> String {
        let listing = StuckListing { is_cut, ..listing(groups) };
        reasons("shop", &listing, false, Time::from_millis(4_270_000)).into_string()
    }

    #[test]
    fn stuck_tab_link_with_many_causes_stays_under_8_kb_and_notes_truncation() {
        let link = tab("shop", &listing(vec![mail_queue_group(); 800])).into_string();
        assert!(link.len() < 8_000 && link.contains("800"), "{link}");
        assert!(link.contains("largest"));
        assert!(
            !tab("shop", &listing(vec![mail_queue_group(); 2])).into_string().contains("largest")
        );
    }

    fn mail_queue_group() -> StuckGroup {
        let (subject, filter) = ("mail".into(), "TaskQueue = 'mail'".into());
        StuckGroup { subject, count: 212, filter, ..StuckGroup::default() }
    }

    #[test]
    fn stuck_summary_is_empty_unless_something_is_or_may_be_stuck() {
        assert_eq!(reasons_html(Vec::new(), false), "<div id=\"why\"></div>");
        assert!(reasons_html(Vec::new(), true).contains("More may be stuck"));
        let html = reasons_html(vec![mail_queue_group()], false);
        assert!(html.contains("212 are stuck,") && html.contains("for one reason"), "{html}");
        assert!(html.contains("for 1 h 11 min"));
        assert!(html.contains(
            "query=TaskQueue%20%3D%20%27mail%27&amp;title=No%20worker%20polls%20queue%20mail"
        ));
    }

    #[test]
    fn long_list_of_stuck_causes_is_collapsed() {
        assert!(!reasons_html(vec![mail_queue_group(); 4], false).contains("<details"));
        assert!(
            reasons_html(vec![mail_queue_group(); 13], false)
                .contains("<summary>10 more</summary>")
        );
    }
}
