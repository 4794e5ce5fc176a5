//! Operations on the cluster. Each shows its scope and asks for confirmation.

use actix_web::{HttpResponse, web};
use everspan_admin_api::{
    Cluster, DrainNodeRequest, EndDrillRequest, MergeShardsRequest, Node, RebalanceRequest,
    RemoveNodeRequest, SplitShardsRequest,
};
use everspan_types::rpc::Needs;
use maud::{Html, html};
use tonic::{Code, Status};

use super::{SEGMENT, map::fetch_cluster};
use crate::{
    answer,
    cluster::{members, needs},
    extract::{Change, Segments},
    frame::SidebarEntry,
    pages::confirmation::{ConfirmationForm, Weight},
    paths::{Address, ROOT},
    pieces::{form, text},
    problem::{self, Problem},
    visit::Visit,
};

/// An operation on the cluster that an operator can confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClusterOrder {
    Drain,
    /// Stops draining a node, so that it keeps hosting replicas.
    Keep,
    Remove,
    Split,
    Merge,
    Spread,
    EndDrill,
}

const ORDERS: [(ClusterOrder, &str); 7] = [
    (ClusterOrder::Drain, "drain"),
    (ClusterOrder::Keep, "keep"),
    (ClusterOrder::Remove, "remove"),
    (ClusterOrder::Split, "split"),
    (ClusterOrder::Merge, "merge"),
    (ClusterOrder::Spread, "spread"),
    (ClusterOrder::EndDrill, "end-drill"),
];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    for (order, segment) in ORDERS {
        let show_form = move |Segments([namespace]): Segments<1>,
                              params: web::Query<OrderSubject>,
                              visit: Visit| async move {
            confirmation_page(&visit, &namespace, (order, segment), &params, "").await
        };
        let send = move |path: Segments<1>, change: Change| send(path, change, (order, segment));
        let path = format!("{ROOT}/{{namespace}}/{SEGMENT}/{segment}");
        config.service(
            web::resource(path).route(web::get().to(show_form)).route(web::post().to(send)),
        );
    }
}

/// The node or shard that an operation applies to. 0 means that none is given.
#[derive(Clone, Copy, Debug, Default, serde::Deserialize)]
#[serde(default)]
struct OrderSubject {
    node: u64,
    shard: u32,
}

/// The title, text and button of a confirmation page.
struct OrderWords {
    title: String,
    text: Html,
    button: String,
    weight: Weight,
}

async fn confirmation_page(
    visit: &Visit,
    namespace: &str,
    (order, segment): (ClusterOrder, &str),
    subject: &OrderSubject,
    refused: &str,
) -> HttpResponse {
    let load = async {
        visit.check(Needs::Admin, None)?;
        fetch_cluster(visit).await
    };
    let cluster = match load.await {
        Ok(cluster) if cluster.is_single_node => {
            let status = Status::failed_precondition("this node is not part of a cluster");
            return answer::problem(visit, namespace, status).await;
        }
        Ok(cluster) => cluster,
        Err(status) => return answer::problem(visit, namespace, status).await,
    };
    let Some(words) = words(order, subject, &cluster) else {
        let status = Status::not_found(format!("there is no node {}", subject.node));
        return answer::problem(visit, namespace, status).await;
    };
    let map = Address::within(namespace, &[SEGMENT]).get();
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(map) { "Cluster" } } },
        title: &words.title,
        text: words.text,
        refused,
        to: &Address::within(namespace, &[SEGMENT, segment]).get(),
        fields: html! {
            @if subject.node > 0 { input type="hidden" name="node" value=(subject.node); }
            @if matches!(order, ClusterOrder::Split | ClusterOrder::Merge) {
                (shard_field(&cluster, order, subject.shard))
            }
        },
        leave: ("Cancel", &map),
        button: &words.button,
        weight: words.weight,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Cluster).await
}

/// Draws the selector for all shards or a single one. Shards are sorted busiest first.
fn shard_field(cluster: &Cluster, order: ClusterOrder, chosen: u32) -> Html {
    let mut holders: Vec<_> = cluster.shards.iter().filter(|shard| shard.slots > 0).collect();
    let calls = |shard: &everspan_admin_api::Shard| shard.calls_per_second.unwrap_or(0.0);
    holders.sort_by(|a, b| calls(b).total_cmp(&calls(a)));
    let all = match order {
        ClusterOrder::Merge => "Every second shard".to_owned(),
        _ => format!("All {}", holders.len()),
    };
    let one = |shard: &&everspan_admin_api::Shard| {
        let slots = text::many(shard.slots, "slot");
        let calls = shard.calls_per_second.map(|calls| format!(", {calls:.0} requests per second"));
        let label = format!("Shard {}: {slots}{}", shard.id, calls.unwrap_or_default());
        (shard.id.to_string(), label)
    };
    let choices: Vec<(String, String)> =
        [("0".to_owned(), all)].into_iter().chain(holders.iter().map(one)).collect();
    form::choice("shard", "Shards", &choices, &chosen.to_string())
}

