//! Closed runs by their number, and which of them an archive has.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use everspan_archive_format::{
    DayCatalogue, IndexEntry, Root, RunKey, Table, decode_block, decode_index, decode_table,
    history_location, names,
};
use everspan_archiver::ClosedRun;
use everspan_proto::history::{
    History, HistoryEvent, TimerStartedEventAttributes, history_event::Attributes,
};
use everspan_shard::RunName;
use everspan_types::{NamespaceId, RunId, Time};
use everspan_visibility::Record;
use prost::Message;
use uuid::Uuid;

use crate::store::{Objects, part};

const DAY_MS: u64 = 86_400_000;

pub(crate) fn name(number: u64) -> RunName {
    RunName {
        workflow_id: format!("w{}", number / 2),
        run_id: RunId(Uuid::from_u128(number.into())),
    }
}

/// A run's history, with one timer.
fn history(number: u64) -> Bytes {
    let timer =
        TimerStartedEventAttributes { timer_id: format!("t{number}"), ..Default::default() };
    let attributes = Some(Attributes::TimerStartedEventAttributes(timer));
    let events = vec![HistoryEvent { event_id: 1, attributes, ..Default::default() }];
    History { events }.encode_to_vec().into()
}

/// Runs close on two days, in no order, and many at one time.
pub(crate) fn run(number: u64) -> Box<ClosedRun> {
    let closed = Time::from_millis(number % 2 * DAY_MS + number * 7_919 % 100_003 % 64);
    let RunName { workflow_id, run_id } = name(number);
    let record = Record {
        namespace: NamespaceId(Uuid::nil()),
        workflow_id,
        run_id,
        first_run_id: run_id,
        workflow_type: "Order".into(),
        task_queue: "orders".into(),
        status: 2,
        start_time: Time::ZERO,
        execution_time: Time::ZERO,
        close_time: Some(closed),
        history_length: 1,
        history_size_bytes: 9,
        state_transition_count: 1,
        parent_workflow_id: None,
        parent_run_id: None,
        root_workflow_id: None,
        root_run_id: None,
        memo: None,
        search_attributes: BTreeMap::new(),
    };
    Box::new(ClosedRun::new(record, Default::default(), vec![history(number)]))
}

/// The runs of the newest root, and all objects that it names. Checks that its parts agree.
pub(crate) fn committed_contents(objects: &Objects) -> (BTreeSet<u64>, BTreeSet<String>) {
    let (mut runs, mut named, mut entries) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    let Some((_, root)) = objects.iter().rfind(|(name, _)| name.starts_with("roots/")) else {
        return (runs, named);
    };
    let mut get = |name: String| {
        let body = objects.get(&name).unwrap_or_else(|| panic!("{name} is named and gone"));
        named.insert(name);
        body
    };
    let (root, mut timers, mut histories) = (Root::decode(root).unwrap(), Vec::new(), 0);
    for entry in &root.days {
        let (day, mut blocks) = (entry.day, BTreeMap::new());
        let catalogue = DayCatalogue::decode(entry, get(names::day_catalogue(day, entry.number)));
        let DayCatalogue { files, histories: objects } = catalogue.unwrap();
        for file in &files {
            let whole = get(names::table_file(file.table, day, file.number));
            for row in decode_table(file, whole).unwrap() {
                let key: RunKey = file.table.key(&row).unwrap();
                let number = key.run_id.0.as_u64_pair().1;
                if file.table == Table::Timers {
                    timers.push(number);
                    continue;
                }
                assert!(runs.insert(number), "run {number} is there twice");
                entries.insert(IndexEntry::new(&name(number).workflow_id, key));
                let location = history_location(&row).unwrap();
                assert!(objects.iter().any(|object| object.number == location.object));
                let block = blocks.entry((location.object, location.offset)).or_insert_with(|| {
                    let whole = get(names::histories(day, location.object));
                    decode_block(&part(whole, location.offset..location.offset + location.length))
                        .unwrap()
                });
                assert_eq!(block[location.item as usize], history(number));
            }
        }
        histories += blocks.values().map(Vec::len).sum::<usize>();
        let lengths = objects.iter().map(|o| get(names::histories(day, o.number)).len() as u64);
        assert!(lengths.eq(objects.iter().map(|object| object.bytes)));
        assert_eq!(objects.iter().map(|object| object.runs).sum::<u64>(), entry.runs);
    }
    timers.sort_unstable();
    assert!(timers.iter().eq(&runs), "the timers are of other runs");
    assert_eq!(histories, runs.len(), "a block has a history without a row");
    for file in &root.erasures {
        file.decode(get(names::erasures(file.number))).unwrap();
    }
    let indexed = root.index.iter().map(|f| decode_index(f, get(names::index(f.number))).unwrap());
    assert_eq!(indexed.flatten().collect::<BTreeSet<_>>(), entries);
    (runs, named)
}
