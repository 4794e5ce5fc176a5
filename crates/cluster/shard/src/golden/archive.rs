//! Samples of the rows and messages about archives.

use everspan_types::{EnvelopeError, Time, golden::Rows};

use super::{NAMESPACE, RUN, kind};
use crate::{
    ArchiveBacklog, ArchiveCall, ArchiveResponse, HistoryRows, PendingRun, RunName, rows::archive,
};

const AT: Time = Time::from_millis(9);

fn name() -> RunName {
    RunName { workflow_id: "order".into(), run_id: RUN }
}

#[test]
fn golden_archive_row_encoding_is_unchanged() {
    let rows: Rows = vec![
        (archive::pending_key(NAMESPACE, AT, RUN), archive::waiting_since(AT)),
        (archive::receipt(RUN), archive::generation(3)),
        (archive::erasure(NAMESPACE, "order", RUN), archive::waiting_since(AT)),
    ];
    let sample = (Some((AT, RUN)), Some(AT), Some(3), Some(("order".to_owned(), RUN)));
    kind("archive-rows", 1).check(&sample, &rows, |rows| {
        let (pending, since) = &rows[0];
        let (pending, since) =
            (archive::parse_pending(pending), archive::parse_waiting_since(since));
        let generation = archive::parse_generation(&rows[1].1);
        Ok::<_, EnvelopeError>((pending, since, generation, archive::parse_erasure(&rows[2].0)))
    });
}

pub(super) fn calls() -> [ArchiveCall; 9] {
    [
        ArchiveCall::Report(Some(NAMESPACE)),
        ArchiveCall::Fetch { namespace: NAMESPACE, from: Some("a".into()) },
        ArchiveCall::History { namespace: NAMESPACE, run: name(), first_event_id: 12 },
        ArchiveCall::Acknowledge(NAMESPACE, 3, vec![(name(), AT)]),
        ArchiveCall::Mark(NAMESPACE, 3, Some("v".into())),
        ArchiveCall::Erase(NAMESPACE, name()),
        ArchiveCall::Erasures(NAMESPACE, Some(name())),
        ArchiveCall::Erased(NAMESPACE, vec![name()]),
        ArchiveCall::FindErasure(NAMESPACE, name()),
    ]
}

pub(super) fn answers() -> [ArchiveResponse; 6] {
    let backlog = ArchiveBacklog { runs: 2, erasures: 3, is_cut_off: true, oldest: Some(AT) };
    let history = HistoryRows { rows: vec!["events".into()], next_event_id: Some(12) };
    let state = vec![("k".into(), "v".into())];
    let run = PendingRun { name: name(), closed: AT, state, history: history.clone() };
    [
        ArchiveResponse::Done,
        ArchiveResponse::Backlogs(vec![(NAMESPACE, backlog)]),
        ArchiveResponse::Runs { runs: vec![run], next: Some("a".into()) },
        ArchiveResponse::History(Some(history)),
        ArchiveResponse::Marked(Some("v".into())),
        ArchiveResponse::Erasures(vec![name()]),
    ]
}
