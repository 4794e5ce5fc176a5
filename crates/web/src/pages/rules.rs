//! Workflow rules: they pause matching activities before they start, until somebody has looked.

use actix_web::{HttpResponse, web};
use everspan_proto::{
    rules::{
        WorkflowRule, WorkflowRuleAction, WorkflowRuleSpec,
        workflow_rule_action::{ActionActivityPause, Variant},
        workflow_rule_spec::{ActivityStartingTrigger, Trigger},
    },
    workflowservice as api,
};
use everspan_types::{Time, rpc::Needs};
use maud::{Markup, html};
use uuid::Uuid;

use super::ask::{ChangeQuestion, Weight};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Parts, Place, Screen},
    live::{self, View},
    paths::{Address, ROOT},
    pieces::{
        form::{Field, FieldErrors, Sent},
        line::Sentence,
        mark::{Mark, Tone},
        text, time, typed,
    },
    problem::{self, Problem},
    visit::Visit,
};

const LIST: &str = "rules";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let root = format!("{ROOT}/{{namespace}}/{LIST}");
    let list = |Segments([namespace]): Segments<1>, visit: Visit| {
        live::show(visit, RuleList { namespace })
    };
    config
        .route(&root, web::get().to(list))
        .service(
            web::resource(format!("{root}/new"))
                .route(web::get().to(ask))
                .route(web::post().to(create)),
        )
        .service(
            web::resource(format!("{root}/{{rule}}/delete"))
                .route(web::get().to(ask_delete))
                .route(web::post().to(delete)),
        );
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

    async fn look(&mut self, visit: &Visit) -> Result<Screen, Problem> {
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
        Ok(Screen::new("Rules", Place::Rules, main).live(parts))
    }
}

impl RuleList {
    fn table(&self, rules: &[WorkflowRule], now: Time, may_change: bool) -> Markup {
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
                                th.icon { span.hide { "State" } } th.id-2 { "Rule" } th { "What it does" }
                                th."when n" { "Ends" } th."number n" { span.hide { "Change" } }
                            }
                        }
                        tbody { @for rule in rules { (self.row(rule, now, may_change)) } }
                    }
                }
            }
        }
    }

    fn row(&self, rule: &WorkflowRule, now: Time, may_change: bool) -> Markup {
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
                td."n up soft" { @if let Some(ends) = ends { (time::moment(ends, now)) } @else { "never" } }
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

async fn ask(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    page(&visit, &namespace, &Sent(Vec::new()), &FieldErrors::default(), "").await
}

async fn page(
    visit: &Visit,
    namespace: &str,
    sent: &Sent,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    if let Err(status) = visit.check(Needs::Write, Some(namespace)) {
        return answer::problem(visit, namespace, status).await;
    }
    let list = Address::within(namespace, &[LIST]).get();
    let field = |name: &'static str, label: &'static str, placeholder: &'static str| {
        let value = sent.word(name);
        html! { (Field::new(name, label).value(value).placeholder(placeholder).wrong(wrong.of(name))) }
    };
    let question = ChangeQuestion {
        back: html! { p { a.link href=(list) { "Rules" } } },
        title: "Create a rule",
        text: html! {
            p {
                "It pauses matching activities when they are about to start. They wait until somebody lets them go on. \
                 With both filters empty, it pauses all."
            }
        },
        refused,
        to: &Address::within(namespace, &[LIST, "new"]).get(),
        fields: html! {
            (Field::new("id", "Name").value(sent.word("id")).wrong(wrong.of("id")).required())
            (field("activities", "Activities", "ActivityType = 'ChargeCard' AND Attempts > 3"))
            (field("workflows", "Of workflows", "WorkflowType = 'Order'"))
            (field("ends", "Ends in", "Never, or a time such as 12 h"))
            (field("description", "Why", ""))
            label.tick {
                input type="checkbox" name="waiting" value="yes" checked[!sent.get("waiting").is_empty()];
                "Also pause those that wait for a worker now"
            }
        },
        leave: ("Leave it", &list),
        button: "Create",
        weight: Weight::Usual,
    };
    question.answer(visit, namespace, Place::Rules).await
}

async fn create(
    Segments([namespace]): Segments<1>,
    Change { visit, sent }: Change,
) -> HttpResponse {
    let mut wrong = FieldErrors::default();
    if sent.word("id").is_empty() {
        wrong.read::<()>("id", Err("It needs a name".into()));
    }
    let ends = match sent.word("ends") {
        "" => None,
        text => wrong.read("ends", typed::time(text)).map(|time| (visit.now + time).to_proto()),
    };
    if !wrong.is_empty() {
        return page(&visit, &namespace, &sent, &wrong, "").await;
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
        request_id: Uuid::new_v4().to_string(),
        identity: visit.identity(),
        description: sent.word("description").to_owned(),
    };
    match visit.call(&create).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &[LIST]).get()),
        Err(status) => {
            let refused = text::capital(problem::words(&status));
            page(&visit, &namespace, &sent, &wrong, &refused).await
        }
    }
}

async fn ask_delete(Segments([namespace, rule]): Segments<2>, visit: Visit) -> HttpResponse {
    deletion(&visit, &namespace, &rule, "").await
}

async fn deletion(visit: &Visit, namespace: &str, id: &str, refused: &str) -> HttpResponse {
    let asked = async {
        visit.check(Needs::Write, Some(namespace))?;
        let request = api::DescribeWorkflowRuleRequest {
            namespace: namespace.to_owned(),
            rule_id: id.to_owned(),
        };
        visit.call(&request).await
    };
    let rule = match asked.await {
        Ok(found) => found.rule.unwrap_or_default(),
        Err(status) => return answer::problem(visit, namespace, status).await,
    };
    let list = Address::within(namespace, &[LIST]).get();
    let question = ChangeQuestion {
        back: html! { p { a.link href=(list) { "Rules" } } },
        title: &format!("Delete {id}?"),
        text: html! {
            p { (line(&spec(&rule))) }
            p { "Activities that it has paused stay so until somebody lets them go on." }
            dl {
                @if !rule.description.is_empty() { dt { "Why" } dd { (rule.description) } }
                dt { "Made by" } dd { (rule.created_by_identity) }
            }
        },
        refused,
        to: &Address::within(namespace, &[LIST, id, "delete"]).get(),
        fields: html! {},
        leave: ("Leave it", &list),
        button: "Delete",
        weight: Weight::Usual,
    };
    question.answer(visit, namespace, Place::Rules).await
}

async fn delete(
    Segments([namespace, rule_id]): Segments<2>,
    Change { visit, .. }: Change,
) -> HttpResponse {
    let delete =
        api::DeleteWorkflowRuleRequest { namespace: namespace.clone(), rule_id: rule_id.clone() };
    match visit.call(&delete).await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &[LIST]).get()),
        Err(status) => deletion(&visit, &namespace, &rule_id, problem::words(&status)).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_a_sentence() {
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
