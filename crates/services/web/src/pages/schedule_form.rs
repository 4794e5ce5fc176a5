//! The form of a schedule, for a new one and for changes.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use everspan_calendar::rules;
use everspan_proto::{
    common::{Payloads, WorkflowType},
    schedule::{Schedule, ScheduleAction, schedule_action::Action},
    taskqueue::TaskQueue,
    workflowservice as api,
};
use maud::{Html, html};
use tonic::{Code, Status};

use super::{
    confirmation::{ConfirmationForm, Weight},
    schedule::{action, describe},
};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, SidebarEntry},
    paths::{Address, ROOT},
    pieces::{
        form::{self, Field, FieldErrors, FormFields},
        payload, time,
    },
    problem::{self, Problem},
    schedule::{overlap, spans},
    visit::Visit,
};

/// Name of the hidden field with the schedule's conflict token, as of when the form was shown.
const SEEN: &str = "seen";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let add = format!("{ROOT}/{{namespace}}/add-schedule");
    let edit = format!("{ROOT}/{{namespace}}/schedules/{{id}}/edit");
    config
        .service(
            web::resource(add).route(web::get().to(show_create_form)).route(web::post().to(create)),
        )
        .service(
            web::resource(edit).route(web::get().to(show_edit_form)).route(web::post().to(update)),
        );
}

/// The values of the schedule form.
#[derive(Clone, Debug, Default, PartialEq)]
struct TypedSchedule {
    id: String,
    kind: String,
    queue: String,
    workflow_id: String,
    input: String,
    /// When the schedule starts workflows, as one cron or interval rule per line.
    rules: String,
    zone: String,
    overlap: String,
    catch_up: String,
    spread: String,
    from: String,
    until: String,
    /// How many more workflows the schedule may start; empty for no limit.
    left: String,
    pauses: bool,
    notes: String,
}

fn span(duration: Option<&prost_types::Duration>) -> String {
    spans::write(time::span(duration).unwrap_or_default())
}

fn to_proto(duration: Duration) -> prost_types::Duration {
    let seconds = i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
    prost_types::Duration { seconds, nanos: 0 }
}

impl TypedSchedule {
    /// Fills the form from an existing schedule.
    fn of(id: &str, schedule: &Schedule) -> Self {
        let action = action(schedule).cloned().unwrap_or_default();
        let spec = schedule.spec.clone().unwrap_or_default();
        let policies = schedule.policies.unwrap_or_default();
        let state = schedule.state.clone().unwrap_or_default();
        let timestamp = |at: Option<&prost_types::Timestamp>| {
            time::read(at).map(time::for_field).unwrap_or_default()
        };
        Self {
            id: id.to_owned(),
            kind: action.workflow_type.map(|kind| kind.name).unwrap_or_default(),
            queue: action.task_queue.map(|queue| queue.name).unwrap_or_default(),
            workflow_id: action.workflow_id,
            input: payload::whole(payload::list(action.input.as_ref())).trim().to_owned(),
            rules: rules::write(&spec).unwrap_or_default(),
            zone: spec.timezone_name,
            overlap: overlap::name(policies.overlap_policy()).to_owned(),
            catch_up: span(policies.catchup_window.as_ref()),
            spread: span(spec.jitter.as_ref()),
            from: timestamp(spec.start_time.as_ref()),
            until: timestamp(spec.end_time.as_ref()),
            left: if state.limited_actions {
                state.remaining_actions.to_string()
            } else {
                String::new()
            },
            pauses: policies.pause_on_failure,
            notes: state.notes,
        }
    }

    fn read(sent: &FormFields) -> Self {
        let word = |name| sent.word(name).to_owned();
        Self {
            id: word("id"),
            kind: word("type"),
            queue: word("queue"),
            workflow_id: word("workflow-id"),
            input: sent.json("input"),
            rules: sent.lines("rules"),
            zone: word("zone"),
            overlap: word("overlap"),
            catch_up: word("catch-up"),
            spread: word("spread"),
            from: word("from"),
            until: word("until"),
            left: word("left"),
            pauses: sent.is_on("pauses"),
            notes: word("notes"),
        }
    }

