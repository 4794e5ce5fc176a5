//! The log through restarts, crashes and broken disks.

#![allow(clippy::unwrap_used, missing_docs)]

use crate::common;

use bytes::Bytes;
use common::{Disk, data, leads, noise, own, propose, replayed_entries};
use everspan_replication::{Error, LogEvent, RowsAt, SUPERSEDED, Trace};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

const ENOSPC: i32 = 28;
const EIO: i32 = 5;
const EROFS: i32 = 30;

#[test]
fn new_single_replica_group_elects_itself_and_commits() {
    let disk = Disk::new();
    let (mut node, events) = disk.open_group(1, 0);
    assert!(leads(&events));
    propose(&mut node, 1, 1);
    propose(&mut node, 1, 2);
    let events = node.poll().unwrap();
    assert_eq!(own(&events), [(1, 2), (2, 3)]);
    assert!(matches!(&events[0].1, LogEvent::Committed { data: d, .. } if *d == data(1, 1)));
    assert_eq!(node.poll().unwrap(), []);
    assert!(node.add_group(1, 0).is_err(), "it is here already");
    assert!(node.take_messages().is_empty());
    assert!(!node.has_peers());
}

/// A group moves away from its only initial member, and later returns. The other replicas have the committed
/// entries.
#[test]
fn removed_replica_does_not_lead_after_returning_with_an_empty_log() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    propose(&mut node, 1, 1);
    node.poll().unwrap();
    node.silence(1, true);
    node.remove_replica(1, 99).unwrap();
    node.add_group(1, 0).unwrap();
    for _ in 0..100 {
        node.tick();
        assert!(!leads(&node.poll().unwrap()));
    }
}

#[test]
fn restarted_group_replays_unapplied_entries_before_leading() {
    let disk = Disk::new();
    let mut node = disk.open();
    for group in 1..=3 {
        node.add_group(group, 0).unwrap();
    }
    node.poll().unwrap();
    for seq in 1..=4 {
        for group in 1..=3 {
            propose(&mut node, group, seq);
        }
    }
    node.poll().unwrap();
    drop(node);
    let (_node, events) = disk.open_group(2, 3);
    assert_eq!(replayed_entries(&events), ["2/3", "2/4"]);
    assert!(leads(&events));
}

#[test]
fn proposals_of_many_groups_share_one_write_and_sync() {
    let disk = Disk::new();
    let mut node = disk.open();
    for group in 0..200 {
        node.add_group(group, 0).unwrap();
    }
    // One call reserves space, and up to nine fill it with zeros. Then one write and one sync create all groups.
    disk.fs.stop_after(12);
    let events = node.poll().unwrap();
    let leading = events.iter().filter(|(_, e)| matches!(e, LogEvent::Leader { .. })).count();
    assert_eq!(leading, 200);
    disk.fs.stop_after(2);
    for group in 0..200 {
        propose(&mut node, group, 1);
    }
    assert_eq!(own(&node.poll().unwrap()).len(), 200);
}

#[test]
fn restart_after_compaction_replays_only_the_remaining_entries() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    for seq in 1..=10 {
        propose(&mut node, 1, seq);
    }
    node.poll().unwrap();
    assert!(matches!(node.compact(1, 12), Err(Error::Raft(_))), "that was not told yet");
    node.compact(1, 8).unwrap();
    propose(&mut node, 1, 11);
    assert_eq!(own(&node.poll().unwrap()), [(11, 12)]);
    drop(node);
    let (node, events) = disk.open_group(1, 8);
    assert_eq!(replayed_entries(&events), ["1/8", "1/9", "1/10", "1/11"]);
    drop(node);
    let error = disk.open().add_group(1, 3).unwrap_err();
    assert!(matches!(error, Error::Corrupt(_)), "{error}");
    // All entries are compacted.
    let (mut node, _) = disk.open_group(1, 13);
    propose(&mut node, 1, 12);
    assert_eq!(own(&node.poll().unwrap()), [(12, 15)]);
    node.compact(1, 15).unwrap();
    node.purge().unwrap();
    drop(node);
    let (_node, events) = disk.open_group(1, 15);
    assert!(replayed_entries(&events).is_empty() && leads(&events));
}

