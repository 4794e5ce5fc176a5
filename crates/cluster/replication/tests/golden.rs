//! Golden files of the log, in the format of every release: raft-engine's files, and the records in them.

#![allow(clippy::unwrap_used, clippy::missing_panics_doc)]

use std::{collections::BTreeSet, fs, path::Path};

use bytes::Bytes;
use everspan_base::golden::{RecordKind, Rows};
use everspan_replication::{Config, LogEvent, Members, RaftNode, RowsAt};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

/// Version of the files. It increases with the format of the data directory.
const VERSION: u8 = 1;
const GROUPS: [u64; 2] = [0, 3];

/// Returns the entries that a log reports when it is opened, with their group.
fn committed_entries(dir: &Path) -> Result<Vec<(u64, Bytes)>, everspan_replication::Error> {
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
fn golden_raft_log_encoding_is_unchanged() {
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
    kind.check(&sample, &rows, |rows| committed_entries(directory(rows).path()));
}

/// Secure deletion has removed the last entry's data, but its fingerprint must stay readable.
#[test]
fn golden_raft_log_after_secure_deletion_encoding_is_unchanged() {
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

/// The entry that adds a learner also tells it the voters.
#[test]
fn golden_membership_change_encoding_is_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let mut leader = RaftNode::open(&Config::new(dir.path())).unwrap();
    leader.add_group(3, 0).unwrap();
    leader.poll().unwrap();
    let sample = (BTreeSet::from([1]), BTreeSet::from([4]));
    let (voters, learners) = sample.clone();
    leader.set_members(3, Members { voters, learners, ..Members::default() });
    leader.tick();
    leader.poll().unwrap();
    let entry_type = EntryType::EntryConfChangeV2;
    let mut sent = leader.take_messages().into_iter().flat_map(|(_, message)| message.entries);
    let change = sent.find(|entry| entry.entry_type == entry_type).unwrap();
    let manifest_dir = env!("CARGO_MANIFEST_DIR");
    let kind = RecordKind { manifest_dir, name: "change-of-members", version: VERSION };
    kind.check(&sample, &vec![(Vec::new(), change.data.to_vec())], |rows| {
        let dir = tempfile::tempdir().unwrap();
        let mut learner = RaftNode::open(&Config { node_id: 4, ..Config::new(dir.path()) })?;
        learner.add_replica(3, RowsAt::default(), &[1, 2, 3])?;
        let mut append = Message { from: 1, to: 4, term: 1, commit: 1, ..Message::default() };
        append.set_msg_type(MessageType::MsgAppend);
        let data = rows[0].1.clone().into();
        append.entries.push(Entry { entry_type, index: 1, term: 1, data, ..Entry::default() });
        learner.receive(3, append)?;
        learner.poll().map(|_| {
            let status = learner.statuses().remove(0);
            (status.voters, status.learners)
        })
    });
}