    /// Returns the `present` schedule with the user's edits applied. Everything else is kept, including settings that
    /// the form does not show.
    fn apply_to(
        &self,
        present: &Schedule,
        input: Result<Option<Payloads>, String>,
    ) -> Result<Schedule, FieldErrors> {
        let (before, mut errors) = (Self::of(&self.id, present), FieldErrors::default());
        let mut schedule = present.clone();
        let spec = schedule.spec.get_or_insert_default();
        if self.rules != before.rules {
            *spec = rules::replace(spec, &self.rules);
        }
        if self.zone != before.zone {
            spec.timezone_name.clone_from(&self.zone);
            spec.timezone_data = Default::default();
        }
        if self.spread != before.spread {
            spec.jitter = errors.read_or_default("spread", spans::read(&self.spread)).map(to_proto);
        }
        if self.from != before.from {
            let from = errors.read_or_default("from", time::from_field(&self.from));
            spec.start_time = from.map(|at| at.to_proto());
        }
        if self.until != before.until {
            let until = errors.read_or_default("until", time::from_field(&self.until));
            spec.end_time = until.map(|at| at.to_proto());
        }
        let policies = schedule.policies.get_or_insert_default();
        if self.overlap != before.overlap {
            policies.overlap_policy = overlap::read(&self.overlap) as i32;
        }
        if self.catch_up != before.catch_up {
            policies.catchup_window =
                errors.read_or_default("catch-up", spans::read(&self.catch_up)).map(to_proto);
        }
        policies.pause_on_failure = self.pauses;
        let state = schedule.state.get_or_insert_default();
        state.notes.clone_from(&self.notes);
        if self.left != before.left {
            let bad = |_| format!("“{}” is not a number of starts", self.left);
            let left = if self.left.is_empty() {
                Ok(None)
            } else {
                self.left.parse::<u32>().map(Some).map_err(bad)
            };
            let left = errors.read_or_default("left", left);
            (state.limited_actions, state.remaining_actions) =
                (left.is_some(), left.unwrap_or(0).into());
        }
        let start = schedule.action.take().and_then(|action| action.action);
        let start = start.map(|Action::StartWorkflow(start)| start);
        let mut start = start.unwrap_or_default();
        if self.kind != before.kind {
            start.workflow_type = Some(WorkflowType { name: self.kind.clone() });
        }
        if self.queue != before.queue {
            start.task_queue = Some(TaskQueue { name: self.queue.clone(), ..TaskQueue::default() });
        }
        start.workflow_id.clone_from(&self.workflow_id);
        // What only a codec can read comes back as it was.
        if !form::is_unchanged(&self.input, &before.input) {
            start.input = errors.read_or_default("input", input);
        }
        schedule.action = Some(ScheduleAction { action: Some(Action::StartWorkflow(start)) });
        if errors.is_empty() { Ok(schedule) } else { Err(errors) }
    }
}

/// Assigns the server's error to the form field that it concerns. If none matches, returns it as the message above the
/// form.
fn refusal(status: &Status) -> (FieldErrors, String) {
    const ABOUT: [(&str, &str); 10] = [
        ("time zone", "zone"),
        ("timezone", "zone"),
        ("schedule spec", "rules"),
        ("CronString", "rules"),
        ("ScheduleId", "id"),
        ("WorkflowType", "type"),
        ("workflow type", "type"),
        ("TaskQueue", "queue"),
        ("task queue", "queue"),
        ("Workflow ID", "workflow-id"),
    ];
    let (words, mut errors) = (problem::words(status), FieldErrors::default());
    let found = match status.code() {
        Code::AlreadyExists => Some("id"),
        Code::InvalidArgument => {
            ABOUT.iter().find(|(sign, _)| words.contains(sign)).map(|(_, field)| *field)
        }
        _ => None,
    };
    match found {
        Some(field) => {
            errors.add(field, words);
            (errors, String::new())
        }
        None => (errors, words.to_owned()),
    }
}

/// The schedule form, with its values and errors.
struct ScheduleForm<'f> {
    namespace: &'f str,
    typed: &'f TypedSchedule,
    errors: &'f FieldErrors,
    refused: &'f str,
    /// The conflict token of the schedule being edited. `None` for a new schedule.
    seen: Option<String>,
    /// False if the schedule's times were set through the API in a way that text rules cannot express.
    has_rules: bool,
}