#[test]
fn purge_deletes_log_files_after_compaction() {
    let disk = Disk::new();
    let mut node = disk.open();
    for group in 1..=3 {
        node.add_group(group, 0).unwrap();
    }
    node.poll().unwrap();
    let mut most = 0;
    for round in 1..=200u64 {
        for group in 1..=3 {
            node.propose(group, round, noise(round)).unwrap();
        }
        let events = node.poll().unwrap();
        // The third group stops compacting early, as if idle.
        for group in 1..=2 {
            let last = events.iter().rev().find_map(|(g, e)| match e {
                LogEvent::Committed { index, .. } if *g == group => Some(*index),
                _ => None,
            });
            node.compact(group, last.unwrap()).unwrap();
        }
        if round < 20 {
            let last = own(&events).last().unwrap().1;
            node.compact(3, last).unwrap();
        }
        if node.purge_is_due() {
            node.purge().unwrap();
        }
        most = most.max(disk.fs.files().len());
    }
    assert!(most > 3, "{most}");
    node.compact(3, 150).unwrap();
    for _ in 0..12 {
        node.purge().unwrap();
    }
    let bytes: usize = disk.fs.files().iter().map(|(_, n)| n).sum();
    assert!(bytes < 3 << 20, "{bytes} bytes in {:?}", disk.fs.files());
    drop(node);
    let (_node, events) = disk.open_group(3, 150);
    assert_eq!(events.len(), 200 + 1 - 150 + 2, "entries, the new term's, and Leader");
}

#[test]
fn opening_a_group_fails_when_the_database_is_ahead_of_the_log() {
    let disk = Disk::new();
    let error = disk.open().add_group(1, 5).unwrap_err().to_string();
    assert!(error.contains("group 1") && error.contains('5'), "{error}");
    let (node, _) = disk.open_group(1, 0);
    drop(node);
    let error = disk.open().add_group(1, 2).unwrap_err().to_string();
    assert!(error.contains("last entry is 1"), "{error}");
}

#[test]
fn committed_entries_survive_random_crashes_in_order() {
    for seed in 0..300u64 {
        let disk = Disk::new();
        let mut state = seed;
        let mut random = move |n: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % n
        };
        // All proposals, and the reported entries by index.
        let mut reported: Vec<String> = Vec::new();
        let mut applied = 0;
        for restart in 0..5u64 {
            let mut node = disk.open();
            node.add_group(1, applied).unwrap();
            let mut pending = std::collections::BTreeMap::new();
            let mut here = applied;
            disk.fs.stop_after(random(60));
            for n in 0..12 {
                let seq = restart * 100 + n;
                if node.propose(1, seq, data(1, seq)).is_ok() {
                    pending.insert(seq, format!("1/{seq}"));
                }
                if random(3) == 0 {
                    continue;
                }
                let Ok(events) = node.poll() else { break };
                for (_, event) in events {
                    let LogEvent::Committed { index, seq, data, .. } = event else { continue };
                    let text = match seq {
                        Some(seq) => pending.remove(&seq).unwrap(),
                        None => String::from_utf8(data.to_vec()).unwrap().trim_end().to_owned(),
                    };
                    here = index;
                    let index = index as usize;
                    if index <= reported.len() {
                        assert_eq!(reported[index - 1], text, "seed {seed}: entry {index} changed");
                    } else {
                        assert_eq!(reported.len() + 1, index, "seed {seed}: a gap");
                        reported.push(text);
                    }
                }
                if random(4) == 0 && here > 0 {
                    // Simulates a checkpoint of entries reported since the start.
                    applied = random(here + 1).max(applied);
                    node.compact(1, applied).unwrap();
                    if random(2) == 0 {
                        let _ = node.purge();
                    }
                }
            }
            disk.fs.crash(seed * 10 + restart);
            drop(node);
        }
        let (_node, events) = disk.open_group(1, applied);
        assert!(leads(&events));
        let found = replayed_entries(&events);
        let expected: Vec<&String> =
            reported[applied as usize..].iter().filter(|t| !t.is_empty()).collect();
        assert!(found.len() >= expected.len(), "seed {seed}: lost {expected:?} {found:?}");
        assert!(found.iter().zip(expected).all(|(f, e)| f == e), "seed {seed}");
    }
}