/// Builds the confirmation text for an operation. `None` if its node does not exist.
fn words(order: ClusterOrder, subject: &OrderSubject, cluster: &Cluster) -> Option<OrderWords> {
    let node = members(cluster).find(|node| node.id == subject.node);
    let holders = cluster.shards.iter().filter(|shard| shard.slots > 0).count();
    let usual = |title: &str, text: Html, button: &str| OrderWords {
        title: title.to_owned(),
        text,
        button: button.to_owned(),
        weight: Weight::Usual,
    };
    Some(match order {
        ClusterOrder::Drain => drain(cluster, node?),
        ClusterOrder::Keep => usual(
            &format!("Stop draining node {}?", node?.id),
            html! { p { "It is no longer drained, and gets its share of replicas again." } },
            "Stop draining",
        ),
        ClusterOrder::Remove => {
            let id = node?.id;
            OrderWords {
                title: format!("Remove node {id} permanently?"),
                text: html! {
                    p { "Stop it first. The cluster then rejects it, and never uses its number again. Its data \
                        directory can no longer be used. This cannot be undone." }
                },
                button: format!("Remove node {id}"),
                weight: Weight::Danger,
            }
        }
        ClusterOrder::Split => usual(
            "Split shards",
            html! {
                p {
                    "Each shard moves half of its slots to a new shard, and both stay available. If all "
                    (holders) " are split, there are " (holders * 2) " shards, which can use more CPU cores. Each \
                        workflow that moves is written once more, with its history. Requests to it wait for up to a \
                        second."
                }
            },
            "Split",
        ),
        ClusterOrder::Merge => usual(
            "Merge shards",
            html! {
                p {
                    "Each shard moves all of its slots to a neighbour, and both stay available. " (holders) " of "
                    (text::many(cluster.shards.len(), "shard")) " have slots. Emptied shards are kept for the next \
                        split."
                }
            },
            "Merge",
        ),
        ClusterOrder::EndDrill => usual(
            "End the drill now?",
            html! { p { "The affected nodes return immediately." } },
            "End the drill",
        ),
        ClusterOrder::Spread => {
            let spread = |count: fn(&Node) -> u32| {
                let each =
                    members(cluster).map(|node| format!("{} on node {}", count(node), node.id));
                each.collect::<Vec<_>>().join(", ")
            };
            usual(
                "Rebalance replicas and leaders now?",
                html! {
                    p { "The cluster rebalances automatically, but pauses for a while after a failed leadership \
                        transfer. Rebalancing does not block requests." }
                    dl {
                        dt { "Leaders" } dd { (spread(|node| node.leads)) }
                        dt { "Replicas" } dd { (spread(|node| node.replicas)) }
                    }
                },
                "Rebalance",
            )
        }
    })
}

/// Builds the confirmation text for draining a node. For an unresponsive node, it first explains how to check whether
/// the node is lost.
fn drain(cluster: &Cluster, node: &Node) -> OrderWords {
    let id = node.id;
    let replicas = cluster.shards.iter().filter(|shard| needs(shard, id)).count();
    let leads = cluster.shards.iter().filter(|shard| shard.leader == id).count();
    let up = members(cluster).filter(|other| other.id != id && other.state == "up").count();
    let copies = cluster.shards.iter().map(|shard| shard.wanted.len()).max().unwrap_or(0);
    let text = html! {
        @if !node.is_there {
            p { "Node " (id) " is not responding. Before you replace it:" }
            ol.steps {
                li { p { "See whether its machine runs, and reaches the others at " b { (node.address) } "." } }
                li {
                    p { "Read the end of its log:" }
                    div.cmd {
                        pre { "journalctl -u everspan -n 50" }
                        (text::copy("journalctl -u everspan -n 50", "command"))
                    }
                }
                li { p { "Restart it. It catches up automatically." } }
            }
            p { "If it is permanently lost, drain it: other nodes copy its " (text::many(replicas, "replica"))
                " from each other. Then remove it." }
        } @else {
            p {
                "Its " (text::many(replicas, "replica")) " move to other nodes, and so does leadership of "
                (text::many(leads, "shard")) ". It serves requests meanwhile. You can stop it once it has no replicas."
            }
        }
        @if up < copies {
            p.wait {
                "Each shard has " (text::many(copies, "replica")) ", and there " @if up == 1 { "is" } @else { "are" }
                " only " (text::word(up)) " other " @if up == 1 { "node" } @else { "nodes" }
                ". So the replicas stay until you add a node."
            }
        }
    };
    OrderWords {
        title: if node.is_there {
            format!("Drain node {id}?")
        } else {
            format!("Replace node {id}?")
        },
        text,
        button: format!("Drain node {id}"),
        weight: Weight::Usual,
    }
}

