//! Shows one problem on a workflow's page, with suggested fixes.

use everspan_types::{Time, lost_attempt, stuck::StuckCause};
use maud::{Html, html};

use super::Shown;
use crate::{
    pages::change,
    paths,
    pieces::{form, line::Sentence, mark::Mark, pane, time},
    run::trouble::{Blocker, FailingActivity, Trouble},
    stuck,
    visit::Visit,
};

impl Shown<'_> {
    pub(super) fn trouble(&self, trouble: &Trouble, visit: &Visit, may_write: bool) -> Html {
        let calm = if self.is_open { Mark::Waits } else { Mark::Failed };
        let mark = if trouble.is_stuck { Mark::Stuck } else { calm };
        let (line, hint, trace, acts) = match &trouble.blocker {
            Blocker::Workers(group) if group.cause == StuckCause::WorkerGone && may_write => {
                let (remark, acts) = self.lost_attempts(&group.subject, group.since, visit);
                (stuck::line(group, visit.now), stuck::hint(group).plain(remark), "", acts)
            }
            Blocker::Workers(group) => (
                stuck::line_with_link(&self.run.namespace, group, visit.now),
                stuck::hint(group),
                "",
                Html::default(),
            ),
            Blocker::Code(headline, whole) => (
                Sentence::new(format!("Workflow code fails: {headline}")),
                Sentence::new(
                    "Fix the code, and restart its workers. The task is retried automatically within ten minutes",
                ),
                whole.as_str(),
                Html::default(),
            ),
            Blocker::Operation(..) | Blocker::Polls(_) => (
                trouble.line(visit.now),
                Sentence::new("It is retried automatically"),
                "",
                Html::default(),
            ),
            Blocker::Permit(wait) => (wait.line(), wait.hint(), "", Html::default()),
            Blocker::Paused(id, line) => {
                let (to, fields) = (self.page("unpause-activity"), [("activity", id.as_str())]);
                let resume = may_write
                    .then(|| form::button("Resume activity", &to, &visit.form_token, &fields));
                let hint = Sentence::new("It starts no attempt until somebody resumes it");
                (line.clone(), hint, "", resume.unwrap_or_default())
            }
            Blocker::Child(child, why) => {
                let to = paths::run(&child.namespace, &child.id, "", "");
                let pending =
                    self.described.pending_children.iter().find(|p| p.run_id == child.run);
                let line = Sentence::new("Child ")
                    .strong(pending.map_or("workflow", |p| p.workflow_type_name.as_str()))
                    .plain(" ")
                    .link(&child.id, to)
                    .plain(" is stuck: ")
                    .and(why.clone());
                (line, Sentence::default(), "", Html::default())
            }
            Blocker::Activity(failing) => {
                let line = Sentence::default().strong(&failing.name);
                let line = line.plain(format!(" fails: {}", failing.failure));
                let acts = if may_write { self.acts(failing, visit) } else { Html::default() };
                (line, tries(failing, visit.now), failing.trace.as_str(), acts)
            }
        };
        html! {
            li {
                (mark.silent())
                div {
                    p { (line) }
                    @if !hint.is_empty() { p."soft small" { (hint) } }
                }
                span.acts { (acts) }
                @if !trace.is_empty() { (pane::collapsed_failure("Stack trace", trace)) }
            }
        }
    }

    /// Handles the activity attempts of a worker that is gone. Returns a note if some of them cannot be retried, and
    /// the button that retries the others.
    fn lost_attempts(&self, worker: &str, last_sign: Time, visit: &Visit) -> (String, Html) {
        let all = self.described.pending_activities.iter();
        let lost = all.filter(|activity| activity.last_worker_identity == worker);
        let lost = lost.filter_map(|a| Some((a, time::read(a.last_started_time.as_ref())?)));
        // Later attempts are those of a new process with the same identity.
        let lost = lost.filter(|(_, started)| *started <= last_sign);
        let refused = lost.clone().find_map(|(activity, _)| {
            let (name, why) =
                (&activity.activity_type.as_ref()?.name, lost_attempt::retry_blocker(activity)?);
            Some(format!(". You cannot retry {name} now: it {why}"))
        });
        let ready = lost.filter(|(activity, _)| lost_attempt::retry_blocker(activity).is_none());
        let ready = ready.map(|(activity, started)| (activity.activity_id.as_str(), started));
        (
            refused.unwrap_or_default(),
            change::end_attempts(visit, &self.page("try-activity"), ready),
        )
    }

    fn acts(&self, failing: &FailingActivity, visit: &Visit) -> Html {
        let fields = [("activity", failing.id.as_str())];
        let button =
            |label, change| form::button(label, &self.page(change), &visit.form_token, &fields);
        html! {
            @if failing.is_paused {
                (button("Resume retries", "unpause-activity"))
            } @else {
                (button("Pause retries", "pause-activity"))
                @if failing.next.is_some() { (button("Try now", "try-activity")) }
            }
        }
    }
}

/// Describes an activity's attempts: "8 attempts failed, the last 10 min ago on worker-3. Attempt 9 is due in 4 min".
pub(super) fn tries(failing: &FailingActivity, now: Time) -> Sentence {
    let line = match failing.failed {
        1 => Sentence::new("1 attempt failed"),
        n => Sentence::new(format!("{n} attempts failed")),
    };
    let line = match failing.last {
        Some(last) if failing.failed == 1 => line.plain(" ").timestamp(last, now),
        Some(last) => line.plain(", the last ").timestamp(last, now),
        None => line,
    };
    let on = failing.worker.as_str();
    let line = if on.is_empty() { line } else { line.plain(format!(" on {on}")) };
    match failing.next {
        Some(next) => {
            line.plain(format!(". Attempt {} is due ", failing.failed + 1)).timestamp(next, now)
        }
        None if failing.is_paused => line.plain(". Its retries are paused"),
        None if failing.is_running => {
            line.plain(format!(". Attempt {} is running", failing.failed + 1))
        }
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::step_labels::tests::at;

    #[test]
    fn failing_activity_summary_describes_past_and_next_attempts() {
        let failing = FailingActivity {
            id: "5".into(),
            name: "ReserveStock".into(),
            failure: "connection refused".into(),
            trace: String::new(),
            failed: 8,
            last: Some(at(0)),
            worker: "worker-3@stock".into(),
            next: Some(at(900_000)),
            is_paused: false,
            is_running: false,
        };
        assert_eq!(
            tries(&failing, at(600_000)).text(),
            "8 attempts failed, the last 10 min ago on worker-3@stock. Attempt 9 is due in 5 min"
        );
        let paused = FailingActivity { failed: 1, next: None, is_paused: true, ..failing };
        let text = tries(&paused, at(1_000)).text();
        assert_eq!(text, "1 attempt failed 1 s ago on worker-3@stock. Its retries are paused");
    }
}
