//! Messages and bytes for each workflow, and those of an idle node, do not grow with the cluster.

#![allow(clippy::unwrap_used)]

use everspan_sim::{ScaleReport, Traffic, measure_scale};

/// On nine nodes, a ninth of all questions stay on their node. On a hundred, hardly any do.
const GROWTH_MAX: f64 = 1.15;

#[test]
fn traffic_stays_flat_from_nine_nodes_to_a_hundred() {
    let reports = [9, 30, 100].map(|nodes| measure_scale(nodes).unwrap());
    let table = ScaleReport::table(&reports);
    println!("{table}");
    let is_flat = |of: fn(&ScaleReport) -> Traffic| {
        let nine = of(&reports[0]);
        let is_within = |other: Traffic| {
            other.messages <= nine.messages * GROWTH_MAX && other.bytes <= nine.bytes * GROWTH_MAX
        };
        nine.bytes > 0.0 && reports.iter().map(of).all(is_within)
    };
    assert!(is_flat(ScaleReport::workflow), "{table}");
    assert!(is_flat(|report| report.idle_other_max), "{table}");
    for report in &reports {
        assert!(!report.workflow_by_kind.contains_key("other"), "all have a size\n{table}");
        // Seven entries take 28 messages of the log, and the questions 26. A message for each commit would add 28.
        assert!(report.workflow().messages < 70.0, "{table}");
        // The meta group's leader sends each node a beat, which adds a constant to the mean.
        assert!(report.idle_mean.bytes <= 1.3 * reports[0].idle_other_max.bytes, "{table}");
    }
}
