//! What a reset would do, worked out from the history.

use std::sync::Arc;

use super::lane::{Lane, LaneKind, Lanes, ResetPoint};

/// What becomes of a run's work if it is reset.
#[derive(Debug, PartialEq)]
pub(crate) struct ResetPreview {
    /// The workflow task that is decided again.
    pub(crate) point: ResetPoint,
    /// What happened last before it: a name, and how it ended.
    pub(crate) after: Option<(Arc<str>, &'static str)>,
    /// Results that the new run has from the beginning.
    pub(crate) kept: Vec<String>,
    /// Activities, timers, children and operations that begin again.
    pub(crate) again: Vec<String>,
    /// Signals and updates that the new run gets again.
    pub(crate) sent: Vec<String>,
}

fn is_message(lane: &Lane) -> bool {
    matches!(lane.kind, LaneKind::Signal | LaneKind::Update)
}

fn ended(lane: &Lane) -> &'static str {
    match lane.kind {
        LaneKind::Timer => "fired",
        LaneKind::Signal | LaneKind::Update => "arrived",
        LaneKind::Activity | LaneKind::Child | LaneKind::Operation => "ended",
    }
}

/// The last point at or before an event. Without an event, the last of all.
pub(crate) fn point(lanes: &Lanes, event: Option<i64>) -> Option<ResetPoint> {
    let mut points = lanes.points.iter().rev();
    let found = points.find(|point| event.is_none_or(|event| point.event <= event));
    found.or(lanes.points.first()).copied()
}

/// Works out what a reset to `point` would do.
pub(crate) fn preview(lanes: &Lanes, point: ResetPoint) -> ResetPreview {
    let is_kept = |lane: &&Lane| !lane.is_open() && lane.last < point.event;
    let names = |chosen: &dyn Fn(&&Lane) -> bool| -> Vec<String> {
        lanes.all.iter().filter(chosen).map(|lane| lane.name.to_string()).collect()
    };
    let before = lanes.all.iter().filter(|lane| lane.last > 0 && lane.last < point.event);
    let after = before.max_by_key(|lane| lane.last);
    ResetPreview {
        point,
        after: after.map(|lane| (lane.name.clone(), ended(lane))),
        kept: names(&|lane| is_kept(lane) && !is_message(lane)),
        again: names(&|lane| !is_kept(lane) && !is_message(lane)),
        sent: names(&|lane| lane.first > point.event && is_message(lane)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::{
        super::lane::tests::{completed, fired, folded, scheduled, signal, task_done, timer},
        *,
    };

    #[test]
    fn a_reset_keeps_what_ended_before() {
        let lanes = folded(&[
            task_done(4, 0),
            scheduled(5, 0, "AuthorizeCard"),
            completed(7, 10, 5),
            task_done(10, 20),
            timer(11, 20, "cooling-off", 3_600),
            fired(12, 3_600_020, 11),
            task_done(15, 3_600_030),
            scheduled(16, 3_600_030, "ReserveStock"),
            signal(17, 4_000_000, "address-changed"),
        ]);
        let last = preview(&lanes, point(&lanes, None).unwrap());
        assert_eq!(last.point.event, 15);
        assert_eq!(last.after, Some(("cooling-off".into(), "fired")));
        assert_eq!(last.kept, ["AuthorizeCard", "cooling-off"]);
        assert_eq!(
            (last.again, last.sent),
            (vec!["ReserveStock".into()], vec!["address-changed".into()])
        );

        let first = preview(&lanes, point(&lanes, Some(2)).unwrap());
        assert_eq!((first.point.event, first.after, first.kept.len()), (4, None, 0));
        assert_eq!(first.again, ["AuthorizeCard", "cooling-off", "ReserveStock"]);
    }

    #[test]
    fn a_run_without_a_task_has_no_point() {
        assert_eq!(point(&Lanes::default(), None), None);
    }
}
