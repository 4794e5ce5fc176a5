//! The page of one concurrency limit: its busiest keys, or the running and queued work of one key.

use std::time::Duration;

use everspan_admin_api::{
    ConcurrencyLimit, ConcurrencyLimitDescription, DescribeConcurrencyLimitRequest, Gate,
    GateMember,
};
use everspan_types::{Time, filter::quote};
use maud::{Html, html};

use super::{ADMITTED, LIST, TITLE, amount, counts, mark, number_in, rule};
use crate::{
    frame::{Parts, Screen, SidebarEntry},
    live::View,
    paths::Address,
    pieces::{mark::Mark, text, time},
    problem::Problem,
    run::permits::{self, WAITS_FOR},
    stuck,
    visit::Visit,
};

/// Most rows in each table of a concurrency limit's page: keys, running work and queued work.
const ROWS: u32 = 50;

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
pub(super) struct LimitParameters {
    pub(super) key: String,
}

pub(super) struct LimitPage {
    pub(super) namespace: String,
    pub(super) number: String,
    /// The concurrency-limit key whose work the page shows; empty to show the whole limit.
    pub(super) key: String,
}

impl View for LimitPage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = DescribeConcurrencyLimitRequest {
            namespace: self.namespace.clone(),
            number: number_in(&self.number)?,
            key: self.key.clone(),
            rows: ROWS,
            ..Default::default()
        };
        let mut found = visit.admin().describe_concurrency_limit(request).await?.into_inner();
        let limit = found.limit.take().unwrap_or_default();
        let title = match self.key.as_str() {
            "" => text::capital(&limit.description),
            key => key.to_owned(),
        };
        let mut parts = Parts::default();
        let head = parts.keep("head", self.head(visit, &title, &limit, found.gate.as_ref()));
        let main = match &found.gate {
            Some(gate) => html! { (head) (parts.keep("gate", self.gate(&limit, gate))) },
            None => html! {
                (head)
                div.bar {
                    form action=(self.address(&[]).get()) {
                        input.field name="key" aria-label="Key" placeholder="Find a key" autocomplete="off" required;
                        button.button { "Show" }
                    }
                }
                (parts.keep("keys", self.keys(&limit, &found)))
                (parts.keep("overrides", self.overrides(&limit)))
            },
        };
        Ok(Screen::new(&title, SidebarEntry::Concurrency, main).live(parts))
    }
}

/// Describes how much of its rate limit one concurrency-limit key has used, such as "3 starts in the last period, next
/// in 20 s".
fn rate_usage(gate: &Gate) -> String {
    let next = gate.next_start().map(|when| format!(", next {when}")).unwrap_or_default();
    match gate.recent_starts_text() {
        None => "No rate".to_owned(),
        Some(usage) if !gate.rate_usage.is_empty() => format!("Started {usage}{next}"),
        Some(_) => {
            format!("{} in the last period{next}", text::many(gate.recent_starts(), "start"))
        }
    }
}

impl LimitPage {
    fn address(&self, more: &[&str]) -> Address {
        Address::within(&self.namespace, &[&[LIST, self.number.as_str()], more].concat())
    }

