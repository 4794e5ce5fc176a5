//! Blocks and manifests, as every release wrote them.

use bytes::Bytes;
use everspan_base::{ShardId, golden::RecordKind};

use super::{
    block::{self, SegmentEntry},
    layout,
    manifest::{self, SegmentInfo, SegmentManifest},
};

fn kind(name: &str, version: u8) -> RecordKind<'_> {
    RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version }
}

#[test]
fn golden_segment_blocks() {
    let entry = |key: &str, value: Option<&[u8]>| -> SegmentEntry {
        (Bytes::from(format!("\0\0\0\x01{key}")), value.map(Bytes::copy_from_slice))
    };
    let sample = vec![
        entry("c-order-1", Some(&[7; 130])),
        entry("v-order-1-closed-run", Some(b"")),
        entry("v-order-1-open-run", None),
    ];
    let rows = block::pack(5, &sample, 160);
    let rows = rows.iter().map(|(key, block)| (key.to_vec(), block.to_vec())).collect();
    kind("segment-block", block::VERSION).check(&sample, &rows, |rows| {
        let blocks =
            rows.iter().map(|(key, raw)| block::unpack(key, &raw.clone().into(), block::ALL_KEYS));
        blocks.collect::<crate::Result<Vec<_>>>().map(|blocks| blocks.concat())
    });
}

#[test]
fn golden_segment_manifests() {
    let sample = SegmentManifest {
        segments: vec![
            SegmentInfo { id: 5, entries: 9_000, is_merging: false },
            SegmentInfo { id: 300, entries: 40, is_merging: true },
        ],
        revision: 302,
        sweep_position: Bytes::from_static(b"\0\0\0\x01c-order"),
        sweep_rows_due: 80,
        ..SegmentManifest::default()
    };
    let rows = vec![(layout::manifest_key(ShardId(1)).to_vec(), sample.to_bytes().to_vec())];
    kind("segment-manifest", manifest::VERSION)
        .check(&sample, &rows, |rows| SegmentManifest::from_bytes(&rows[0].1));
}