impl ScheduleForm<'_> {
    async fn answer(&self, visit: &Visit) -> HttpResponse {
        let list = Address::within(self.namespace, &["schedules"]).get();
        let id = self.typed.id.as_str();
        let one = Address::within(self.namespace, &["schedules", id]).get();
        let is_new = self.seen.is_none();
        let add = Address::within(self.namespace, &["add-schedule"]).get();
        let confirmation = ConfirmationForm {
            back: html! {
                p { a.link href=(list) { "Schedules" } @if !is_new { " / " a.link href=(one) { (id) } } }
            },
            title: if is_new { "Add a schedule" } else { "Change the schedule" },
            text: html! {},
            refused: self.refused,
            to: &if is_new { add } else { format!("{one}/edit") },
            fields: self.fields(is_new),
            leave: ("Cancel", if is_new { &list } else { &one }),
            button: if is_new { "Add" } else { "Save" },
            weight: Weight::Usual,
        };
        let frame = Frame::read(visit, Some(self.namespace)).await;
        answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Schedules))
    }

    fn fields(&self, is_new: bool) -> Html {
        const MORE: [&str; 6] = ["workflow-id", "catch-up", "spread", "from", "until", "left"];
        let typed = self.typed;
        let wrong = |name| self.errors.of(name);
        let field = |name, label, value| Field::new(name, label).value(value).wrong(wrong(name));
        html! {
            @if let Some(seen) = &self.seen { input type="hidden" name=(SEEN) value=(seen); }
            @if is_new { (field("id", "Name of the schedule", &typed.id).required()) }
            (field("type", "Workflow type", &typed.kind).required())
            (field("queue", "Task queue", &typed.queue).required())
            (form::json_or("input", "Input, as JSON; several values one after another", &typed.input, wrong("input")))
            @if self.has_rules {
                (form::lines("rules", "When, one rule per line", &typed.rules, wrong("rules")))
                p."hint soft small" {
                    code { "30 9 * * 1-5" } " is 9:30 on weekdays, " code { "0 */6 * * *" } " every 6 hours, "
                    code { "@every 15m" } " every 15 minutes. " code { "@daily" } " and " code { "@hourly" } " work, too."
                }
            } @else {
                p."hint soft small" { "Its times were set through the API, and cannot be edited in this form. They \
                    stay unchanged." }
            }
            (field("zone", "Time zone", &typed.zone).placeholder("UTC, or a name such as Europe/Oslo"))
            (form::choice("overlap", "If the previous run is still running", &overlap::choices(), &typed.overlap))
            details open[MORE.iter().any(|name| !wrong(name).is_empty())] {
                summary { "More" }
                (field("workflow-id", "Workflow ID prefix", &typed.workflow_id)
                    .placeholder("The schedule's name"))
                (field("catch-up", "Catch-up window", &typed.catch_up).placeholder("365d"))
                (field("spread", "Jitter: maximum random delay", &typed.spread).placeholder("None"))
                (field("from", "From, in UTC", &typed.from).kind("datetime-local"))
                (field("until", "Until, in UTC", &typed.until).kind("datetime-local"))
                (field("left", "Remaining starts", &typed.left).placeholder("No limit"))
                (form::tick("pauses", "Pause the schedule if a run fails", typed.pauses))
                (Field::new("notes", "Notes").value(&typed.notes))
            }
        }
    }
}

async fn show_create_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    new_form(&visit, &namespace, &TypedSchedule::default(), &FieldErrors::default(), "").await
}

async fn new_form(
    visit: &Visit,
    namespace: &str,
    typed: &TypedSchedule,
    errors: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let form = ScheduleForm { namespace, typed, errors, refused, seen: None, has_rules: true };
    form.answer(visit).await
}

async fn create(
    Segments([namespace]): Segments<1>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    let typed = TypedSchedule::read(&sent);
    let schedule = match typed.apply_to(&Schedule::default(), visit.payloads(&sent, "input")) {
        Ok(schedule) => schedule,
        Err(errors) => return new_form(&visit, &namespace, &typed, &errors, "").await,
    };
    let create = api::CreateScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: typed.id.clone(),
        schedule: Some(schedule),
        identity: visit.identity(),
        request_id: visit.request_id(),
        ..Default::default()
    };
    match visit.call(&create).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &["schedules", &typed.id]).get()),
        Err(status) => {
            let (errors, refused) = refusal(&status);
            new_form(&visit, &namespace, &typed, &errors, &refused).await
        }
    }
}

async fn show_edit_form(Segments([namespace, id]): Segments<2>, visit: Visit) -> HttpResponse {
    edit_form(&visit, (&namespace, &id), None, &FieldErrors::default(), "").await
}

/// Shows the form that edits a schedule, filled with the user's `typed` values, or else with the schedule's current
/// ones.
async fn edit_form(
    visit: &Visit,
    (namespace, id): (&str, &str),
    typed: Option<TypedSchedule>,
    errors: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let described = match describe(visit, namespace, id).await {
        Ok(described) => described,
        Err(status) => {
            let frame = Frame::read(visit, Some(namespace)).await;
            return answer::page(visit, &frame, &Problem::from(status).screen());
        }
    };
    let schedule = described.schedule.unwrap_or_default();
    let typed = typed.unwrap_or_else(|| TypedSchedule::of(id, &schedule));
    let seen = Some(BASE64_URL_SAFE_NO_PAD.encode(&described.conflict_token));
    let has_rules = schedule.spec.as_ref().is_none_or(|spec| rules::write(spec).is_some());
    ScheduleForm { namespace, typed: &typed, errors, refused, seen, has_rules }.answer(visit).await
}