    fn head(
        &self,
        visit: &Visit,
        title: &str,
        limit: &ConcurrencyLimit,
        gate: Option<&Gate>,
    ) -> Html {
        let paused = limit.pause.as_ref().and_then(|_| limit.scope.as_ref()?.read().ok());
        let changed = limit.update_time.parse().ok().map(|at| Time::from_proto(&at));
        html! {
            div.head #head {
                div {
                    p {
                        a.link href=(Address::within(&self.namespace, &[LIST]).get()) { (TITLE) }
                        @if !self.key.is_empty() {
                            " / " a.link href=(self.address(&[]).get()) { (text::capital(&limit.description)) }
                        }
                    }
                    h1.title { span { (title) } }
                    p {
                        @if let Some(gate) = gate.filter(|_| !self.key.is_empty()) {
                            "Permits: " (amount(gate.places))
                            @if !limit.overrides.is_empty() { ", by its override" }
                            @let rates = limit.rates_of(&self.key);
                            @if !rates.is_empty() { ". At most " (rates.in_words()) }
                            @if limit.keep_newest { ". Keeps the newest run" }
                        } @else {
                            (rule(limit))
                            @if let Some(changed) = changed { ". Set " (time::timestamp(changed, visit.now)) }
                            @if !limit.identity.is_empty() { " by " (limit.identity) }
                            @if !limit.reason.is_empty() { ": " (limit.reason) }
                        }
                    }
                    @if let Some(gate) = gate.filter(|gate| gate.recent_starts.is_some()) { p { (rate_usage(gate)) } }
                }
                @if let Some(scope) = paused.filter(|_| visit.may_write(&self.namespace)) {
                    (stuck::pause_button(&self.namespace, "resume", &scope))
                } @else if visit.may_write(&self.namespace) {
                    a.button href=(self.address(&["change"]).get()) { "Change the limit" }
                    @if self.key.is_empty() { a.button href=(self.address(&["remove"]).get()) { "Remove…" } }
                }
            }
        }
    }

    /// Draws links to the lists of executions that a concurrency limit has queued. `value` names the limit, and
    /// optionally a key, as in the search attribute [`WAITS_FOR`].
    fn waiting_lists(&self, limit: &ConcurrencyLimit, value: &str) -> Html {
        let filter = format!("{WAITS_FOR} = {} AND ExecutionStatus = 'Running'", quote(value));
        let list = |kind| Address::within(&self.namespace, &[kind]).with("query", &filter).get();
        let has_activities = limit.scope.as_ref().is_some_and(|scope| scope.counts_activities());
        html! {
            p.small {
                a.link href=(list("workflows")) { "List the queued workflows" }
                @if has_activities { ", or " a.link href=(list("activities")) { "standalone activities" } }
            }
        }
    }

    fn keys(&self, limit: &ConcurrencyLimit, found: &ConcurrencyLimitDescription) -> Html {
        let usage = limit.usage.unwrap_or_default();
        let has_rate = limit.has_rates();
        html! {
            section #keys {
                header {
                    h2 { "Busiest keys" }
                    @if usage.waiter_count > 0 { (self.waiting_lists(limit, &limit.number.to_string())) }
                }
                @if found.busiest.is_empty() {
                    p.soft { "Nothing is admitted or queued" }
                } @else {
                    table.list {
                        thead {
                            tr {
                                th.icon { span.hide { "State" } } th { "Key" }
                                @if has_rate { th.what { "Rate" } }
                                th."number n" { "Permits" }
                                th."number n" title=(ADMITTED) { "Admitted" } th."number n" { "Queued" }
                            }
                        }
                        tbody {
                            @for gate in &found.busiest {
                                tr {
                                    td.icon { (mark(gate.holder_count).silent()) }
                                    (self.key_cell(&gate.key))
                                    @if has_rate { td."sub soft" { (rate_usage(gate)) } }
                                    td.n { (amount(gate.places)) }
                                    (counts(Some((gate.holder_count, gate.waiter_count))))
                                }
                            }
                        }
                    }
                    p.pages {
                        span {
                            "Keys in use: " (text::number(usage.key_count))
                            ". Admitted: " (text::number(usage.holder_count))
                            ". Queued: " (text::number(usage.waiter_count))
                            @if found.is_cut_off { ". The server compared only some keys, so busier ones may exist" }
                        }
                    }
                }
            }
        }
    }

    fn key_cell(&self, key: &str) -> Html {
        html! { td.lead { a href=(self.address(&[]).with("key", key).get()) { (text::id(key)) } } }
    }

    fn overrides(&self, limit: &ConcurrencyLimit) -> Html {
        let (keys, has_rates) = (limit.overridden_keys(), !limit.rate_overrides.is_empty());
        html! {
            section #overrides hidden[keys.is_empty()] {
                header { h2 { "Overrides" } }
                table.list {
                    thead { tr { th { "Key" } @if has_rates { th.what { "Rate" } } th."number n" { "Permits" } } }
                    tbody {
                        @for key in keys {
                            tr {
                                (self.key_cell(key))
                                @if has_rates { td."sub soft" { (limit.rates_of(key).to_string()) } }
                                td."n up" { (amount(limit.permits_of(key).count())) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn gate(&self, limit: &ConcurrencyLimit, gate: &Gate) -> Html {
        html! {
            div #gate {
                section {
                    header { h2 title=(ADMITTED) { "Admitted " span.soft { (text::number(gate.holder_count)) } } }
                    (self.members(&gate.holders, gate.holder_count, Mark::Works))
                }
                section {
                    header {
                        h2 { "Queued " span.soft { (text::number(gate.waiter_count)) } }
                        @if gate.waiter_count > 0 {
                            (self.waiting_lists(limit, &format!("{}/{}", limit.number, gate.key)))
                        }
                    }
                    (self.members(&gate.waiters, gate.waiter_count, Mark::Waits))
                }
            }
        }
    }

    fn members(&self, members: &[GateMember], count: u64, mark: Mark) -> Html {
        let rest = count.saturating_sub(members.len() as u64);
        html! {
            @if members.is_empty() {
                p.soft { "None" }
            } @else {
                table.list {
                    thead {
                        tr {
                            th.icon { span.hide { "State" } } th { "Execution" } th.what { "What" }
                            th."number n" { "Priority" } th."took n" { "For" }
                        }
                    }
                    tbody {
                        @for member in members {
                            @let (name, to) = permits::execution(&self.namespace, member);
                            tr {
                                td.icon { (mark.silent()) }
                                td.lead { a href=(to) { (text::id(name)) } }
                                td."sub soft" {
                                    @if member.activity_id.is_empty() { "Workflow" }
                                    @else if member.workflow_id.is_empty() { "Standalone activity" }
                                    @else { "Its activity " (member.activity_id) }
                                }
                                td."n soft" { @if member.priority > 0 { (member.priority) } }
                                td."n up soft" { (time::took(Duration::from_secs(member.seconds))) }
                            }
                        }
                    }
                }
                @if rest > 0 { p.pages { span { "And " (text::number(rest)) " more" } } }
            }
        }
    }
}
