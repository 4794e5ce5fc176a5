//! A log as every release wrote it: raft-engine's files, and what we put into them.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc)]

use std::{fs, path::Path};

use bytes::Bytes;
use everspan_base::golden::{RecordKind, Rows};
use everspan_replication::{Config, LogEvent, RaftNode};

/// Version of the files. It increases with the format of the data directory.
const VERSION: u8 = 1;
const GROUPS: [u64; 2] = [0, 3];

/// Returns the entries that a log reports when it is opened, with their group.
fn committed(dir: &Path) -> Result<Vec<(u64, Bytes)>, everspan_replication::Error> {
    let mut node = RaftNode::open(&Config::new(dir))?;
    for group in GROUPS {
        node.add_group(group, 0)?;
    }
    let events = node.poll()?;
    let data = |(group, event)| match event {
        LogEvent::Committed { data, .. } if !data.is_empty() => Some((group, data)),
        _ => None,
    };
    Ok(events.into_iter().filter_map(data).collect())
}

fn files(dir: &Path) -> Rows {
    let mut files: Rows = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|e| e == "raftlog" || e == "rewrite"))
        .map(|path| {
            (path.file_name().unwrap().as_encoded_bytes().to_vec(), fs::read(&path).unwrap())
        })
        .collect();
    files.sort();
    files
}

fn directory(files: &Rows) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, contents) in files {
        let name = String::from_utf8(name.clone()).unwrap();
        fs::write(dir.path().join(name), contents).unwrap();
    }
    dir
}

#[test]
fn golden_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut sample = Vec::new();
    {
        let mut node = RaftNode::open(&Config::new(dir.path())).unwrap();
        for group in GROUPS {
            node.add_group(group, 0).unwrap();
        }
        node.poll().unwrap();
        for group in GROUPS {
            let data = Bytes::from(format!("batch of {group}"));
            node.propose(group, 1, data.clone()).unwrap();
            sample.push((group, data));
        }
        node.poll().unwrap();
    }
    let rows = files(dir.path());
    let kind =
        RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "log", version: VERSION };
    kind.check(&sample, &rows, |rows| committed(directory(rows).path()));
}

/// The last entry has lost its data, and keeps its fingerprint.
#[test]
fn golden_scrubbed_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = RaftNode::open(&Config::new(dir.path())).unwrap();
    node.add_group(3, 0).unwrap();
    node.poll().unwrap();
    node.propose(3, 1, "batch".into()).unwrap();
    node.poll().unwrap();
    let sample = node.fingerprint(3, 2);
    drop(node);
    let mut node = RaftNode::open(&Config::new(dir.path())).unwrap();
    node.add_group(3, 2).unwrap();
    node.scrub().and_then(|_| node.scrub()).unwrap();
    drop(node);
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "scrubbed-log",
        version: VERSION,
    };
    kind.check(&sample, &files(dir.path()), |rows| {
        let dir = directory(rows);
        let mut node = RaftNode::open(&Config::new(dir.path()))?;
        node.add_group(3, 2).map(|()| node.fingerprint(3, 2))
    });
}
