//! The rows of statistics, and the requests about them.

use std::time::Duration;

use everspan_types::{
    ShardId, Time, decode, encode,
    golden::{MessageSamples, Rows},
    statistics::{Resolution, SeriesKind, TypeTotals},
    wire::Tagged,
};

use super::{NAMESPACE, RUN, kind};
use crate::{
    node::wire::SentRequest,
    replica::message::{ShardRequest, request::ShardRead},
    rows::statistics::{
        IntervalTotals, StatisticsBatch, StatisticsChange, StatisticsHead, StatisticsPage,
        StatisticsQuery, VERSION, head_key, interval_key, parse_series_key, series_key,
    },
};

const START: Time = Time::from_millis(86_400_000);

fn sample() -> IntervalTotals {
    let mut totals = TypeTotals {
        started: 1,
        retried: 2,
        completed: 3,
        failed: 4,
        stopped: 5,
        ..TypeTotals::default()
    };
    totals.durations.record(Duration::from_secs(3));
    totals.waits.record(Duration::from_millis(20));
    IntervalTotals {
        start: START,
        kind: SeriesKind::Activity,
        name: "pay".into(),
        totals: Tagged(totals),
    }
}

#[test]
fn golden_statistics_row_encoding_is_unchanged() {
    let head = StatisticsHead { since: START, senders: vec![(RUN.0, 9)], extensions: Tagged(()) };
    let row = sample();
    let key = series_key(&interval_key(NAMESPACE, Resolution::Day, START), row.kind, &row.name);
    let rows: Rows =
        vec![(head_key(NAMESPACE), encode(VERSION, &head)), (key, encode(VERSION, &row.totals))];
    kind("statistics", VERSION).check(&(head, row), &rows, |rows| {
        let (start, kind, name) = parse_series_key(&rows[1].0).expect("a key");
        let (head, totals) = (decode(VERSION, &rows[0].1), decode(VERSION, &rows[1].1));
        let row = totals.map(|totals| IntervalTotals { start, kind, name: name.into(), totals });
        head.and_then(|head| row.map(|row| (head, row)))
    });
}

#[test]
fn golden_statistics_request_encoding_is_unchanged() {
    let batch = Some(StatisticsBatch { sender: RUN.0, sequence: 9, rows: vec![sample()] });
    let change = StatisticsChange { namespace: NAMESPACE, batch, extensions: Tagged(()) };
    let query = StatisticsQuery {
        namespace: NAMESPACE,
        resolution: Resolution::Hour,
        from: "key".into(),
        extensions: Tagged(()),
    };
    let requests =
        [ShardRequest::ChangeStatistics(change), ShardRequest::Read(ShardRead::Statistics(query))];
    let page = StatisticsPage {
        since: Some(START),
        rows: vec![sample()],
        next: Some("key".into()),
        extensions: Tagged(()),
    };
    MessageSamples::default()
        .and(requests.iter().map(|request| SentRequest::new(ShardId(7), request, Time::ZERO)))
        .and([page])
        .check(env!("CARGO_MANIFEST_DIR"), "statistics-requests");
}
