//! Workflow rules: they pause matching activities before they start, until an operator intervenes.

use actix_web::web;
use everspan_proto::{
    rules::{
        WorkflowRule, WorkflowRuleAction, WorkflowRuleSpec,
        workflow_rule_action::{ActionActivityPause, Variant},
        workflow_rule_spec::{ActivityStartingTrigger, Trigger},
    },
    workflowservice as api,
};
use everspan_types::{Time, rpc::Needs};
use maud::{Html, html};
use tonic::Status;

use super::{
    collection::{self, Collection, EntryForm, FormContent, FormOutcome, FormRequest},
    confirmation::Weight,
};
use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{Field, FieldErrors},
        line::Sentence,
        mark::{Mark, Tone},
        text, time, typed,
    },
    problem::Problem,
    visit::Visit,
};

const LIST: &str = "rules";
const COLLECTION: Collection =
    Collection { segment: LIST, title: "Rules", sidebar_entry: SidebarEntry::Rules };

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, RuleList { namespace })
    };
    config
        .route(&root, web::get().to(list))
        .service(collection::resource::<CreateRule>(format!("{root}/new")))
        .service(collection::resource::<DeleteRule>(format!("{root}/{{rule}}/delete")));
}

struct RuleList {
    namespace: String,
}

fn spec(rule: &WorkflowRule) -> WorkflowRuleSpec {
    rule.spec.clone().unwrap_or_default()
}

/// What a rule does, in one sentence.
fn line(spec: &WorkflowRuleSpec) -> Sentence {
    let activities = match &spec.trigger {
        Some(Trigger::ActivityStart(start)) => start.predicate.trim(),
        None => "",
    };
    let line = match activities {
        "" => Sentence::new("Pauses each activity"),
        filter => Sentence::new("Pauses activities with ").strong(filter),
    };
    match spec.visibility_query.trim() {
        "" => line,
        filter => line.plain(" of workflows with ").strong(filter),
    }
}

impl View for RuleList {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = api::ListWorkflowRulesRequest {
            namespace: self.namespace.clone(),
            ..Default::default()
        };
        let rules = visit.call(&request).await?.rules;
        let may_change = visit.may_write(&self.namespace);
        let mut parts = Parts::default();
        let main = html! {
            div.head {
                h1 { "Rules" }
                @if may_change {
                    a."button main" href=(Address::within(&self.namespace, &[LIST, "new"]).get()) { "Create a rule" }
                }
            }
            (parts.keep("rules", self.table(&rules, visit.now, may_change)))
        };
        Ok(Screen::new("Rules", SidebarEntry::Rules, main).live(parts))
    }
}

impl RuleList {
    fn table(&self, rules: &[WorkflowRule], now: Time, may_change: bool) -> Html {
        html! {
            div #rules {
                @if rules.is_empty() {
                    div.note {
                        p { b { "No rule yet" } }
                        p.soft { "A rule pauses activities before they start, for example while a service is down" }
                    }
                } @else {
                    table.list {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } } th.id-2 { "Rule" } th { "Operation" }
                                th."when n" { "Expires" } th."number n" { span.hide { "Change" } }
                            }
                        }
                        tbody { @for rule in rules { (self.row(rule, now, may_change)) } }
                    }
                }
            }
        }
    }

    fn row(&self, rule: &WorkflowRule, now: Time, may_change: bool) -> Html {
        let spec = spec(rule);
        let ends = time::read(spec.expiration_time.as_ref());
        let is_over = ends.is_some_and(|ends| ends <= now);
        let (mark, tone) =
            if is_over { (Mark::Ended, Tone::Soft) } else { (Mark::Paused, Tone::Plain) };
        let line = line(&spec);
        let why = if rule.description.is_empty() { line.text() } else { rule.description.clone() };
        html! {
            tr {
                td.icon { (mark.silent()) }
                td.lead title=(why) { b { (text::id(&spec.id)) } }
                td class={ "sub " (tone.class()) } title=(line.text()) { (line) }
                td."n up soft" { @if let Some(ends) = ends { (time::timestamp(ends, now)) } @else { "never" } }
                td."n end" {
                    @if may_change {
                        a.link href=(Address::within(&self.namespace, &[LIST, &spec.id, "delete"]).get()) {
                            "Delete…"
                        }
                    }
                }
            }
        }
    }
}

