//! Changes the rate limits and the weights of a task queue.

use std::collections::{BTreeMap, HashMap};

use actix_web::{HttpResponse, web};
use everspan_proto::{
    enums::TaskQueueType,
    taskqueue::{RateLimit, RateLimitConfig, TaskQueueConfig},
    workflowservice::{self as api, update_task_queue_config_request::RateLimitUpdate},
};
use everspan_types::TaskKind;
use everspan_types::stuck::tasks_name;
use maud::{Html, html};

use super::{
    confirmation::{ConfirmationForm, Weight},
    queue::{KIND_TYPES, capital, describe},
};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, SidebarEntry},
    paths::{Address, ROOT},
    pieces::form::{self, Field, FieldErrors, FormFields},
    problem::{self, Problem},
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/queues/{{queue}}/limits");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct LimitParameters {
    kind: String,
}

/// Parses the kind of task in the URL. The default is activity tasks.
fn kind_in(name: &str) -> (TaskKind, TaskQueueType) {
    match name {
        "workflow" => KIND_TYPES[0],
        "nexus" => KIND_TYPES[2],
        _ => KIND_TYPES[1],
    }
}

/// The values of the queue limits form.
#[derive(Debug, Default, PartialEq)]
struct TypedLimits {
    /// Tasks per second for the whole queue; empty for no limit.
    rate: String,
    /// Tasks per second for each fairness key; empty for no limit.
    key_rate: String,
    /// The fairness weights, as lines such as `gold = 5`.
    weights: String,
    reason: String,
}

impl TypedLimits {
    fn of(config: &TaskQueueConfig) -> Self {
        let rate = |limit: &Option<RateLimitConfig>| {
            let limit = limit.as_ref().and_then(|limit| limit.rate_limit);
            limit.map(|limit| limit.requests_per_second.to_string()).unwrap_or_default()
        };
        let weights: BTreeMap<_, _> = config.fairness_weight_overrides.iter().collect();
        let weights = weights.iter().map(|(key, weight)| format!("{key} = {weight}"));
        Self {
            rate: rate(&config.queue_rate_limit),
            key_rate: rate(&config.fairness_keys_rate_limit_default),
            weights: weights.collect::<Vec<_>>().join("\n"),
            reason: String::new(),
        }
    }

    fn read(sent: &FormFields) -> Self {
        Self {
            rate: sent.word("rate").to_owned(),
            key_rate: sent.word("key-rate").to_owned(),
            weights: sent.lines("weights"),
            reason: sent.word("reason").to_owned(),
        }
    }

    /// Builds the request that changes the `present` configuration to the form's values.
    fn changes(
        &self,
        present: &TaskQueueConfig,
    ) -> Result<api::UpdateTaskQueueConfigRequest, FieldErrors> {
        let (before, mut errors) = (Self::of(present), FieldErrors::default());
        let update = |rate: Option<f32>| RateLimitUpdate {
            rate_limit: rate.map(|requests_per_second| RateLimit { requests_per_second }),
            reason: self.reason.clone(),
        };
        let rate = errors.read_or_default("rate", rate(&self.rate));
        let key_rate = errors.read_or_default("key-rate", self::rate(&self.key_rate));
        let weights = errors.read_or_default("weights", weights(&self.weights));
        if !errors.is_empty() {
            return Err(errors);
        }
        let old = &present.fairness_weight_overrides;
        let gone = old.keys().filter(|key| !weights.contains_key(*key)).cloned();
        Ok(api::UpdateTaskQueueConfigRequest {
            update_queue_rate_limit: (self.rate != before.rate).then(|| update(rate)),
            update_fairness_key_rate_limit_default: (self.key_rate != before.key_rate)
                .then(|| update(key_rate)),
            unset_fairness_weight_overrides: gone.collect(),
            set_fairness_weight_overrides: weights,
            ..Default::default()
        })
    }
}

fn rate(text: &str) -> Result<Option<f32>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let rate = text.parse::<f32>().ok().filter(|rate| rate.is_finite() && *rate >= 0.0);
    rate.map(Some).ok_or_else(|| "Enter a number of tasks, such as 50 or 0.5".into())
}

fn weights(text: &str) -> Result<HashMap<String, f32>, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines
        .map(|line| {
            let bad = || format!("“{line}” is not a key with a weight above 0, such as gold = 5");
            let (key, weight) = line.rsplit_once('=').ok_or_else(bad)?;
            let weight = weight.trim().parse::<f32>().ok();
            let weight = weight.filter(|weight| weight.is_finite() && *weight > 0.0);
            let key = key.trim();
            if key.is_empty() { Err(bad()) } else { Ok((key.to_owned(), weight.ok_or_else(bad)?)) }
        })
        .collect()
}

async fn show_form(
    Segments([namespace, queue]): Segments<2>,
    params: web::Query<LimitParameters>,
    visit: Visit,
) -> HttpResponse {
    let (kind, api_kind) = kind_in(&params.kind);
    match describe(&visit, &namespace, &queue, api_kind).await {
        Ok(described) => {
            let typed = TypedLimits::of(&described.config.unwrap_or_default());
            confirmation_page(
                &visit,
                (&namespace, &queue),
                kind,
                &typed,
                &FieldErrors::default(),
                "",
            )
            .await
        }
        Err(status) => {
            let frame = Frame::read(&visit, Some(&namespace)).await;
            answer::page(&visit, &frame, &Problem::from(status).screen())
        }
    }
}

