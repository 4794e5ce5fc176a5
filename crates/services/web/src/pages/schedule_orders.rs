//! Actions on a schedule: trigger, pause, unpause, backfill and delete.

use actix_web::{HttpResponse, web};
use everspan_proto::{
    enums::ScheduleOverlapPolicy as Overlap,
    schedule::{BackfillRequest, SchedulePatch, TriggerImmediatelyRequest},
    workflowservice as api,
};
use everspan_types::Time;
use maud::{Html, html};
use tonic::Status;

use super::{
    confirmation::{ConfirmationForm, Weight},
    schedule::describe,
};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, SidebarEntry},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors, FormFields},
        text, time,
    },
    problem::{self, Problem},
    schedule::overlap,
    visit::Visit,
};

/// Most start times of a schedule that the server returns for one time range.
const TIMES_MAX: usize = 1_000;

/// An operation on a schedule that needs confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScheduleOrder {
    Trigger,
    Pause,
    Backfill,
    Delete,
}

impl ScheduleOrder {
    const ALL: [Self; 4] = [Self::Trigger, Self::Pause, Self::Backfill, Self::Delete];

    fn segment(self) -> &'static str {
        match self {
            Self::Trigger => "trigger",
            Self::Pause => "pause",
            Self::Backfill => "backfill",
            Self::Delete => "delete",
        }
    }
}

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/schedules/{{id}}");
    for order in ScheduleOrder::ALL {
        let show_form = move |Segments([namespace, id]): Segments<2>, visit: Visit| async move {
            let form = ScheduleConfirmation { order, namespace, id, sent: FormFields(Vec::new()) };
            form.confirmation_page(&visit, &FieldErrors::default(), "", None).await
        };
        let change = move |Segments([namespace, id]): Segments<2>,
                           Change { visit, sent }: Change| async move {
            ScheduleConfirmation { order, namespace, id, sent }.follow(&visit).await
        };
        let path = format!("{root}/{}", order.segment());
        config.service(
            web::resource(path).route(web::get().to(show_form)).route(web::post().to(change)),
        );
    }
    config.route(&format!("{root}/unpause"), web::post().to(unpause));
}

/// The confirmation form of a schedule operation, with its submitted fields.
struct ScheduleConfirmation {
    order: ScheduleOrder,
    namespace: String,
    id: String,
    sent: FormFields,
}

/// The time range of a backfill.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct TimeRange {
    from: Time,
    until: Time,
}

/// Parses the backfill range from the form.
fn range(sent: &FormFields) -> Result<TimeRange, FieldErrors> {
    const MISSING: &str = "Choose a time";
    let mut errors = FieldErrors::default();
    let read = |name: &str| time::from_field(sent.word(name))?.ok_or_else(|| MISSING.to_owned());
    let range = TimeRange {
        from: errors.read_or_default("from", read("from")),
        until: errors.read_or_default("until", read("until")),
    };
    if errors.is_empty() && range.until <= range.from {
        errors.add("until", "The end must be after the start");
    }
    if errors.is_empty() { Ok(range) } else { Err(errors) }
}

