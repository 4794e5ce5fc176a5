//! Draws the map: a row for each node, and a column for each shard. Positions have no unit, so the style sheet decides
//! on the width.

use std::time::Duration;

use everspan_admin_api::{Cluster, Node, Shard, SlotMove};
use maud::{Html, html};

use super::SEGMENT;
use crate::{
    cluster::{self, Presence, members, needs, presence},
    paths::Address,
    pieces::{mark::icon, text, time},
};

/// Most shards that the cluster map shows, one per column.
const COLUMNS_MAX: usize = 32;
/// Minimum number of shard columns in the cluster map. Unused ones stay empty, so that cells keep their size.
const COLUMNS_MIN: usize = 17;
/// Most rows of the shard table.
const ROWS_MAX: usize = 200;
/// Total width of the cluster map's shard columns, in the SVG units of the arcs drawn between them. [`GAP`] is the
/// space between two columns.
const WIDTH: f64 = 540.0;
const GAP: f64 = 4.0;

/// The shards that the cluster map shows as columns.
struct Columns<'c> {
    shards: Vec<&'c Shard>,
    /// Number of empty columns after the shards.
    spare: usize,
}

impl<'c> Columns<'c> {
    fn of(cluster: &'c Cluster) -> Self {
        let shards = cluster::notable(cluster, COLUMNS_MAX);
        let spare = COLUMNS_MIN.saturating_sub(shards.len());
        Self { shards, spare }
    }

    fn class(&self) -> &'static str {
        if self.shards.len() > COLUMNS_MIN { "cells many" } else { "cells" }
    }

    /// The x coordinate of the centre of a shard's column; `None` if the shard is not shown.
    fn middle(&self, shard: u32) -> Option<f64> {
        let at = self.shards.iter().position(|known| known.id == shard)?;
        let step = (WIDTH + GAP) / (self.shards.len() + self.spare) as f64;
        Some(step.mul_add(at as f64, (step - GAP) / 2.0))
    }

    fn pad(&self) -> Html {
        html! { @for _ in 0..self.spare { span {} } }
    }
}

/// The data from which the cluster page is drawn.
pub(super) struct MapPage<'p> {
    pub(super) namespace: &'p str,
    pub(super) cluster: &'p Cluster,
    /// True if the user may change the cluster.
    pub(super) may_change: bool,
}

impl MapPage<'_> {
    /// The URL of a cluster operation, or of another cluster page.
    pub(super) fn to(&self, page: &str) -> Address {
        Address::within(self.namespace, &[SEGMENT, page])
    }
}

/// Draws the map of nodes and shards.
pub(super) fn map(page: &MapPage<'_>) -> Html {
    let cluster = page.cluster;
    let columns = Columns::of(cluster);
    let has = |expected| {
        let of = |node| columns.shards.iter().any(|shard| presence(node, shard) == expected);
        members(cluster).any(of)
    };
    html! {
        section #map {
            header {
                h2 { "Nodes and shards" }
                p."key soft" {
                    i.leads {} "leads"
                    @if !cluster.is_single_node { i {} "has a replica" }
                    @if has(Presence::Copies) { i.learns {} "is copying it" }
                    @if has(Presence::Silent) { i.silent {} "is not responding" }
                }
            }
            ol.map {
                @if !cluster.moves.is_empty() { (arcs(&cluster.moves, &columns)) }
                li.bare {
                    span."soft n" {
                        @if columns.shards.len() < cluster.shards.len() {
                            (columns.shards.len()) " of " (text::many(cluster.shards.len(), "shard"))
                            ": those that move, and the busiest"
                        }
                    }
                    div class=(columns.class()) aria-hidden="true" {
                        @for shard in &columns.shards { span { (shard.id) } }
                        (columns.pad())
                    }
                }
                @for node in members(cluster) { (row(page, node, &columns)) }
                (loads(&columns))
            }
        }
    }
}

/// Draws each move of slots (hash values of workflow IDs) as an arc between the columns of the two shards.
fn arcs(moves: &[SlotMove], columns: &Columns<'_>) -> Html {
    let sum = |of: fn(&SlotMove) -> u32| moves.iter().map(of).sum::<u32>();
    let (left, all) = (sum(|slots| slots.left), sum(|slots| slots.count));
    let arc = |slots: &SlotMove| {
        let (from, to) = (columns.middle(slots.from)?, columns.middle(slots.to)?);
        let top = 44.0 - (30.0 + (to - from).abs() * 0.13).min(80.0);
        let path = format!("M{from:.1} 44Q{:.1} {top:.1} {to:.1} 44", f64::midpoint(from, to));
        let done = (slots.count - slots.left.min(slots.count)) * 100 / slots.count.max(1);
        Some((from, to, path, done))
    };
    html! {
        li.bare {
            span."now n" { (text::number(all - left.min(all))) " of " (text::many(all, "slot")) " moved" }
            div.arc {
                svg viewBox="0 0 540 48" aria-hidden="true" {
                    @for (from, to, path, done) in moves.iter().filter_map(arc) {
                        path.way d=(path) {}
                        @if done > 0 { path.gone pathLength="100" stroke-dasharray={ (done) " 100" } d=(path) {} }
                        circle cx={ (format!("{from:.1}")) } cy="44" r="3" {}
                        circle cx={ (format!("{to:.1}")) } cy="44" r="3" {}
                    }
                }
            }
        }
    }
}