#[test]
fn simulated_crash_loses_entries_when_fsync_is_skipped() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    let mut lost = 0;
    for seed in 0..20 {
        disk.fs.skip_sync(true);
        propose(&mut node, 1, seed);
        assert_eq!(own(&node.poll().unwrap()).len(), 1);
        disk.fs.crash(seed);
        drop(node);
        let (again, events) = disk.open_group(1, 0);
        lost += usize::from(!replayed_entries(&events).contains(&format!("1/{seed}")));
        node = again;
    }
    assert!(lost > 0, "the tests would see a lost entry");
}

#[test]
fn failed_writes_are_retried_until_the_disk_recovers() {
    for errno in [ENOSPC, EIO, EROFS] {
        let disk = Disk::new();
        let (mut node, _) = disk.open_group(1, 0);
        disk.fs.fail_writes(Some(errno));
        propose(&mut node, 1, 1);
        assert!(matches!(node.poll(), Err(Error::Io(_))));
        propose(&mut node, 1, 2);
        let files = disk.fs.files().len();
        for _ in 0..20 {
            assert!(matches!(node.poll(), Err(Error::Io(_))), "nothing is told meanwhile");
        }
        assert_eq!(disk.fs.files().len(), files, "no attempt leaves a file behind");
        let reason = node.stall_error().unwrap().to_string();
        assert!(reason.contains("raftlog"), "{reason}");
        disk.fs.fail_writes(None);
        assert_eq!(own(&node.poll().unwrap()), [(1, 2), (2, 3)]);
        assert_eq!(node.stall_error(), None);
        disk.fs.crash(7);
        drop(node);
        let (_node, events) = disk.open_group(1, 0);
        assert_eq!(replayed_entries(&events), ["1/1", "1/2"]);
    }
}

#[test]
fn partial_write_to_a_full_disk_is_retried_without_losing_entries() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    let mut reported = 0;
    let mut seq = 0;
    for free in (0..3_000).step_by(171) {
        let used: usize = disk.fs.files().iter().map(|(_, n)| n).sum();
        disk.fs.set_capacity(Some((used + free) as u64));
        let mut stalled = false;
        for _ in 0..200 {
            seq += 1;
            propose(&mut node, 1, seq);
            match node.poll() {
                Ok(events) => reported += own(&events).len(),
                Err(_) => {
                    stalled = true;
                    break;
                }
            }
        }
        assert!(stalled);
        disk.fs.set_capacity(None);
        reported += own(&node.poll().unwrap()).len();
        assert_eq!(reported as u64, seq);
    }
    disk.fs.crash(1);
    drop(node);
    let (_node, events) = disk.open_group(1, 0);
    assert_eq!(replayed_entries(&events).len(), reported);
}

#[test]
fn proposals_beyond_the_queue_limit_of_a_stalled_log_are_refused_until_a_new_term() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    node.add_group(2, 0).unwrap();
    node.poll().unwrap();
    node.set_waiting_bytes_max(300);
    propose(&mut node, 1, 1);
    disk.fs.fail_writes(Some(ENOSPC));
    node.poll().unwrap_err();
    node.propose(1, 2, Bytes::from_static(b"1/2")).unwrap();
    node.propose(1, 3, Bytes::from_static(b"1/3")).unwrap();
    assert!(matches!(node.propose(1, 4, Bytes::from_static(b"1/4")), Err(Error::Refused(_))));
    disk.fs.fail_writes(None);
    // This proposal may depend on the refused one.
    assert!(matches!(node.propose(1, 5, Bytes::new()), Err(Error::Refused(_))));
    let events = node.poll().unwrap();
    assert_eq!(own(&events), [], "the proposer dropped what it had staged");
    assert_eq!(replayed_entries(&events), ["1/1", "1/2", "1/3"]);
    assert!(events.contains(&(1, LogEvent::Lost)));
    assert!(leads(&events));
    assert_eq!(node.propose_in(1, 1, 6, Bytes::new()), Err(Error::Stale(1)));
    node.propose_in(1, 2, 7, Bytes::from_static(b"1/7")).unwrap();
    node.propose_in(2, 1, 1, Bytes::from_static(b"2/1")).unwrap();
    let events = node.poll().unwrap();
    assert_eq!(own(&events), [(7, 6), (1, 2)], "the other group is not concerned");
}

