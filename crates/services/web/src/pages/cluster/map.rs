//! The cluster map page: problems that need an operator, nodes and shards, and links to all operations.

use std::time::Duration;

use actix_web::web;
use everspan_admin_api::{BackupStatus, Cluster, GetClusterRequest};
use everspan_types::rpc::Needs;
use maud::{Html, html};

use super::{
    SEGMENT,
    draw::{self, MapPage},
};
use crate::{
    cluster::{self, ClusterHeadline, NextStep, members},
    extract::Segments,
    frame::{self, Parts, Screen, SidebarEntry},
    live::{self, View},
    paths::ROOT,
    pieces::{mark::Mark, text},
    problem::Problem,
    visit::Visit,
};

/// Interval between two renders while a change is in progress. Otherwise [`SETTLED_RENDER_INTERVAL`] applies.
const MOVING_RENDER_INTERVAL: Duration = Duration::from_secs(1);
const SETTLED_RENDER_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum age of the backup status on this page. A render waits [`BACKUP_WAIT`] for a newer one.
const BACKUP_AGE: Duration = Duration::from_secs(2);
const BACKUP_WAIT: Duration = Duration::from_secs(1);

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let page =
        |Segments([namespace]): Segments<1>, params: web::Query<MapParameters>, visit: Visit| {
            let begun = params.begun.parse().ok();
            live::show(visit, ClusterMap { namespace, begun, is_moving: true })
        };
    config.route(&format!("{ROOT}/{{namespace}}/{SEGMENT}"), web::get().to(page));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct MapParameters {
    /// Number of transfers that the user's rebalance has just started.
    begun: String,
}

struct ClusterMap {
    namespace: String,
    begun: Option<u32>,
    is_moving: bool,
}

/// Fetches the cluster, which may be a single node.
///
/// # Errors
/// If the user lacks the role.
pub(super) async fn fetch_cluster(visit: &Visit) -> Result<Cluster, tonic::Status> {
    let request = GetClusterRequest { allow_single_node: true };
    Ok(visit.admin().get_cluster(request).await?.into_inner())
}

impl View for ClusterMap {
    fn namespace(&self) -> Option<&str> {
        Some(&self.namespace)
    }

    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem> {
        let (cluster, backup) =
            futures::join!(fetch_cluster(visit), visit.backup(BACKUP_AGE, BACKUP_WAIT));
        let (cluster, backup) = (cluster?, backup.as_ref());
        let reasons = cluster::reasons(&cluster, backup);
        self.is_moving = reasons.iter().any(|reason| reason.mark == Mark::Works);
        let may_change = visit.may(Needs::Admin, None);
        let page = MapPage { namespace: &self.namespace, cluster: &cluster, may_change };
        let mut parts = Parts::default();
        // The sidebar counts the same nodes as the map.
        parts.keep(frame::HEALTH, frame::health_link(&self.namespace, &cluster));
        let main = html! {
            (parts.keep("head", page.head()))
            @if let Some(begun) = self.begun {
                p."strip calm" role="status" {
                    (Mark::Completed.silent())
                    span {
                        @match begun {
                            0 => "Replicas and leaders are already balanced",
                            1 => "One transfer has started",
                            n => { (text::number(n)) " transfers have started" },
                        }
                    }
                }
            }
            (parts.keep("why", page.reasons(backup)))
            (parts.keep("map", draw::map(&page)))
            (parts.keep("shards", draw::table(&cluster)))
            (parts.keep("backup", super::continuous::section(backup)))
            (parts.keep("memory", super::memory::section(&cluster)))
            @if cluster.is_single_node { (page.what_a_cluster_adds()) }
        };
        Ok(Screen::new("Cluster", SidebarEntry::Cluster, main).live(parts))
    }

    async fn wait_for_change(&mut self, _: &Visit) {
        tokio::time::sleep(if self.is_moving {
            MOVING_RENDER_INTERVAL
        } else {
            SETTLED_RENDER_INTERVAL
        })
        .await;
    }
}

