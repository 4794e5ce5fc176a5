//! The breakdown of each node's memory use.

use everspan_admin_api::{Cluster, NodeMemory};
use maud::{Html, html};

use crate::{cluster::members, pieces::text};

/// Share of its memory budget, in percent, from which a node slows large calls down.
const SHORT_PERCENT: u64 = 68;

fn parts(memory: &NodeMemory) -> [(&'static str, u64); 5] {
    [
        ("calls", memory.calls_bytes),
        ("runs", memory.runs_bytes),
        ("queues", memory.queues_bytes),
        ("tables and log", memory.changes_bytes),
        ("code, cache and free heap", memory.other_bytes),
    ]
}

fn row(node: u64, memory: &NodeMemory) -> Html {
    let used: u64 = parts(memory).iter().map(|(_, bytes)| bytes).sum();
    let percent = used * 100 / memory.budget_bytes.max(1);
    let is_short = percent >= SHORT_PERCENT;
    let label = format!("{} of {}", text::size(used), text::size(memory.budget_bytes));
    let label = if is_short { format!("{label}: large requests are waiting") } else { label };
    html! {
        li {
            b { "Node " (node) }
            (super::draw::meter(percent, is_short, &label))
            p.soft {
                @for (name, bytes) in parts(memory) { span { (name) ": " (text::size(bytes)) } " " }
            }
        }
    }
}

pub(super) fn section(cluster: &Cluster) -> Html {
    let nodes = members(cluster).filter(|node| node.is_there);
    let nodes: Vec<_> = nodes.filter_map(|node| Some((node.id, node.memory.as_ref()?))).collect();
    html! {
        section #memory {
            header { h2 { "Memory" } }
            @if nodes.is_empty() { p.soft { "No node has reported its memory yet." } }
            ol.memory { @for (node, memory) in nodes { (row(node, memory)) } }
        }
    }
}
