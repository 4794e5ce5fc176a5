//! A namespace's overview: what needs a person, and then a row for each workflow type and activity type.

mod attention;
mod table;

use std::time::Duration;

use actix_web::{HttpResponse, web};
use everspan_types::statistics::SeriesKind;
use maud::html;
use tonic::Code;

use self::table::TypeTable;
use super::first;
use crate::{
    extract::Segments,
    fetch::lists,
    frame::{Parts, Screen, SidebarEntry},
    listing::ExecutionKind,
    live::{self, View},
    paths::{Address, ROOT},
    pieces::mark::Mark,
    problem::{self, Problem},
    trends::{RangeStatistics, TrendRange},
    visit::Visit,
};

/// The nodes store their counts this often.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/{{namespace}}/overview"), web::get().to(show));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct OverviewParameters {
    range: String,
}

async fn show(
    Segments([namespace]): Segments<1>,
    params: web::Query<OverviewParameters>,
    visit: Visit,
) -> HttpResponse {
    let range = TrendRange::read(&params.range);
    live::show(visit, Overview { namespace, range, is_unused: false }).await
}

struct Overview {
    namespace: String,
    range: TrendRange,
    /// True while the page shows how to run a first workflow.
    is_unused: bool,
}

impl View for Overview {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn wait_for_change(&mut self, _: &Visit) {
        let pause = if self.is_unused { live::RENDER_INTERVAL } else { REFRESH_INTERVAL };
        tokio::time::sleep(pause).await;
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let namespace = self.namespace.as_str();
        let (totals, stuck, queues) = futures::join!(
            self.range.statistics(visit, namespace),
            visit.stuck(namespace),
            visit.task_queues(namespace),
        );
        // What needs a person matters most when a shard is down, or during an upgrade.
        let totals = match totals {
            Err(why) if !matches!(why.code(), Code::Unavailable | Code::FailedPrecondition) => {
                return Err(why.into());
            }
            totals => totals,
        };
        self.is_unused = totals.as_ref().is_ok_and(|totals| totals.counted_since.is_none())
            && lists::recent(visit, ExecutionKind::Workflow, (namespace, ""), 1)
                .await?
                .rows
                .is_empty();
        if self.is_unused {
            let quickstart = first::screen(visit, namespace, "");
            return Ok(Screen {
                title: "Overview".into(),
                entry: SidebarEntry::Overview,
                ..quickstart
            });
        }
        let mut parts = Parts::default();
        let failures = totals.as_ref().ok().map(|totals| &totals.statistics.new_failures[..]);
        let attention = attention::draw(visit, namespace, &stuck, queues.as_ref().ok(), failures);
        let types = html! {
            div #types {
                @match &totals {
                    Ok(totals) => (self.tables(totals)),
                    Err(why) => section {
                        p.strip role="status" {
                            (Mark::Stuck.silent()) span { "The figures are not available: " (problem::words(why)) }
                        }
                    },
                }
            }
        };
        let main = html! {
            div.head.overview {
                div { h1 { "Overview" } }
                (self.range.tabs(&Address::within(namespace, &["overview"])))
            }
            (parts.keep("attention", attention))
            (parts.keep("types", types))
        };
        Ok(Screen::new("Overview", SidebarEntry::Overview, main).live(parts))
    }
}

impl Overview {
    fn tables(&self, totals: &RangeStatistics) -> maud::Html {
        let (namespace, range, all) = (self.namespace.as_str(), self.range, &totals.statistics);
        let table = |kind| TypeTable { namespace, range, intervals: &totals.intervals, kind };
        let mut rows = all.workflow_types.iter().chain(&all.activity_types);
        html! {
            @if all.workflow_types.is_empty() && all.activity_types.is_empty() {
                section { div.note { p { b { "No workflow ran in this range" } } } }
            }
            (table(SeriesKind::Workflow).draw(&all.workflow_types))
            (table(SeriesKind::Activity).draw(&all.activity_types))
            p."soft small footnote" {
                (totals.counting_note())
                @if rows.any(|row| row.previous.is_some()) { "Small figures compare with the period before. " }
                "Retries and resets do not count as starts. For activities, failures and durations are those of attempts."
            }
        }
    }
}
