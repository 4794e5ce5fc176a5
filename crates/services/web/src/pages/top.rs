//! The heaviest namespaces, workflows and clients of the last minute, and what fills the disk.

mod storage;

use std::cmp::Reverse;

use actix_web::{HttpResponse, web};
use everspan_admin_api::{GetClusterTrafficRequest, GetTrafficRequest, Traffic, TrafficRow};
use everspan_types::rpc::Needs;
use maud::{Html, html};

use crate::{
    extract::Segments,
    frame::{Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::{self, Address, ROOT},
    pieces::text,
    problem::Problem,
    visit::Visit,
};

const TITLE: &str = "Top consumers";
/// Most rows of a table.
const ROWS: usize = 10;

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/{{namespace}}/top"), web::get().to(show));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct TopParameters {
    by: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TopTab {
    Calls,
    Bytes,
    Storage,
}

/// Each tab with the value of the parameter `by`, and its label.
const TABS: [(TopTab, &str, &str); 3] = [
    (TopTab::Calls, "calls", "Calls"),
    (TopTab::Bytes, "bytes", "Bytes written"),
    (TopTab::Storage, "storage", "Storage"),
];

async fn show(
    Segments([namespace]): Segments<1>,
    params: web::Query<TopParameters>,
    visit: Visit,
) -> HttpResponse {
    let tab =
        TABS.iter().find(|(_, name, _)| *name == params.by).map_or(TopTab::Calls, |tab| tab.0);
    live::show(visit, TopPage { namespace, tab }).await
}

struct TopPage {
    namespace: String,
    tab: TopTab,
}

impl View for TopPage {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let request = GetTrafficRequest { namespace: self.namespace.clone() };
        // Also reports a namespace that does not exist.
        let mut traffic = visit.admin().get_traffic(request).await?.into_inner();
        let sees_all = visit.may(Needs::Read, None);
        if sees_all {
            traffic =
                visit.admin().get_cluster_traffic(GetClusterTrafficRequest {}).await?.into_inner();
        }
        if self.tab == TopTab::Storage {
            let content = storage::draw(visit, &self.namespace, &traffic.stored).await?;
            let about = "Stored history, before compression and replication";
            return Ok(self.screen(about, &content));
        }
        let scope = if sees_all { "all namespaces" } else { "this namespace" };
        let mut parts = Parts::default();
        let content = parts.keep("traffic", draw_traffic(traffic, self.tab));
        Ok(self.screen(&format!("The last minute, in {scope}"), &content).live(parts))
    }
}

impl TopPage {
    fn screen(&self, about: &str, content: &Html) -> Screen {
        let main = html! {
            div.head { div { h1 { (TITLE) } p { (about) } } }
            nav.tabs aria-label="Measure" {
                @for (tab, name, label) in TABS {
                    @let to = Address::within(&self.namespace, &["top"]).with("by", name);
                    a href=(to.get()) aria-current=[(tab == self.tab).then_some("page")] { (label) }
                }
            }
            (content)
        };
        Screen::new(TITLE, SidebarEntry::Top, main)
    }
}

/// A row of a ranking.
struct RankedRow {
    name: String,
    link: Option<String>,
    /// Shown beside the name.
    detail: String,
    /// The figure by which the rows are sorted.
    weight: u64,
    figures: [String; 2],
}

/// Draws a table whose rows are sorted by weight, each with a bar. `heads` names the subject, its detail and the two
/// figures.
fn ranking(heads: [&str; 4], mut rows: Vec<RankedRow>) -> Html {
    rows.sort_by_key(|row| Reverse(row.weight));
    rows.truncate(ROWS);
    let heaviest = rows.first().map_or(0, |row| row.weight).max(1);
    html! {
        @if !rows.is_empty() {
            section {
                table.list.ranking {
                    thead {
                        tr {
                            th { (heads[0]) } th.id-2 { (heads[1]) }
                            th.id-2 { span.hide { "Compared with the first row" } }
                            th."took n" { (heads[2]) } th."took n" { (heads[3]) }
                        }
                    }
                    tbody {
                        @for row in &rows {
                            tr {
                                td.lead {
                                    @match &row.link {
                                        Some(link) => a href=(link) { (text::id(&row.name)) },
                                        None => (text::id(&row.name)),
                                    }
                                }
                                td."sub soft" { (row.detail) }
                                td.meter {
                                    @let percent = row.weight as f64 * 100.0 / heaviest as f64;
                                    svg aria-hidden="true" {
                                        rect width="100%" height="100%" rx="2" {}
                                        rect.part width=(format!("{percent:.1}%")) height="100%" rx="2" {}
                                    }
                                }
                                td."n up" { (row.figures[0]) span.unit { " " (heads[2].to_lowercase()) } }
                                td."n end" { (row.figures[1]) span.unit { " " (heads[3].to_lowercase()) } }
                            }
                        }
                    }
                }
            }
        }
    }
}

fn draw_traffic(traffic: Traffic, tab: TopTab) -> Html {
    let ranked = |rows: Vec<TrafficRow>, link: fn(&TrafficRow) -> Option<String>| {
        let ranked = |row: TrafficRow| RankedRow {
            link: link(&row),
            weight: if tab == TopTab::Bytes { row.bytes } else { row.calls },
            figures: [text::number(row.calls), text::size(row.bytes)],
            name: row.name,
            detail: row.namespace,
        };
        rows.into_iter().map(ranked).collect::<Vec<_>>()
    };
    let Traffic { namespaces, workflow_types, workflows, clients, missing_nodes, .. } = traffic;
    let mut namespaces =
        ranked(namespaces, |row| Some(Address::within(&row.namespace, &["workflows"]).get()));
    namespaces.iter_mut().for_each(|row| row.name = std::mem::take(&mut row.detail));
    let types = ranked(workflow_types, |row| {
        (!row.name.is_empty()).then(|| paths::workflow_type(&row.namespace, &row.name).get())
    });
    let workflows = ranked(workflows, |row| Some(paths::run(&row.namespace, &row.name, "", "")));
    html! {
        div #traffic {
            @for node in missing_nodes {
                section { p.soft { "Not counted: node " (node) ", which does not respond" } }
            }
            @if namespaces.is_empty() {
                section.note {
                    p { b { "No traffic in the last minute" } }
                    p.soft { "The busiest workflows and clients appear here as soon as calls arrive" }
                }
            }
            (ranking(["Namespace", "", "Calls", "Written"], namespaces))
            (ranking(["Workflow type", "Namespace", "Calls", "Written"], types))
            (ranking(["Workflow ID", "Namespace", "Calls", "Written"], workflows))
            (ranking(["Client", "Namespace", "Calls", "Sent"], ranked(clients, |_| None)))
        }
    }
}
