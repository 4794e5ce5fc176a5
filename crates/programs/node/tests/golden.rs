//! Tests that this release reads the identity files of all earlier ones.

#![allow(clippy::unwrap_used)]

use std::{fs, path::Path};

use everspan_node::{DataDir, data_dir::FORMAT};

/// Formats of earlier releases that this one must still read.
const FORMATS: std::ops::RangeInclusive<u32> = 1..=FORMAT;

#[test]
fn golden_identity_file_of_every_format_is_readable() {
    for format in FORMATS {
        let golden = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden");
        let file = golden.join(format!("everspan.v{format}.json"));
        let dir = tempfile::tempdir().unwrap();
        fs::copy(&file, dir.path().join("everspan.json")).unwrap_or_else(|e| {
            panic!("{}: {e}: put an everspan.json of format {format} there", file.display())
        });
        let data = DataDir::open(dir.path(), None).unwrap();
        assert_eq!(data.identity().shards, 3);
        assert_eq!(data.identity().node_id.as_u128(), 7);
        assert_eq!(data.identity().created_by, "0.1.0");
    }
}