pub(super) fn meter(part: u64, warns: bool, label: &str) -> Html {
    html! {
        div class=(if warns { "meter wait" } else { "meter" }) {
            svg aria-hidden="true" {
                rect width="100%" height="4" rx="2" {}
                rect.part width={ (part.min(100)) "%" } height="4" rx="2" {}
            }
            (label)
        }
    }
}

/// Draws a node's disk and CPU usage, if it reports them.
fn meters(node: &Node) -> Html {
    if !node.is_there {
        let silence = node.silent_seconds.map(|s| time::about(Duration::from_secs(s)));
        return html! {
            div."meter wait" { "No response" @if let Some(silence) = silence { " for " (silence) } }
            div.meter {}
        };
    }
    html! {
        @match (node.disk_used_percent(), node.disk_bytes) {
            (Some(used), Some(all)) => {
                (meter(used, cluster::is_full(node), &format!("Disk {used} % of {}", text::size(all))))
            }
            _ => div.meter { "Disk unknown" },
        }
        @match node.processor_percent {
            Some(part) => (meter(part.into(), false, &format!("CPU {part} %"))),
            None => div.meter { "CPU unknown" },
        }
    }
}

fn row(page: &MapPage<'_>, node: &Node, columns: &Columns<'_>) -> Html {
    let leads = columns.shards.iter().filter(|shard| shard.leader == node.id);
    let leads: Vec<String> = leads.map(|shard| shard.id.to_string()).collect();
    let label = match leads.as_slice() {
        [] => format!("Node {} leads no shard", node.id),
        [one] => format!("Node {} leads shard {one}", node.id),
        all => format!("Node {} leads shards {}", node.id, all.join(", ")),
    };
    let zone = if node.zone.is_empty() { String::new() } else { format!("zone {}", node.zone) };
    html! {
        li {
            div {
                b { "Node " (node.id) }
                span.soft title=(zone) { @if node.state == "draining" { "is being drained" } @else { (zone) } }
            }
            div."soft where" title=(node.address) { (node.address) }
            (meters(node))
            div class=(columns.class()) role="img" aria-label=(label) {
                @for shard in &columns.shards {
                    @let has = presence(node, shard);
                    i class=(has.class()) title={ "Node " (node.id) " " (has.words()) " shard " (shard.id) } {}
                }
                (columns.pad())
            }
            (menu(page, node))
        }
    }
}

/// Draws the menu of operations on a node.
fn menu(page: &MapPage<'_>, node: &Node) -> Html {
    if !page.may_change || page.cluster.is_single_node {
        return html! { span {} };
    }
    let to = |order: &str| page.to(order).with("node", &node.id.to_string()).get();
    html! {
        details.menu {
            summary aria-label={ "Change node " (node.id) } { (icon("dots")) }
            ul {
                @if node.state == "draining" {
                    li { a href=(to("keep")) { "Stop draining…" } }
                } @else {
                    li { a href=(to("drain")) { "Drain it…" } }
                }
                @if node.is_there && cluster::drill::current(page.cluster).is_none() {
                    li { a href={ (to("drill")) "&what=leaders" } { "Drill: transfer its leadership…" } }
                    li { a href=(to("drill")) { "Drill: take it offline for a minute…" } }
                }
                @if !page.cluster.shards.iter().any(|shard| needs(shard, node.id)) {
                    li { a.fail href=(to("remove")) { "Remove it permanently…" } }
                }
            }
        }
    }
}

/// Draws a bar for each shard's request rate, relative to the busiest shard.
fn loads(columns: &Columns<'_>) -> Html {
    let calls: Vec<f64> =
        columns.shards.iter().map(|shard| shard.calls_per_second.unwrap_or(0.0)).collect();
    if columns.shards.iter().all(|shard| shard.calls_per_second.is_none()) {
        return html! {};
    }
    let most = calls.iter().copied().fold(0.0, f64::max);
    let mean = calls.iter().sum::<f64>() / calls.len().max(1) as f64;
    // One shard that has twice as much to do as the others is worth a look, unless all have little.
    let is_busy = |calls: f64| calls >= 10.0 && calls > mean * 2.0;
    html! {
        li.bare {
            span."soft n" { "Requests per shard" }
            div class={ (columns.class()) " loads" } aria-hidden="true" {
                @for (shard, calls) in columns.shards.iter().zip(&calls) {
                    @let height = if most > 0.0 { (calls * 100.0 / most) as u64 } else { 0 }.max(3);
                    svg {
                        title { "Shard " (shard.id) ": " (rate(*calls)) " requests per second" }
                        rect.busy[is_busy(*calls)] y={ (100 - height.min(100)) "%" } width="100%"
                            height={ (height) "%" } rx="2" {}
                    }
                }
                (columns.pad())
            }
        }
    }
}

