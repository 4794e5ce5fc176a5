//! Starts a drill (a deliberate test outage) on a node or its zone. The cluster map shows its progress.

use actix_web::{HttpResponse, web};
use everspan_admin_api::{Cluster, DrillAction, Node, StartDrillRequest};
use everspan_types::rpc::Needs;
use maud::{Html, html};
use tonic::Status;

use super::{SEGMENT, map::fetch_cluster, order::is_refusal};
use crate::{
    answer,
    cluster::members,
    extract::{Change, Segments},
    frame::SidebarEntry,
    pages::confirmation::{ConfirmationForm, Weight},
    paths::{Address, ROOT},
    pieces::{form, text},
    problem,
    visit::Visit,
};

const PAGE: &str = "drill";
/// How many calls may fail before a drill (a deliberate test outage) ends, as with `everspan cluster drill`.
const FAILURES_MAX: u64 = 10;
/// The durations that users can choose for a drill (a deliberate test outage), in seconds, with their labels.
const TIMES: [(&str, &str); 3] = [("10", "10 seconds"), ("60", "A minute"), ("300", "5 minutes")];

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/{SEGMENT}/{PAGE}");
    config
        .service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(begin)));
}

/// The drill (a deliberate test outage) that the user chose in the form.
#[derive(Debug, serde::Deserialize)]
#[serde(default)]
struct DrillChoice {
    node: u64,
    /// The kind of outage to simulate, named as in `everspan cluster drill`.
    what: String,
    seconds: u64,
}

impl Default for DrillChoice {
    fn default() -> Self {
        Self { node: 0, what: "cut-off".into(), seconds: 60 }
    }
}

impl DrillChoice {
    fn node<'c>(&self, cluster: &'c Cluster) -> Result<&'c Node, Status> {
        let node = members(cluster).find(|node| node.id == self.node);
        node.ok_or_else(|| Status::not_found(format!("there is no node {}", self.node)))
    }

    fn request(&self, cluster: &Cluster) -> Result<StartDrillRequest, Status> {
        let (action, zone) = match self.what.as_str() {
            "cut-off" => (DrillAction::CutOff, String::new()),
            "stop" => (DrillAction::Stop, String::new()),
            "leaders" => (DrillAction::StepBack, String::new()),
            "zone" => (DrillAction::CutOff, self.node(cluster)?.zone.clone()),
            other => return Err(Status::invalid_argument(format!("there is no drill {other:?}"))),
        };
        Ok(StartDrillRequest {
            action: action.into(),
            node: self.node,
            zone,
            lasts_ms: self.seconds.saturating_mul(1_000),
            failures_max: FAILURES_MAX,
        })
    }

    fn fields(&self, cluster: &Cluster, node: &Node) -> Html {
        let mut drills = vec![
            ("cut-off", "It is cut off from the other nodes".to_owned()),
            ("stop", "It stops, and starts again".to_owned()),
            ("leaders", "It transfers leadership of its shards".to_owned()),
        ];
        let beside = members(cluster).filter(|other| other.zone == node.zone).count();
        if !node.zone.is_empty() {
            let nodes = text::many(beside, "node");
            drills.push(("zone", format!("Zone {} is cut off: {nodes}", node.zone)));
        }
        html! {
            input type="hidden" name="node" value=(node.id);
            (form::choice("what", "What happens", &drills, &self.what))
            (form::choice("seconds", "Duration", &TIMES, &self.seconds.to_string()))
        }
    }
}

/// Describes what a drill (a deliberate test outage) on this node would do, and what prevents it from starting.
fn consequences(cluster: &Cluster, node: &Node) -> Html {
    let leads = cluster.shards.iter().filter(|shard| shard.leader == node.id).count();
    html! {
        p {
            "Other nodes take over leadership of " (text::many(leads, "shard"))
            ". If the node is cut off, requests to these \
                shards wait for about two seconds, and its own clients have to connect to another node."
        }
        p {
            "The drill ends automatically, even if you close this tab. It is aborted if more than " (FAILURES_MAX)
            " requests fail."
        }
        @if node.id == cluster.answering_node {
            p.wait { "This page comes from node " (node.id) ". Start the drill in the web UI of a node that it does \
                not affect." }
        } @else if members(cluster).any(|node| !node.is_breakable) {
            p.wait { "Drills need " code { "drills.enabled = true" } " on every node." }
        }
    }
}

async fn show_form(
    Segments([namespace]): Segments<1>,
    choice: web::Query<DrillChoice>,
    visit: Visit,
) -> HttpResponse {
    confirmation_page(&visit, &namespace, &choice, "").await
}

async fn confirmation_page(
    visit: &Visit,
    namespace: &str,
    choice: &DrillChoice,
    refused: &str,
) -> HttpResponse {
    let load = async {
        visit.check(Needs::Admin, None)?;
        let cluster = fetch_cluster(visit).await?;
        let node = choice.node(&cluster)?;
        Ok::<_, Status>((consequences(&cluster, node), choice.fields(&cluster, node)))
    };
    let (text, fields) = match load.await {
        Ok(parts) => parts,
        Err(status) => return answer::problem(visit, namespace, status).await,
    };
    let map = Address::within(namespace, &[SEGMENT]).get();
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(map) { "Cluster" } } },
        title: &format!("Simulate a failure of node {}?", choice.node),
        text,
        refused,
        to: &Address::within(namespace, &[SEGMENT, PAGE]).get(),
        fields,
        leave: ("Cancel", &map),
        button: "Start the drill",
        weight: Weight::Danger,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Cluster).await
}

async fn begin(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let choice = DrillChoice {
        node: sent.word("node").parse().unwrap_or(0),
        what: sent.word("what").to_owned(),
        seconds: sent.word("seconds").parse().unwrap_or(0),
    };
    // The drill continues even though nobody reads its progress.
    let begun = async {
        visit.check_first_submission()?;
        visit.admin().start_drill(choice.request(&fetch_cluster(&visit).await?)?).await
    };
    match begun.await {
        Ok(_) => answer::redirect(&Address::within(&namespace, &[SEGMENT]).get()),
        Err(status) if is_refusal(&status) => {
            confirmation_page(&visit, &namespace, &choice, &text::capital(problem::words(&status)))
                .await
        }
        Err(status) => answer::problem(&visit, &namespace, status).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::samples::cluster;

    #[test]
    fn zone_outage_drill_targets_zone_of_chosen_node() {
        let mut one = cluster(1);
        one.nodes[1].zone = "b".into();
        let choice = |node, what: &str| DrillChoice { node, what: what.into(), seconds: 10 };
        let zone = |choice: DrillChoice| choice.request(&one).map(|request| request.zone).ok();
        assert_eq!(zone(choice(2, "zone")).as_deref(), Some("b"));
        assert_eq!(zone(choice(2, "stop")).as_deref(), Some(""));
        assert_eq!((zone(choice(9, "zone")), zone(choice(2, "burn"))), (None, None));
        let fields = |node: &Node| choice(node.id, "").fields(&one, node).into_string();
        assert!(fields(&one.nodes[1]).contains("Zone b is cut off: 1 node"));
        assert!(!fields(&one.nodes[0]).contains("Zone"));
    }
}