#[test]
fn log_neither_writes_nor_commits_after_a_failed_sync() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    propose(&mut node, 1, 1);
    node.poll().unwrap();
    disk.fs.fail_syncs(Some(EIO));
    propose(&mut node, 1, 2);
    let error = node.poll().unwrap_err();
    assert!(matches!(error, Error::Unsynced(_)), "{error}");
    assert!(error.to_string().contains("restart"), "{error}");
    disk.fs.fail_syncs(None);
    let before = disk.fs.contents(&disk.last_file()).unwrap();
    assert_eq!(node.poll().unwrap_err(), error);
    assert!(node.propose(1, 3, Bytes::new()).is_err());
    assert!(node.purge().is_err());
    assert_eq!(disk.fs.contents(&disk.last_file()).unwrap(), before);
    disk.fs.crash(3);
    drop(node);
    let (_node, events) = disk.open_group(1, 0);
    assert_eq!(replayed_entries(&events)[0], "1/1");
    assert!(leads(&events));
}

/// The log reads unsynced data as if it were on disk, and acknowledges it from then on.
#[test]
fn unsynced_entries_found_at_restart_survive_a_later_power_loss() {
    for seed in 0..20 {
        let disk = Disk::new();
        let (mut node, _) = disk.open_group(1, 0);
        propose(&mut node, 1, 1);
        node.poll().unwrap();
        disk.fs.fail_syncs(Some(EIO));
        propose(&mut node, 1, 2);
        assert!(matches!(node.poll(), Err(Error::Unsynced(_))));
        disk.fs.fail_syncs(None);
        drop(node);
        let (node, events) = disk.open_group(1, 0);
        assert_eq!(replayed_entries(&events), ["1/1", "1/2"], "the process alone ended");
        drop(node);
        disk.fs.crash(seed);
        let (_node, events) = disk.open_group(1, 0);
        assert_eq!(replayed_entries(&events), ["1/1", "1/2"], "seed {seed}");
    }
}

#[test]
fn corruption_before_the_last_write_is_an_error_instead_of_silent_loss() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    for seq in 1..=30 {
        propose(&mut node, 1, seq);
        node.poll().unwrap();
    }
    disk.fs.crash(0);
    drop(node);
    let file = disk.last_file();
    let whole = disk.fs.contents(&file).unwrap();
    let used = whole.len() - whole.iter().rev().take_while(|b| **b == 0).count();
    let mut refused = 0;
    // 76: the compression type of the first batch, which no checksum covers.
    for at in (0..used).step_by(7).chain([76]) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        disk.fs.damage(&file, &damaged).unwrap();
        let opened = disk.try_open().and_then(|mut node| {
            node.add_group(1, 0)?;
            node.poll()
        });
        match opened {
            Err(error) => {
                assert!(matches!(error, Error::Corrupt(_)), "{error}");
                refused += 1;
            }
            // The last write looks like one that a crash interrupted.
            Ok(events) => assert!(replayed_entries(&events).len() >= 29, "at {at}"),
        }
    }
    assert!(refused > 100, "{refused}");
    disk.fs.damage(&file, &whole).unwrap();
    let (_node, events) = disk.open_group(1, 0);
    assert_eq!(replayed_entries(&events).len(), 30);
}

