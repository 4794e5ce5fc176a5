//! Describes a drill (a deliberate outage that tests failover) and its effect on requests.

use std::time::Duration;

use everspan_admin_api::{Cluster, DrillAction, DrillProgress, KnownDrill};

use super::replica::node_names;
use crate::pieces::{line::Sentence, text, time};

/// The drill (a deliberate test outage) in progress, if any.
pub(crate) fn current(cluster: &Cluster) -> Option<&KnownDrill> {
    cluster.drill.as_ref().filter(|drill| drill.progress.as_ref().is_none_or(|p| !p.is_over))
}

/// True if a running drill (a deliberate test outage) explains why a node does not respond, including while the node
/// recovers.
pub(super) fn silences(cluster: &Cluster, node: u64) -> bool {
    current(cluster)
        .is_some_and(|drill| drill.action() != DrillAction::StepBack && drill.nodes.contains(&node))
}

/// Describes what a running drill (a deliberate test outage) does, and its effect on requests so far.
pub(super) fn line(drill: &KnownDrill) -> Sentence {
    let (before, after) = match drill.action() {
        _ if drill.seconds_left == 0 => ("A drill is ending, and is waiting for ", ""),
        DrillAction::StepBack => ("A drill keeps leaders away from ", ""),
        DrillAction::CutOff => ("A drill cuts ", " off"),
        DrillAction::Stop => ("A drill stops ", ""),
        DrillAction::CutLink => ("A drill cuts one link of ", ""),
        DrillAction::SlowDisk => ("A drill slows the disk of ", ""),
        DrillAction::DamagedLog => ("A drill damages the log of ", ""),
        DrillAction::OldDisk => ("A drill gives ", " an old disk"),
        DrillAction::EmptyDisk => ("A drill empties the disk of ", ""),
        DrillAction::Kill => ("A drill kills ", ""),
        DrillAction::Starve => ("A drill starves the CPU of ", ""),
        DrillAction::DamagedRows => ("A drill repairs the data of ", ""),
        DrillAction::Lossy => ("A drill stalls the links of ", ""),
    };
    let calls = drill.progress.as_ref().map(|progress| format!(". {}", calls(progress)));
    Sentence::new(before)
        .strong(node_names(&drill.nodes))
        .plain(after)
        .plain(calls.unwrap_or_default())
}

/// Describes how the last drill (a deliberate test outage) ended, and returns whether it succeeded. `None` unless the
/// node that reported the cluster's state supervised a drill recently.
pub(crate) fn outcome(cluster: &Cluster) -> Option<(String, bool)> {
    let last = cluster.drill.as_ref()?.progress.as_ref().filter(|progress| progress.is_over)?;
    let how = match last.ended_because.as_str() {
        "" => "finished".to_owned(),
        reason => format!("ended early: {reason}"),
    };
    let missing = if last.is_whole { "" } else { ". Replicas were missing a minute later" };
    let line = format!("The drill on {} {how}. {}{missing}", node_names(&last.nodes), calls(last));
    Some((line, last.is_whole && last.ended_because.is_empty()))
}

fn calls(progress: &DrillProgress) -> String {
    if progress.calls == 0 {
        return "The other nodes received no requests".into();
    }
    let took = |micros: u64| time::took(Duration::from_millis(micros.div_ceil(1_000)));
    format!(
        "{} of {} failed; median latency at most {}, maximum {}",
        text::number(progress.failed),
        text::many(progress.calls, "call"),
        took(progress.median_us),
        took(progress.longest_us),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{reasons, samples, urgent};

    fn cluster_in_drill(progress: DrillProgress) -> Cluster {
        let action = DrillAction::CutOff.into();
        let progress = Some(DrillProgress { nodes: vec![3], ..progress });
        let drill = KnownDrill { action, nodes: vec![3], seconds_left: 43, progress };
        let mut cluster = Cluster { drill: Some(drill), ..samples::cluster(1) };
        cluster.nodes[2].is_there = false;
        cluster
    }

    #[test]
    fn node_cut_off_by_running_outage_drill_is_not_an_urgent_problem() {
        let progress = DrillProgress {
            calls: 120,
            failed: 1,
            median_us: 2_900,
            longest_us: 1_640_000,
            ..DrillProgress::default()
        };
        let cluster = cluster_in_drill(progress);
        let first = &reasons(&cluster, None)[0];
        assert_eq!(
            first.line.text(),
            "A drill cuts node 3 off. 1 of 120 calls failed; median latency at most 3 ms, maximum 1.6 s"
        );
        assert_eq!((first.time.as_str(), urgent(&cluster, None), outcome(&cluster)), {
            ("43 s left", 0, None)
        });
    }

    #[test]
    fn node_still_down_after_outage_drill_is_an_urgent_problem() {
        let cluster = cluster_in_drill(DrillProgress { is_over: true, ..DrillProgress::default() });
        let (line, is_well) = outcome(&cluster).unwrap_or_default();
        assert!(line.ends_with("Replicas were missing a minute later") && !is_well, "{line}");
        assert_eq!(urgent(&cluster, None), 1);
    }
}