async fn confirmation_page(
    visit: &Visit,
    (namespace, queue): (&str, &str),
    kind: TaskKind,
    typed: &TypedLimits,
    errors: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    let list = Address::within(namespace, &["queues"]).get();
    let back = Address::within(namespace, &["queues", queue]).get();
    let here = Address::within(namespace, &["queues", queue, "limits"]);
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(list) { "Task queues" } " / " a.link href=(back) { (queue) } } },
        title: "Limits of the queue",
        text: html! {
            nav.tabs aria-label="Kind of tasks" {
                @for (other, _) in KIND_TYPES {
                    a href=(here.clone().with("kind", other.name()).get())
                        aria-current=[(other == kind).then_some("page")] { (capital(tasks_name(other))) }
                }
            }
        },
        refused,
        to: &here.clone().get(),
        fields: fields(kind, typed, errors),
        leave: ("Go back", &back),
        button: "Save",
        weight: Weight::Usual,
    };
    let frame = Frame::read(visit, Some(namespace)).await;
    answer::page(visit, &frame, &confirmation.screen(visit, SidebarEntry::Queues))
}

fn fields(kind: TaskKind, typed: &TypedLimits, errors: &FieldErrors) -> Html {
    html! {
        input type="hidden" name="kind" value=(kind.name());
        @if kind == TaskKind::Workflow {
            p."hint soft small" { "Workflow tasks have weights, but no rate limit." }
        } @else {
            (Field::new("rate", "Tasks per second").value(&typed.rate).placeholder("No limit")
                .wrong(errors.of("rate")))
            (Field::new("key-rate", "Tasks per second for each fairness key").value(&typed.key_rate)
                .placeholder("No limit").wrong(errors.of("key-rate")))
        }
        (form::lines("weights", "Weights of fairness keys", &typed.weights, errors.of("weights")))
        p."hint soft small" {
            "One per line, such as " code { "gold = 5" } ". All other keys have the weight of their tasks, or 1."
        }
        @if kind != TaskKind::Workflow {
            (Field::new("reason", "Reason").value(&typed.reason))
        }
    }
}

async fn send(
    Segments([namespace, queue]): Segments<2>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    let (kind, api_kind) = kind_in(sent.get("kind"));
    let typed = TypedLimits::read(&sent);
    let target = (namespace.as_str(), queue.as_str());
    let none = FieldErrors::default();
    let present = match describe(&visit, &namespace, &queue, api_kind).await {
        Ok(described) => described.config.unwrap_or_default(),
        Err(status) => {
            return confirmation_page(&visit, target, kind, &typed, &none, problem::words(&status))
                .await;
        }
    };
    let changes = match typed.changes(&present) {
        Ok(changes) => changes,
        Err(errors) => return confirmation_page(&visit, target, kind, &typed, &errors, "").await,
    };
    let update = api::UpdateTaskQueueConfigRequest {
        namespace: namespace.clone(),
        identity: visit.identity(),
        task_queue: queue.clone(),
        task_queue_type: api_kind as i32,
        ..changes
    };
    match visit.call(&update).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &["queues", &queue]).get()),
        Err(status) => {
            confirmation_page(&visit, target, kind, &typed, &none, problem::words(&status)).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_limits_form_sends_only_changed_settings() {
        let present = TaskQueueConfig {
            queue_rate_limit: Some(RateLimitConfig {
                rate_limit: Some(RateLimit { requests_per_second: 50.0 }),
                ..Default::default()
            }),
            fairness_weight_overrides: [("gold".into(), 5.0), ("old".into(), 0.5)].into(),
            ..Default::default()
        };
        let same = TypedLimits::of(&present);
        assert_eq!((same.rate.as_str(), same.weights.as_str()), ("50", "gold = 5\nold = 0.5"));
        let changes = same.changes(&present).unwrap_or_default();
        assert_eq!(changes.update_queue_rate_limit, None);
        assert!(changes.unset_fairness_weight_overrides.is_empty());

        let typed = TypedLimits { rate: String::new(), weights: "gold=7".into(), ..same };
        let changes = typed.changes(&present).unwrap_or_default();
        let removed = changes.update_queue_rate_limit.map(|update| update.rate_limit);
        assert_eq!(removed, Some(None));
        assert_eq!(changes.unset_fairness_weight_overrides, ["old"]);
        assert_eq!(changes.set_fairness_weight_overrides, [("gold".into(), 7.0)].into());
    }

    #[test]
    fn queue_limits_form_shows_errors_beside_fields() {
        let typed = TypedLimits {
            rate: "many".into(),
            key_rate: "-1".into(),
            weights: "gold = 0".into(),
            ..TypedLimits::default()
        };
        let errors = typed.changes(&TaskQueueConfig::default()).err().unwrap_or_default();
        for field in ["rate", "key-rate", "weights"] {
            assert!(!errors.of(field).is_empty(), "{field}");
        }
        assert!(errors.of("weights").contains("gold = 0"));
        let html = fields(TaskKind::Activity, &typed, &errors).into_string();
        assert!(html.contains("value=\"many\"") && html.matches("aria-invalid").count() == 3);
    }
}