#[test]
fn missing_log_file_is_an_error_that_names_the_file() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    for seq in 1..=40 {
        node.propose(1, seq, noise(seq)).unwrap();
        node.poll().unwrap();
    }
    drop(node);
    std::fs::remove_file(disk.config().dir.join("0000000000000002.raftlog")).unwrap();
    let error = disk.try_open().unwrap_err().to_string();
    assert!(error.contains("0000000000000002.raftlog is missing"), "{error}");
    std::fs::remove_file(disk.config().dir.join("0000000000000001.raftlog")).unwrap();
    let mut node = disk.open();
    let error = node.add_group(1, 0).unwrap_err();
    assert!(matches!(error, Error::Corrupt(_)), "{error}");
}

#[test]
fn corruption_in_an_older_log_file_is_an_error() {
    let disk = Disk::new();
    let (mut node, _) = disk.open_group(1, 0);
    for seq in 1..=20 {
        node.propose(1, seq, noise(seq)).unwrap();
        node.poll().unwrap();
    }
    drop(node);
    let first = disk.config().dir.join("0000000000000001.raftlog");
    let whole = disk.fs.contents(&first).unwrap();
    for at in (0..whole.len()).step_by(1_013) {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        disk.fs.damage(&first, &damaged).unwrap();
        let opened = disk.try_open().and_then(|mut node| node.add_group(1, 0));
        assert!(matches!(opened, Err(Error::Corrupt(_))), "at {at}: {opened:?}");
    }
    for length in [0, 10, 69, 5_000, whole.len() - 1] {
        disk.fs.damage(&first, &whole[..length]).unwrap();
        let opened = disk.try_open().and_then(|mut node| node.add_group(1, 0));
        assert!(matches!(opened, Err(Error::Corrupt(_))), "cut at {length}: {opened:?}");
    }
}

#[test]
fn failed_replica_requests_a_restart_unless_it_has_diverged() {
    // The log has one committed entry, of term 1.
    for (log_term, diverges) in [(1, false), (5, true)] {
        let disk = Disk::new();
        let (mut node, _) = disk.open_group(1, 0);
        assert_eq!(node.restart_reason(), None);
        let data = Bytes::from_static(&[0xff]);
        let mut entry = Entry { index: 2, term: 9, data, ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        let mut append = Message {
            from: 2,
            to: 1,
            term: 9,
            index: 1,
            log_term,
            commit: 2,
            ..Message::default()
        };
        append.set_msg_type(MessageType::MsgAppend);
        append.entries.push(entry);
        assert_eq!(node.receive(1, append).is_err(), diverges);
        node.poll().unwrap();
        node.poll().unwrap();
        assert_eq!(node.restart_reason().is_none(), diverges);
    }
}

#[test]
fn only_learners_discard_committed_entries_after_a_quorum_loss_recovery() {
    for case in 0..16 {
        let [is_learner, is_recovered, is_ahead, offers_rows] = [1, 2, 4, 8].map(|b| case & b > 0);
        let disk = Disk::new();
        let mut node = disk.open();
        node.add_replica(1, RowsAt::default(), &[2, 3, if is_learner { 4 } else { 1 }]).unwrap();
        let append = |index: u64, term| {
            let mut message = Message { from: 2, to: 1, term, commit: index, ..Message::default() };
            (message.index, message.log_term) = (index - 1, u64::from(index > 1));
            message.set_msg_type(MessageType::MsgAppend);
            message.entries.push(Entry { index, term, ..Entry::default() });
            message
        };
        for index in 1..=1 + u64::from(is_ahead) {
            node.receive(1, append(index, 1)).unwrap();
            node.poll().unwrap();
        }
        let term = if is_recovered { 70_000 } else { 2 };
        let mut message = append(2, term);
        if offers_rows {
            message.set_msg_type(MessageType::MsgSnapshot);
            let rows = message.mut_snapshot().mut_metadata();
            (rows.index, rows.term) = (2, term);
        }
        let _ = node.receive(1, message);
        let expected = match is_learner && is_recovered && is_ahead {
            true => (Trace::Removed(2), Some(SUPERSEDED)),
            false => (Trace::Replica, None),
        };
        assert_eq!((node.trace(1).unwrap(), node.restart_reason()), expected, "case {case}");
    }
}