struct CreateRule;

impl EntryForm for CreateRule {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        visit.check(Needs::Write, Some(namespace))?;
        let field = |name: &'static str, label: &'static str, placeholder: &'static str| {
            let value = sent.word(name);
            html! { (Field::new(name, label).value(value).placeholder(placeholder).wrong(wrong.of(name))) }
        };
        Ok(FormContent {
            title: "Create a rule".into(),
            text: html! {
                p {
                    "It pauses matching activities when they are about to start. They wait until they are resumed. \
                     With both filters empty, it pauses all."
                }
            },
            to: Address::within(namespace, &[LIST, "new"]).get(),
            fields: html! {
                (Field::new("id", "Name").value(sent.word("id")).wrong(wrong.of("id")).required())
                (field("activities", "Activities", "ActivityType = 'ChargeCard' AND Attempts > 3"))
                (field("workflows", "Workflow filter", "WorkflowType = 'Order'"))
                (field("ends", "Expires in", "Never, or a time such as 12 h"))
                (field("description", "Reason", ""))
                label.tick {
                    input type="checkbox" name="waiting" value="yes" checked[!sent.get("waiting").is_empty()];
                    "Also pause those that wait for a worker now"
                }
            },
            button: "Create",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        let mut wrong = FieldErrors::default();
        if sent.word("id").is_empty() {
            wrong.read::<()>("id", Err("A name is required".into()));
        }
        let ends = match sent.word("ends") {
            "" => None,
            text => wrong.read("ends", typed::time(text)).map(|time| (visit.now + time).to_proto()),
        };
        if !wrong.is_empty() {
            return Ok(FormOutcome::Invalid(wrong));
        }
        let predicate = sent.word("activities").to_owned();
        let spec = WorkflowRuleSpec {
            id: sent.word("id").to_owned(),
            visibility_query: sent.word("workflows").to_owned(),
            actions: vec![WorkflowRuleAction {
                variant: Some(Variant::ActivityPause(ActionActivityPause {})),
            }],
            expiration_time: ends,
            trigger: Some(Trigger::ActivityStart(ActivityStartingTrigger { predicate })),
        };
        let create = api::CreateWorkflowRuleRequest {
            namespace: namespace.clone(),
            spec: Some(spec),
            force_scan: !sent.get("waiting").is_empty(),
            request_id: visit.request_id(),
            identity: visit.identity(),
            description: sent.word("description").to_owned(),
        };
        Ok(FormOutcome::of_save(visit.call(&create).await))
    }
}

struct DeleteRule;

impl EntryForm for DeleteRule {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        visit.check(Needs::Write, Some(namespace))?;
        let describe =
            api::DescribeWorkflowRuleRequest { namespace: namespace.clone(), rule_id: id.clone() };
        let rule = visit.call(&describe).await?.rule.unwrap_or_default();
        Ok(FormContent {
            title: format!("Delete {id}?"),
            text: html! {
                p { (line(&spec(&rule))) }
                p { "Activities that it has paused stay paused until they are resumed." }
                dl {
                    @if !rule.description.is_empty() { dt { "Reason" } dd { (rule.description) } }
                    dt { "Created by" } dd { (rule.created_by_identity) }
                }
            },
            to: Address::within(namespace, &[LIST, id, "delete"]).get(),
            fields: html! {},
            button: "Delete",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        let delete =
            api::DeleteWorkflowRuleRequest { namespace: namespace.clone(), rule_id: id.clone() };
        Ok(FormOutcome::of_delete(visit.call(&delete).await))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workflow_rule_description_includes_its_filters() {
        let rule = |activities: &str, workflows: &str| WorkflowRuleSpec {
            visibility_query: workflows.into(),
            trigger: Some(Trigger::ActivityStart(ActivityStartingTrigger {
                predicate: activities.into(),
            })),
            ..WorkflowRuleSpec::default()
        };
        assert_eq!(line(&rule("", "")).text(), "Pauses each activity");
        assert_eq!(
            line(&rule("Attempts > 3", "WorkflowType = 'Order'")).text(),
            "Pauses activities with Attempts > 3 of workflows with WorkflowType = 'Order'"
        );
    }
}