/// Formats a request rate, with one decimal below 10: "0.4", "534".
fn rate(calls: f64) -> String {
    if calls > 0.0 && calls < 10.0 {
        format!("{calls:.1}")
    } else {
        text::number(calls.round() as u64)
    }
}

/// Draws the table of shards.
pub(super) fn table(cluster: &Cluster) -> Html {
    let shards = cluster::notable(cluster, ROWS_MAX);
    let figure = |figure: Option<String>| figure.unwrap_or_else(|| "–".into());
    html! {
        details.all #shards {
            summary {
                @if shards.len() < cluster.shards.len() { (shards.len()) " of " (text::many(cluster.shards.len(), "shard")) }
                @else if shards.len() == 1 { "The shard" } @else { "All " (shards.len()) " shards" }
                " as a table"
            }
            table."list shards" {
                thead {
                    tr {
                        th.number { "Shard" } th.number { "Leader" }
                        th."number n" { "Slots" } th."number n" { "Open" } th."number n" { "Calls/s" }
                        th."number n" { "Replicas" } th."what gap" { "State" }
                    }
                }
                tbody {
                    @for shard in shards {
                        @let (tone, state) = cluster::state(cluster, shard);
                        tr {
                            td.lead { b { "Shard " (shard.id) } }
                            td { @if shard.leader == 0 { "none" } @else { "Node " (shard.leader) } }
                            td."n up" { (text::number(shard.slots)) span.unit { " slots" } }
                            td.n { (figure(shard.open_executions.map(text::number))) }
                            td.n { (figure(shard.calls_per_second.map(rate))) }
                            td."n end" {
                                (shard.close.len()) " of " (shard.wanted.len()) span.unit { " replicas" }
                            }
                            td class={ "sub " (tone.class()) } title=(state.text()) { (state) }
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::samples::cluster;

    fn map_html(cluster: &Cluster) -> String {
        map(&MapPage { namespace: "shop", cluster, may_change: true }).into_string()
    }

    #[test]
    fn cluster_map_draws_one_column_per_shard() {
        let one = cluster(17);
        let html = map_html(&one);
        assert_eq!(html.matches("<i class=\"leads\" title").count(), 17);
        assert_eq!(html.matches("has a replica of shard 5\"").count(), 2);
        assert!(
            html.contains("Node 2 leads no shard") && !html.contains("is copying it"),
            "{html}"
        );
        // The middles of the first and the last column.
        let columns = Columns::of(&one);
        assert_eq!((columns.middle(1), columns.middle(17)), (Some(14.0), Some(526.0)));
        assert_eq!(columns.middle(18), None);
    }

    #[test]
    fn cluster_map_pads_few_shards_and_truncates_many() {
        let (few, many) = (cluster(4), cluster(99));
        assert_eq!((Columns::of(&few).spare, Columns::of(&many).shards.len()), (13, 32));
        assert!(map_html(&many).contains("32 of 99 shards: those that move, and the busiest"));
        assert!(table(&few).into_string().contains("All 4 shards as a table"));
    }

    #[test]
    fn cluster_map_draws_slot_moves_as_arcs_with_progress() {
        let mut one = cluster(17);
        one.moves = vec![SlotMove { from: 5, to: 17, first: 0, count: 512, left: 194 }];
        let html = map_html(&one);
        assert!(html.contains("318 of 512 slots moved"), "{html}");
        assert!(html.contains("stroke-dasharray=\"62 100\" d=\"M142.0 44Q334.0"), "{html}");
    }

    #[test]
    fn cluster_map_shows_unreported_statistics_as_unknown_or_omits_them() {
        let mut one = cluster(1);
        assert!(
            !map_html(&one).contains("Requests per shard")
                && map_html(&one).contains("Disk unknown")
        );
        assert!(table(&one).into_string().contains("<td class=\"n\">–</td>"));
        one.shards[0].calls_per_second = Some(0.44);
        assert!(map_html(&one).contains("0.4 requests per second"));
        one.nodes[0].is_there = false;
        one.nodes[0].silent_seconds = Some(48);
        assert!(map_html(&one).contains("No response for 48 s"));
    }
}
