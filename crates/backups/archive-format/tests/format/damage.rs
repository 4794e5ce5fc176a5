//! Damaged objects give an error or the right content, and never a panic.

use std::fmt::Debug;

use bytes::Bytes;
use everspan_archive_format::*;
use proptest::{collection, prelude::*};
use prost::Message;

use crate::samples::{NAMESPACE, file_of, history, record};

/// Changes each byte in turn, and cuts the object at each length. Returns how many changes were noticed.
fn check<T: PartialEq + Debug>(whole: &[u8], read: impl Fn(Bytes) -> Result<T>) -> usize {
    let right = read(Bytes::copy_from_slice(whole)).unwrap();
    let is_noticed = |damaged: Vec<u8>, at: usize| {
        read(damaged.into()).inspect(|found| assert_eq!(found, &right, "at {at}")).is_err()
    };
    let mut noticed = 0;
    for at in 0..whole.len() {
        let mut changed = whole.to_vec();
        changed[at] ^= 1 << (at % 8);
        noticed += usize::from(is_noticed(changed, at));
        is_noticed(whole[..at].to_vec(), at);
    }
    noticed
}

#[test]
fn a_damaged_parquet_file_is_refused() {
    let mut steps = Steps::new(&record(1));
    history().events.iter().for_each(|event| steps.add(event));
    let (bytes, file) = file_of(Table::Timers, &steps.finish().timers, 1);
    // Only other readers use the rest of Parquet's own metadata.
    assert!(check(&bytes, |bytes| decode_table(&file, &bytes)) > bytes.len() / 2);
}

#[test]
fn a_damaged_block_is_refused() {
    let mut writer = HistoriesWriter::new(1);
    writer.push(&[history().encode_to_vec()]).unwrap();
    let (block, _) = writer.finish().unwrap();
    assert!(check(&block, |block| decode_block(&block)) > block.len() * 9 / 10);
}

#[test]
fn a_damaged_index_or_catalogue_is_refused() {
    let entry = |n| IndexEntry::new("a", RunKey::of(&record(n)).unwrap());
    let (bytes, index) = encode_index(1, 0, (0..5).map(entry).collect());
    assert_eq!(check(&bytes, |bytes| decode_index(&index, &bytes)), bytes.len());
    let (_, file) = file_of(Table::Workflows, &[workflow_row(&record(1), None, None)], 2);
    let (bytes, day) = DayCatalogue { files: vec![file], histories: Vec::new() }.encode(Day(1), 3);
    assert_eq!(check(&bytes, |bytes| DayCatalogue::decode(&day, &bytes)), bytes.len());
    let root = Root { number: 4, days: vec![day], index: vec![index], ..Root::default() }.encode();
    assert_eq!(check(&root, |bytes| Root::decode(&bytes)), root.len());
}

#[test]
fn archive_root_from_later_release_fails_with_newer_version_error() {
    let root = br#"{"version":3,"anything":[]}"#;
    assert_eq!(Root::decode(root), Err(FormatError::NewerVersion(3)));
}

fn cells() -> impl Strategy<Value = Cell> {
    prop_oneof![
        Just(Cell::Null),
        ".*".prop_map(Cell::Text),
        any::<i64>().prop_map(Cell::Int),
        any::<i64>().prop_map(Cell::Time),
        any::<u64>().prop_map(|bits| Cell::Double(f64::from_bits(bits))),
        any::<Vec<u8>>().prop_map(|bytes| Cell::Bytes(bytes.into())),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn reading_malformed_row_does_not_panic(changes in collection::vec((0..25_usize, cells()), 0..3), length in 0..100_usize) {
        let mut row = workflow_row(&record(1), None, None);
        changes.into_iter().for_each(|(at, cell)| row[at] = cell);
        row.truncate(length);
        let _ = (description_of(NAMESPACE, &row), history_location(&row), Table::Workflows.key(&row));
    }

    #[test]
    fn decoding_arbitrary_bytes_does_not_panic(bytes in any::<Vec<u8>>()) {
        let framed = [&[0x28, 0xb5, 0x2f, 0xfd][..], &bytes].concat();
        prop_assert!(decode_block(&framed).is_err() && Root::decode(&bytes).is_err());
        let _ = Steps::new(&record(1)).add_encoded(&[&[0x0a][..], &bytes].concat().into());
    }
}