async fn unpause(
    Segments([namespace, id]): Segments<2>,
    Change { visit, .. }: Change,
) -> HttpResponse {
    let patch =
        SchedulePatch { unpause: format!("resumed by {}", visit.identity()), ..Default::default() };
    match send(&visit, &namespace, &id, patch).await {
        Ok(()) => answer::redirect(&Address::within(&namespace, &["schedules", &id]).get()),
        Err(status) => {
            let frame = Frame::read(&visit, Some(&namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}

async fn send(
    visit: &Visit,
    namespace: &str,
    id: &str,
    patch: SchedulePatch,
) -> Result<(), Status> {
    let request = api::PatchScheduleRequest {
        namespace: namespace.to_owned(),
        schedule_id: id.to_owned(),
        patch: Some(patch),
        identity: visit.identity(),
        request_id: visit.request_id(),
    };
    visit.call(&request).await.map(drop)
}

/// Draws the selector of the overlap policy. `usual` is the schedule's own policy.
fn overlap_choice(usual: Overlap, chosen: &str) -> Html {
    let usual = format!("The schedule's policy: {}", overlap::label(usual).to_lowercase());
    let mut options = vec![("", usual.as_str())];
    options.extend(overlap::choices());
    form::choice("overlap", "If a run is still running", &options, chosen)
}

impl ScheduleConfirmation {
    fn address(&self) -> Address {
        Address::within(&self.namespace, &["schedules", &self.id])
    }

    /// Shows the confirmation page. For a backfill, `count` is the number of runs that the user is asked to confirm.
    async fn confirmation_page(
        &self,
        visit: &Visit,
        errors: &FieldErrors,
        refused: &str,
        count: Option<usize>,
    ) -> HttpResponse {
        let frame = Frame::read(visit, Some(&self.namespace)).await;
        let described = match describe(visit, &self.namespace, &self.id).await {
            Ok(described) => described,
            Err(status) => return answer::page(visit, &frame, &Problem::from(status).screen()),
        };
        let usual = described.schedule.and_then(|schedule| schedule.policies).unwrap_or_default();
        let running = described.info.unwrap_or_default().running_workflows.len();
        let sent = &self.sent;
        let overlaps = || overlap_choice(usual.overlap_policy(), sent.get("overlap"));
        let number = count.map(|count| match count {
            TIMES_MAX.. => format!("{} or more", text::number(TIMES_MAX as u64)),
            count => text::number(count as u64),
        });
        let (title, words, fields, button) = match self.order {
            ScheduleOrder::Trigger => (
                format!("Start {} now?", self.id),
                match running {
                    0 => "It starts once. Its schedule is unchanged.".to_owned(),
                    1 => "It starts once. Its schedule is unchanged. One run is still running.".to_owned(),
                    n => format!("It starts once. Its schedule is unchanged. {n} runs are still running."),
                },
                overlaps(),
                "Start".to_owned(),
            ),
            ScheduleOrder::Pause => (
                format!("Pause {}?", self.id),
                "It starts no workflows until it is resumed. Running workflows continue.".to_owned(),
                html! { (Field::new("reason", "Reason").value(sent.get("reason"))) },
                "Pause".to_owned(),
            ),
            ScheduleOrder::Backfill => (
                match &number {
                    Some(_) if count == Some(1) => "Start 1 run for a past time?".to_owned(),
                    Some(number) => format!("Start {number} runs for past times?"),
                    None => "Backfill".to_owned(),
                },
                "It starts one run for each of its times in this range, as if that time were now."
                    .to_owned(),
                self.range_fields(errors, count, &overlaps()),
                number.map_or_else(|| "Count runs".into(), |number| format!("Start {number}")),
            ),
            ScheduleOrder::Delete => (
                format!("Delete {}?", self.id),
                match running {
                    0 => "It starts no more workflows. This cannot be undone.".to_owned(),
                    _ => "It starts no more workflows. Running workflows continue. This cannot be undone."
                        .to_owned(),
                },
                html! {},
                "Delete".to_owned(),
            ),
        };
        let (list, one) =
            (Address::within(&self.namespace, &["schedules"]).get(), self.address().get());
        let is_danger = self.order == ScheduleOrder::Delete;
        let confirmation = ConfirmationForm {
            back: html! { p { a.link href=(list) { "Schedules" } " / " a.link href=(one) { (self.id) } } },
            title: &title,
            text: html! { p { (words) } },
            refused,
            to: &format!("{one}/{}", self.order.segment()),
            fields,
            leave: ("Cancel", &one),
            button: &button,
            weight: if is_danger { Weight::Danger } else { Weight::Usual },
        };
        answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Schedules))
    }

    fn range_fields(&self, errors: &FieldErrors, count: Option<usize>, overlaps: &Html) -> Html {
        let field = |name, label| {
            let field = Field::new(name, label).kind("datetime-local").value(self.sent.get(name));
            field.wrong(errors.of(name)).required()
        };
        html! {
            (field("from", "After, in UTC"))
            (field("until", "Until, in UTC"))
            (overlaps)
            @if let Some(count) = count { input type="hidden" name="count" value=(count); }
        }
    }

    /// Executes the operation and redirects, or shows the form again if it fails or needs confirmation.
    async fn follow(&self, visit: &Visit) -> HttpResponse {
        let (sent, none) = (&self.sent, FieldErrors::default());
        let overlap_policy = overlap::read(sent.get("overlap")) as i32;
        let outcome = match self.order {
            ScheduleOrder::Trigger => {
                let trigger = TriggerImmediatelyRequest { overlap_policy, scheduled_time: None };
                let patch =
                    SchedulePatch { trigger_immediately: Some(trigger), ..Default::default() };
                send(visit, &self.namespace, &self.id, patch).await
            }
            ScheduleOrder::Pause => {
                let reason = match sent.word("reason") {
                    "" => format!("paused by {}", visit.identity()),
                    reason => reason.to_owned(),
                };
                let patch = SchedulePatch { pause: reason, ..Default::default() };
                send(visit, &self.namespace, &self.id, patch).await
            }
            ScheduleOrder::Backfill => {
                let range = match range(sent) {
                    Ok(range) => range,
                    Err(errors) => return self.confirmation_page(visit, &errors, "", None).await,
                };
                match self.count(visit, range).await {
                    Ok(0) => {
                        let mut errors = FieldErrors::default();
                        errors.add("until", "The schedule has no time in this range");
                        return self.confirmation_page(visit, &errors, "", None).await;
                    }
                    Ok(count) if sent.get("count") != count.to_string() => {
                        return self.confirmation_page(visit, &none, "", Some(count)).await;
                    }
                    Ok(_) => {
                        let backfill = BackfillRequest {
                            start_time: Some(range.from.to_proto()),
                            end_time: Some(range.until.to_proto()),
                            overlap_policy,
                        };
                        let patch = SchedulePatch {
                            backfill_request: vec![backfill],
                            ..Default::default()
                        };
                        send(visit, &self.namespace, &self.id, patch).await
                    }
                    Err(status) => Err(status),
                }
            }
            ScheduleOrder::Delete => {
                let delete = api::DeleteScheduleRequest {
                    namespace: self.namespace.clone(),
                    schedule_id: self.id.clone(),
                    identity: visit.identity(),
                };
                if let Err(status) = visit.call(&delete).await {
                    return self
                        .confirmation_page(visit, &none, problem::words(&status), None)
                        .await;
                }
                return answer::redirect(&Address::within(&self.namespace, &["schedules"]).get());
            }
        };
        match outcome {
            Ok(()) => answer::redirect(&self.address().get()),
            Err(status) => {
                self.confirmation_page(visit, &none, problem::words(&status), None).await
            }
        }
    }

    async fn count(&self, visit: &Visit, range: TimeRange) -> Result<usize, Status> {
        let request = api::ListScheduleMatchingTimesRequest {
            namespace: self.namespace.clone(),
            schedule_id: self.id.clone(),
            start_time: Some(range.from.to_proto()),
            end_time: Some(range.until.to_proto()),
        };
        Ok(visit.call(&request).await?.start_time.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backfill_range_requires_start_before_end() {
        let sent = |from: &str, until: &str| {
            FormFields(vec![("from".into(), from.into()), ("until".into(), until.into())])
        };
        assert!(range(&sent("2026-12-21T00:00", "2026-12-22T00:00")).is_ok());
        let wrong = |from, until| range(&sent(from, until)).err().unwrap_or_default();
        assert!(!wrong("", "2026-12-22T00:00").of("from").is_empty());
        assert!(!wrong("2026-12-22T00:00", "2026-12-21T00:00").of("until").is_empty());
        assert!(!wrong("2026-12-22T00:00", "x").of("until").is_empty());
    }
}