async fn update(
    Segments([namespace, id]): Segments<2>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    const CHANGED: &str =
        "Somebody has changed the schedule meanwhile. Save again to replace that.";
    let typed = TypedSchedule { id: id.clone(), ..TypedSchedule::read(&sent) };
    let target = (namespace.as_str(), id.as_str());
    let again = async |errors: &FieldErrors, refused: &str| {
        edit_form(&visit, target, Some(typed.clone()), errors, refused).await
    };
    let described = match describe(&visit, &namespace, &id).await {
        Ok(described) => described,
        Err(status) => return again(&FieldErrors::default(), problem::words(&status)).await,
    };
    if BASE64_URL_SAFE_NO_PAD.encode(&described.conflict_token) != sent.get(SEEN) {
        return again(&FieldErrors::default(), CHANGED).await;
    }
    let present = described.schedule.unwrap_or_default();
    let schedule = match typed.apply_to(&present, visit.payloads(&sent, "input")) {
        Ok(schedule) => schedule,
        Err(errors) => return again(&errors, "").await,
    };
    let update = api::UpdateScheduleRequest {
        namespace: namespace.clone(),
        schedule_id: id.clone(),
        schedule: Some(schedule),
        conflict_token: described.conflict_token,
        identity: visit.identity(),
        request_id: visit.request_id(),
        ..Default::default()
    };
    match visit.call(&update).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &["schedules", &id]).get()),
        Err(status) => {
            let (errors, refused) = refusal(&status);
            again(&errors, &refused).await
        }
    }
}

#[cfg(test)]
mod tests {
    use everspan_proto::{
        common::Payload,
        schedule::{ScheduleSpec, StructuredCalendarSpec},
        workflow::NewWorkflowExecutionInfo,
    };

    use super::*;

    fn schedule() -> Schedule {
        let secret = Payload {
            metadata: [("encoding".to_owned(), "binary/encrypted".into())].into(),
            data: "x".into(),
            ..Payload::default()
        };
        let start = NewWorkflowExecutionInfo {
            workflow_id: "w".into(),
            workflow_type: Some(WorkflowType { name: "W".into() }),
            input: Some(Payloads { payloads: vec![secret] }),
            workflow_run_timeout: Some(to_proto(Duration::from_secs(60))),
            ..Default::default()
        };
        Schedule {
            // Its hours never match, so it has no line.
            spec: Some(ScheduleSpec {
                structured_calendar: vec![StructuredCalendarSpec::default()],
                start_time: Some(prost_types::Timestamp { seconds: 1_797_938_009, nanos: 5 }),
                ..ScheduleSpec::default()
            }),
            action: Some(ScheduleAction { action: Some(Action::StartWorkflow(start)) }),
            ..Schedule::default()
        }
    }

    #[test]
    fn schedule_form_preserves_unedited_settings() {
        let present = schedule();
        let typed = TypedSchedule::of("s", &present);
        let changed = typed.apply_to(&present, Err("no JSON".into())).unwrap_or_default();
        assert_eq!((changed.spec, changed.action), (present.spec.clone(), present.action.clone()));
        let typed = TypedSchedule { queue: "q".into(), catch_up: "1h".into(), ..typed };
        let changed = typed.apply_to(&present, Ok(None)).unwrap_or_default();
        let (new, old) = (action(&changed).cloned(), action(&present).cloned());
        let task_queue = Some(TaskQueue { name: "q".into(), ..TaskQueue::default() });
        assert_eq!(new, old.map(|old| NewWorkflowExecutionInfo { task_queue, ..old }));
        let window = changed.policies.and_then(|policies| policies.catchup_window);
        assert_eq!(window, Some(to_proto(Duration::from_secs(3_600))));
    }

    #[test]
    fn schedule_form_assigns_each_error_to_its_field() {
        let typed = TypedSchedule {
            input: "{".into(),
            catch_up: "soon".into(),
            until: "never".into(),
            left: "-1".into(),
            ..TypedSchedule::default()
        };
        let errors =
            typed.apply_to(&Schedule::default(), Err("no JSON".into())).err().unwrap_or_default();
        for field in ["input", "catch-up", "until", "left"] {
            assert!(!errors.of(field).is_empty(), "{field}");
        }
        let about = |status: Status| refusal(&status);
        let (errors, above) =
            about(Status::invalid_argument("Invalid schedule spec: unknown time zone X"));
        assert!(!errors.of("zone").is_empty() && above.is_empty());
        let (errors, _) =
            about(Status::invalid_argument("Invalid schedule spec: Hour is not in range"));
        assert!(!errors.of("rules").is_empty());
        let (errors, above) = about(Status::permission_denied("no"));
        assert!(errors.is_empty() && above == "no");
    }
}