async fn send(
    Segments([namespace]): Segments<1>,
    Change { visit, sent }: Change,
    order: (ClusterOrder, &str),
) -> HttpResponse {
    let subject = OrderSubject {
        node: sent.word("node").parse().unwrap_or(0),
        shard: sent.word("shard").parse().unwrap_or(0),
    };
    let map = Address::within(&namespace, &[SEGMENT]);
    let given = async {
        visit.check_first_submission()?;
        give(&visit, order.0, subject).await
    };
    match given.await {
        Ok(None) => answer::redirect(&map.get()),
        Ok(Some(begun)) => answer::redirect(&map.with("begun", &begun.to_string()).get()),
        Err(status) if is_refusal(&status) => {
            let refused = text::capital(problem::words(&status));
            confirmation_page(&visit, &namespace, order, &subject, &refused).await
        }
        Err(status) => answer::problem(&visit, &namespace, Problem::from(status)).await,
    }
}

/// True for errors that are shown in the form, because the user can correct the input or try again.
pub(super) fn is_refusal(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::FailedPrecondition | Code::InvalidArgument | Code::NotFound | Code::Unavailable
    )
}

/// Executes the operation. For a rebalance, returns the number of transfers that it started.
async fn give(
    visit: &Visit,
    order: ClusterOrder,
    OrderSubject { node, shard }: OrderSubject,
) -> Result<Option<u32>, Status> {
    let mut admin = visit.admin();
    match order {
        ClusterOrder::Drain => {
            drop(admin.drain_node(DrainNodeRequest { node, undo: false }).await?)
        }
        ClusterOrder::Keep => drop(admin.drain_node(DrainNodeRequest { node, undo: true }).await?),
        ClusterOrder::Remove => drop(admin.remove_node(RemoveNodeRequest { node }).await?),
        ClusterOrder::Split => drop(admin.split_shards(SplitShardsRequest { shard }).await?),
        ClusterOrder::Merge => drop(admin.merge_shards(MergeShardsRequest { shard }).await?),
        ClusterOrder::EndDrill => drop(admin.end_drill(EndDrillRequest {}).await?),
        ClusterOrder::Spread => {
            let spread = admin.rebalance(RebalanceRequest {}).await?;
            return Ok(Some(spread.into_inner().begun));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::samples::{cluster, node};

    fn request_for(order: ClusterOrder, node: u64, cluster: &Cluster) -> Option<(String, String)> {
        let words = words(order, &OrderSubject { node, shard: 0 }, cluster)?;
        Some((words.title, words.text.into_string()))
    }

    #[test]
    fn drain_and_split_confirmations_state_how_much_moves() {
        let mut one = cluster(17);
        let (title, text) = request_for(ClusterOrder::Drain, 1, &one).unwrap_or_default();
        assert_eq!(title, "Drain node 1?");
        assert!(text.contains("Its 17 replicas move") && text.contains("leadership of 17 shards"));
        assert!(text.contains("only two other nodes"), "{text}");
        one.nodes.push(node(4));
        assert!(
            request_for(ClusterOrder::Drain, 1, &one)
                .is_some_and(|(_, text)| !text.contains("only"))
        );
        let (_, text) = request_for(ClusterOrder::Split, 0, &one).unwrap_or_default();
        assert!(text.contains("If all 17 are split, there are 34 shards"), "{text}");
    }

    #[test]
    fn drain_confirmation_for_unresponsive_node_suggests_checks_first() {
        let mut one = cluster(1);
        one.nodes[2].is_there = false;
        let (title, text) = request_for(ClusterOrder::Drain, 3, &one).unwrap_or_default();
        assert!(title == "Replace node 3?" && text.contains("journalctl"), "{text}");
        assert_eq!(request_for(ClusterOrder::Drain, 9, &one), None);
    }
}