impl MapPage<'_> {
    fn head(&self) -> Html {
        let Cluster { name, shards, is_single_node, automatic_splits, .. } = self.cluster;
        let nodes = members(self.cluster).count();
        let mut zones: Vec<&str> = members(self.cluster).map(|node| node.zone.as_str()).collect();
        zones.sort_unstable();
        zones.dedup();
        let in_zones = match zones.iter().filter(|zone| !zone.is_empty()).count() {
            0 => String::new(),
            n => format!(" in {}", text::many(n, "zone")),
        };
        html! {
            div.head #head {
                div {
                    h1 { "Cluster" }
                    p {
                        @if *is_single_node { "A single node" }
                        @else { (name) " · " (text::many(nodes, "node")) (in_zones) }
                        " · " (text::many(shards.len(), "shard"))
                    }
                    @if let Some(splits) = automatic_splits.as_ref().filter(|s| !s.last.is_empty()) {
                        p.soft { "Last automatic split: " (splits.last) "." }
                    }
                }
                @if self.may_change {
                    a.button href=(self.to("backup").get()) { "Back up" }
                    @if !is_single_node {
                        a.button href=(self.to("add-node").get()) { "Add a node" }
                    }
                }
                @if !is_single_node {
                    details.menu {
                        summary { "More" }
                        ul {
                            @if self.may_change {
                                li { a href=(self.to("split").get()) { "Split shards…" } }
                                li { a href=(self.to("merge").get()) { "Merge shards…" } }
                                li { a href=(self.to("spread").get()) { "Rebalance replicas and leaders…" } }
                            }
                            li { a href=(self.to("compare").get()) { "Compare all replicas…" } }
                        }
                    }
                }
            }
        }
    }

    /// The URL and label of the link shown beside a cluster problem; `None` if the suggested action is not available to
    /// this user or cluster.
    fn step(&self, next: NextStep) -> Option<(String, String)> {
        let order = |name: &str, node: u64| self.to(name).with("node", &node.to_string()).get();
        match next {
            NextStep::Shards => Some(("#shards".into(), "Show the shards".into())),
            NextStep::Backup => Some(("#backup".into(), "Show the backup".into())),
            _ if !self.may_change || self.cluster.is_single_node => None,
            NextStep::Replace(node) => Some((order("drain", node), format!("Replace node {node}"))),
            NextStep::Remove(node) => Some((order("remove", node), format!("Remove node {node}"))),
            NextStep::EndDrill => Some((self.to("end-drill").get(), "End the drill".into())),
            NextStep::AddNode => Some((self.to("add-node").get(), "Add a node".into())),
        }
    }

    fn reasons(&self, backup: Option<&BackupStatus>) -> Html {
        let reasons = cluster::reasons(self.cluster, backup);
        let headline = cluster::headline(self.cluster, backup);
        html! {
            div #why {
                @if let Some(health) = &self.cluster.health {
                    p #verdict {
                        "Health: " b.wait[!health.findings.is_empty()] { (health.state) }
                    }
                    @for warning in &health.warnings {
                        p.strip.health-warning role="status" {
                            (Mark::Stuck.silent())
                            span {
                                b { "Warning: " (warning.summary) ". " }
                                (text::capital(&warning.next_step)) "."
                            }
                        }
                    }
                }
                @if let Some((line, is_well)) = cluster::drill::outcome(self.cluster) {
                    p.strip.calm[is_well] role="status" {
                        (if is_well { Mark::Completed } else { Mark::Stuck }.silent())
                        span { (line) }
                    }
                }
                @if let Some(ClusterHeadline { calm, waits }) = headline {
                    h2.why {
                        (calm)
                        @if !waits.is_empty() {
                            @if !calm.is_empty() { ", " }
                            span.wait { (waits) }
                        }
                    }
                    @if !cluster::has_majority(self.cluster) {
                        p.soft {
                            "Without a majority of its nodes, the cluster cannot serve reads or writes. Nothing is \
                             lost: work resumes as soon as enough nodes are back."
                        }
                    }
                    ul.reasons {
                        @for reason in &reasons {
                            li {
                                (reason.mark.silent())
                                p { (reason.line) }
                                b.n { (reason.much) }
                                span."n soft" { (reason.time) }
                                @if let Some((to, label)) = reason.next.and_then(|next| self.step(next)) {
                                    a.go href=(to) aria-label=(label) {
                                        svg."i soft" aria-hidden="true" { use href="#go" {} }
                                    }
                                }
                            }
                        }
                    }
                }
            }
        }
    }

    fn what_a_cluster_adds(&self) -> Html {
        let command = "everspan dev --nodes 3";
        html! {
            section.advice {
                header { h2 { "What a cluster would add" } }
                p {
                    "If this machine fails, all work waits for it. A cluster of three nodes provides high \
                     availability: it survives the loss of any one node or disk. More nodes add throughput."
                }
                p.soft { "To try one on this machine, stop this server and run:" }
                div.cmd { pre { (command) } (text::copy(command, "command")) }
                p."soft small" {
                    "To migrate, back up here, and restore the backup into the new cluster."
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::samples::cluster;

    #[test]
    fn cluster_page_hides_operations_from_read_only_users() {
        let one = cluster(2);
        let head = |may_change| {
            MapPage { namespace: "shop", cluster: &one, may_change }.head().into_string()
        };
        assert!(head(true).contains("/ui/shop/cluster/split") && head(true).contains("Back up"));
        assert!(!head(false).contains("split") && head(false).contains("/ui/shop/cluster/compare"));
    }

    #[test]
    fn unresponsive_node_links_to_drain_form_only_for_admins() {
        let mut one = cluster(2);
        one.nodes[2].is_there = false;
        let reasons = |may_change| {
            MapPage { namespace: "shop", cluster: &one, may_change }.reasons(None).into_string()
        };
        assert!(reasons(true).contains("/ui/shop/cluster/drain?node=3"));
        assert!(!reasons(false).contains("drain"));
        let html = reasons(true);
        assert!(
            html.contains("Every shard has a leader, <span class=\"wait\">and one node"),
            "{html}"
        );
    }
}
