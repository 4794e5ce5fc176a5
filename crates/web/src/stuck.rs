//! Why executions wait for somebody, as sentences and as a list.

use std::collections::HashSet;

use everspan_rpcs::{StuckCause, StuckGroup, StuckListing};
use everspan_types::Time;
use maud::{Markup, html};

use crate::{
    paths::Address,
    pieces::{line::Sentence, mark::Mark, text, time},
};

/// Most causes with a line of their own.
const LINES_MAX: usize = 100;

/// The cause of a group in a sentence.
fn line(group: &StuckGroup) -> Sentence {
    let fails = |line: Sentence| match group.detail.as_str() {
        "" => line.plain(" fails"),
        why => line.plain(format!(" fails: {why}")),
    };
    match group.cause {
        StuckCause::NoWorker => Sentence::new("No worker polls queue ").strong(&group.subject),
        StuckCause::ActivityFails => fails(Sentence::default().strong(&group.subject)),
        StuckCause::CodeFails => fails(Sentence::new("Workflow code of ").strong(&group.subject)),
        StuckCause::NoLeader => {
            Sentence::new("Shard ").strong(&group.subject).plain(" has no leader")
        }
    }
}

/// The same with a link to the queue that lacks a worker.
fn linked(namespace: &str, group: &StuckGroup) -> Sentence {
    match group.cause {
        StuckCause::NoWorker => no_worker(namespace, &group.subject),
        _ => line(group),
    }
}

/// "No worker polls queue mail", with a link to the queue.
pub(crate) fn no_worker(namespace: &str, queue: &str) -> Sentence {
    let to = Address::within(namespace, &["queues", queue]).get();
    Sentence::new("No worker polls queue ").link(queue, to)
}

/// The stuck executions by cause. The whole line leads to them.
pub(crate) fn reasons(namespace: &str, stuck: &StuckListing, now: Time) -> Markup {
    let StuckListing { groups, is_cut } = stuck;
    let (shown, others) = groups.split_at(groups.len().min(LINES_MAX));
    let all: u64 = groups.iter().map(|group| group.count).sum();
    let causes: HashSet<String> = groups.iter().map(|group| line(group).text()).collect();
    let for_reasons = match causes.len() {
        1 => "for one reason".into(),
        n => format!("for {} reasons", text::word(n)),
    };
    html! {
        div #why {
            @if all > 0 {
                h2.why {
                    span.wait { (text::number(all)) @if all == 1 { " is" } @else { " are" } " stuck," }
                    " " (for_reasons)
                }
                ul.reasons {
                    @for group in shown {
                        @let title = line(group).text();
                        @let to = Address::within(namespace, &["workflows"]).with("query", &group.filter);
                        li {
                            (Mark::Stuck.silent())
                            p { (linked(namespace, group)) }
                            b.n { (text::number(group.count)) }
                            span."n soft" { "for " (time::took(now.since(group.since))) }
                            a.go href=(to.with("title", &title).get())
                                aria-label={ "Show these " (group.count) } {
                                svg."i soft" aria-hidden="true" { use href="#go" {} }
                            }
                        }
                    }
                }
                @if !others.is_empty() { p.soft { "And " (text::many(others.len(), "smaller cause")) } }
            }
            @if *is_cut {
                p.soft { "More may be stuck: this namespace has more queues or causes than the server looks at" }
            }
        }
    }
}

/// The tab that leads to all stuck executions, if there are any.
pub(crate) fn tab(namespace: &str, groups: &[StuckGroup]) -> Markup {
    let filters: Vec<String> = groups.iter().map(|group| format!("({})", group.filter)).collect();
    let all = Address::within(namespace, &["workflows"]).with("query", &filters.join(" OR "));
    let count: u64 = groups.iter().map(|group| group.count).sum();
    html! {
        @if count > 0 {
            a href=(all.with("title", "Stuck").get()) { "Stuck" span.wait { (text::number(count)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_sentences() {
        let group = |cause, detail: &str| StuckGroup {
            cause,
            subject: "mail".into(),
            detail: detail.into(),
            count: 1,
            since: Time::ZERO,
            filter: String::new(),
        };
        let text = |cause, detail| line(&group(cause, detail)).text();
        assert_eq!(text(StuckCause::NoWorker, ""), "No worker polls queue mail");
        assert_eq!(text(StuckCause::ActivityFails, "refused"), "mail fails: refused");
        assert_eq!(text(StuckCause::CodeFails, ""), "Workflow code of mail fails");
        assert_eq!(text(StuckCause::NoLeader, ""), "Shard mail has no leader");
    }

    #[test]
    fn reasons_are_absent_if_nothing_is_stuck() {
        let empty = |is_cut| {
            reasons("shop", &StuckListing { groups: Vec::new(), is_cut }, Time::ZERO).into_string()
        };
        assert_eq!(empty(false), "<div id=\"why\"></div>");
        assert!(empty(true).contains("More may be stuck"));
        let group = StuckGroup {
            cause: StuckCause::NoWorker,
            subject: "mail".into(),
            detail: String::new(),
            count: 212,
            since: Time::ZERO,
            filter: "TaskQueue = 'mail'".into(),
        };
        let html = reasons(
            "shop",
            &StuckListing { groups: vec![group], is_cut: false },
            Time::from_millis(4_270_000),
        )
        .into_string();
        assert!(html.contains("212 are stuck,") && html.contains("for one reason"), "{html}");
        assert!(html.contains("for 1 h 11 min"));
        assert!(html.contains(
            "query=TaskQueue%20%3D%20%27mail%27&amp;title=No%20worker%20polls%20queue%20mail"
        ));
    }
}
