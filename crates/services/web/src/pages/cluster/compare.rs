//! Compares the replicas of all shards. Results are streamed into the page, so it needs no script, and the work ends
//! when the user leaves.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use everspan_admin_api::{Cluster, Verified, VerifyRowsRequest};
use everspan_types::rpc::Needs;
use futures::stream;
use maud::{Html, html};
use tonic::Status;

use super::{SEGMENT, map::fetch_cluster};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::{Frame, Screen, SidebarEntry},
    pages::confirmation::{ConfirmationForm, Weight},
    paths::{Address, ROOT},
    pieces::{
        mark::{Mark, Tone},
        text,
    },
    problem,
    visit::Visit,
};

const PAGE: &str = "compare";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/{SEGMENT}/{PAGE}");
    config.service(
        web::resource(path).route(web::get().to(show_form)).route(web::post().to(compare)),
    );
}

/// Fetches the cluster. Fails for a single node, which has no replicas to compare.
async fn comparable(visit: &Visit) -> Result<Cluster, Status> {
    visit.check(Needs::Read, None)?;
    match fetch_cluster(visit).await? {
        cluster if cluster.is_single_node => {
            Err(Status::failed_precondition("a single node has no replicas to compare"))
        }
        cluster => Ok(cluster),
    }
}

async fn show_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    let cluster = match comparable(&visit).await {
        Ok(cluster) => cluster,
        Err(status) => return answer::problem(&visit, &namespace, status).await,
    };
    let map = Address::within(&namespace, &[SEGMENT]).get();
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(map) { "Cluster" } } },
        title: "Compare all replicas?",
        text: html! {
            p {
                "All data of " (text::many(cluster.shards.len(), "shard")) " is read on all nodes while they serve \
                    requests. The comparison runs only while you keep this tab open."
            }
        },
        refused: "",
        to: &Address::within(&namespace, &[SEGMENT, PAGE]).get(),
        fields: html! {},
        leave: ("Cancel", &map),
        button: "Compare",
        weight: Weight::Usual,
    };
    confirmation.answer(&visit, &namespace, SidebarEntry::Cluster).await
}

/// The result of comparing the replicas of one shard, including which nodes differ and which did not respond.
#[derive(Debug, Default)]
struct Compared {
    rows: u64,
    differ: BTreeSet<u64>,
    silent: BTreeSet<u64>,
}

impl Compared {
    fn add(&mut self, page: &Verified) {
        self.rows += page.rows;
        self.differ.extend(&page.differ);
        self.silent.extend(&page.silent);
    }

    /// The icon, colour and text of the shard's result row.
    fn line(&self) -> (Mark, Tone, String) {
        let nodes = |nodes: &BTreeSet<u64>| {
            let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
            format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, names.join(", "))
        };
        if !self.differ.is_empty() {
            let line = format!("Different data on {}", nodes(&self.differ));
            return (Mark::Failed, Tone::Fail, line);
        }
        if !self.silent.is_empty() {
            let line = format!("Not compared on {}", nodes(&self.silent));
            return (Mark::Stuck, Tone::Wait, line);
        }
        (Mark::Completed, Tone::Soft, "The same on all nodes".into())
    }
}

async fn compare_shard(visit: &Visit, shard: u32) -> Result<Compared, Status> {
    let (mut compared, mut from) = (Compared::default(), Vec::new());
    loop {
        let skipped = compared.silent.iter().copied().collect();
        let request = VerifyRowsRequest { shard, from, skipped };
        let page = visit.admin().verify_rows(request).await?.into_inner();
        compared.add(&page);
        if page.next.is_empty() {
            return Ok(compared);
        }
        from = page.next;
    }
}

fn row(shard: u32, found: &Result<Compared, Status>) -> Html {
    let (mark, tone, line) = match found {
        Ok(compared) => compared.line(),
        Err(status) => (Mark::Stuck, Tone::Wait, text::capital(problem::words(status))),
    };
    let rows = found.as_ref().map_or(0, |compared| compared.rows);
    html! {
        tr {
            td.icon { (mark) }
            td.lead { b { "Shard " (shard) } }
            td class={ "sub " (tone.class()) } title=(line) { (line) }
            td."n up" { (text::number(rows)) span.unit { " records" } }
        }
    }
}

/// Draws the summary row after all shards are compared. `different` is the number of shards whose replicas differ.
fn summary(different: usize) -> Html {
    let line = match different {
        0 => "All replicas have the same data, as far as they were compared.".to_owned(),
        n => format!(
            "Replicas of {} differ. Drain the node whose data differs: its replicas are then copied again elsewhere.",
            text::many(n, "shard")
        ),
    };
    let (mark, tone) = if different == 0 { (Mark::Completed, "") } else { (Mark::Failed, "fail") };
    html! { tr.open #done { td.icon { (mark.silent()) } td class=(tone) colspan="3" { (line) } } }
}

async fn compare(Segments([namespace]): Segments<1>, Change { visit, .. }: Change) -> HttpResponse {
    let cluster = match comparable(&visit).await {
        Ok(cluster) => cluster,
        Err(status) => return answer::problem(&visit, &namespace, status).await,
    };
    let map = Address::within(&namespace, &[SEGMENT]).get();
    let main = html! {
        div.head {
            div {
                p { a.link href=(map) { "Cluster" } }
                h1 { "Compare all replicas" }
                p { "A result will appear for each of " (text::many(cluster.shards.len(), "shard")) }
            }
        }
        table.list {
            thead {
                tr {
                    th.icon { span.hide { "Result" } } th.id-2 { "Shard" } th { "Result" }
                    th."number n" { "Records" }
                }
            }
            tbody { (answer::GROWS_HERE) }
        }
    };
    let frame = Frame::read(&visit, Some(&namespace)).await;
    let shards: Vec<u32> = cluster.shards.iter().map(|shard| shard.id).collect();
    let rows = stream::unfold((visit.clone(), shards.into_iter(), Some(0)), next_row);
    answer::streamed_page(
        &visit,
        &frame,
        &Screen::new("Compare", SidebarEntry::Cluster, main),
        rows,
    )
}

/// Compares the replicas of the next shard, and returns its result row. After the last shard, returns the summary row.
async fn next_row(
    (visit, mut shards, different): (Visit, std::vec::IntoIter<u32>, Option<usize>),
) -> Option<(Html, (Visit, std::vec::IntoIter<u32>, Option<usize>))> {
    let mut different = different?;
    let Some(shard) = shards.next() else {
        return Some((summary(different), (visit, shards, None)));
    };
    let found = compare_shard(&visit, shard).await;
    different += usize::from(found.as_ref().is_ok_and(|compared| !compared.differ.is_empty()));
    Some((row(shard, &found), (visit, shards, Some(different))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_comparison_reports_differences_before_unresponsive_nodes() {
        let mut compared = Compared::default();
        compared.add(&Verified { rows: 5, same: vec![1, 2, 3], ..Verified::default() });
        assert_eq!(compared.line().2, "The same on all nodes");
        compared.add(&Verified { rows: 2, silent: vec![3], ..Verified::default() });
        assert_eq!(compared.line().2, "Not compared on node 3");
        compared.add(&Verified { differ: vec![2, 3], ..Verified::default() });
        assert_eq!(
            (compared.line().2.as_str(), compared.rows),
            ("Different data on nodes 2, 3", 7)
        );
    }
}
