//! The steps of a replica, and the checks of its events.

use bytes::Bytes;
use everspan_replication::{Config, LogEvent, RaftNode, RowsAt, Trace};

use super::{CheckResult, DELAY_MAX, GROUP, LEASE, NODES, SLEEP_TICKS, World};

impl World {
    /// Opens a replica from its disk and its store.
    pub(crate) fn open(&mut self, position: usize) -> CheckResult {
        let replica = &mut self.replicas[position];
        replica.disk.fs.fail_writes(None);
        let lag_bytes_max = 3_000;
        let (node_id, sleep_ticks) = (replica.id, SLEEP_TICKS);
        let config = Config { node_id, lag_bytes_max, sleep_ticks, ..replica.disk.config() };
        let rows = RowsAt { applied: replica.applied, restored: replica.restored };
        let opened = RaftNode::open_with(&config, replica.disk.fs.clone()).and_then(|mut node| {
            let is_removed = matches!(node.trace(GROUP)?, Trace::Removed(_));
            assert!(!is_removed || rows.applied == 0);
            node.set_retained_bytes_max(self.retained_bytes_max);
            node.add_replica(GROUP, rows, self.initial_members)?;
            Ok(node)
        });
        replica.reported = replica.applied;
        let node = opened.map_err(|e| format!("{} does not open: {e}", replica.id))?;
        replica.node = Some(node);
        Ok(())
    }

    /// Proposes if the replica leads, writes, and handles the events.
    pub(crate) fn work(&mut self, position: usize) -> CheckResult {
        let wants =
            !self.is_calm && self.rng.one_in(4) && (self.are_faults_on || self.rng.one_in(10));
        let count = self.replicas.len() as u64;
        let replica = &mut self.replicas[position];
        let Some(node) = &mut replica.node else { return Ok(()) };
        if let Some(term) = replica.leads.filter(|_| wants) {
            self.proposed += 1;
            let (seq, data) = (self.proposed, Bytes::from(format!("proposal {}", self.proposed)));
            if node.propose_in(GROUP, term, seq, data.clone()).is_ok() {
                replica.pending.insert(seq, data);
            } else {
                replica.pending.clear();
            }
        }
        if let Some(term) = replica.leads.filter(|_| !self.is_calm && self.rng.one_in(30)) {
            self.confirmed += u64::from(replica.requested.is_none());
            let latest = self.leaders.keys().copied().max().unwrap_or(0);
            assert!(latest >= term);
            replica.requested.get_or_insert((self.now, latest));
            node.confirm(GROUP, self.now);
        }
        if self.are_faults_on && self.rng.one_in(300) {
            let to = self.rng.below(count);
            (self.transferred_at, self.lease) = (self.now, None);
            node.transfer(GROUP, NODES[to as usize]);
        }
        // The next poll retries a failed write.
        let reported = node.poll().unwrap_or_default();
        let messages = node.take_messages();
        let beats = node.take_beats();
        for (to, group, index) in node.take_shared_indexes() {
            let is_lost = self.rng.one_in(4);
            let other = self.replicas.iter_mut().find(|r| r.id == to).unwrap();
            if let Some(node) = other.node.as_mut().filter(|_| !is_lost) {
                node.receive_shared_index(group, index);
            }
        }
        for (group, event) in reported {
            assert_eq!(group, GROUP);
            self.handle_event(position, event)?;
        }
        for (_, message) in messages {
            self.send(message);
        }
        let id = self.replicas[position].id;
        for (to, beat) in beats {
            if let Some(delays) = self.travels(id, to) {
                self.beats.extend(delays.map(|delay| (self.now + delay, id, to, beat.clone())));
            }
        }
        let writes = self.rng.one_in(15);
        let (fetches, signs) = (self.rng.one_in(8), self.rng.one_in(4));
        let replica = &mut self.replicas[position];
        let id = replica.id;
        if let (Some((index, term, are_written)), Some(node)) =
            (replica.behind, replica.node.as_mut())
        {
            if fetches && !are_written {
                // A crash may come before the log knows about the restored rows.
                (replica.applied, replica.restored) = (index, Some((index, term)));
                replica.reported = index;
                replica.behind = Some((index, term, true));
                self.copies += 1;
            } else if fetches {
                replica.behind = None;
                node.report_restored(GROUP, index);
            } else if signs {
                for other in &mut self.replicas {
                    if let Some(node) = &mut other.node {
                        node.receive_fetching(GROUP, id);
                    }
                }
            }
            return Ok(());
        }
        if let Some(node) = replica.node.as_mut().filter(|_| writes) {
            replica.applied = replica.reported;
            let compacted = node.compact(GROUP, replica.applied);
            compacted.map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    pub(crate) fn handle_event(&mut self, position: usize, event: LogEvent) -> CheckResult {
        let replica = &mut self.replicas[position];
        let id = replica.id;
        match event {
            LogEvent::Leader { term } => {
                replica.leads = Some(term);
                self.elections += 1;
                if let Some((holder, until)) = self.lease
                    && holder != id
                    && self.now <= until
                {
                    return Err(format!("{id} leads, and {holder} has a lease until {until}"));
                }
                match self.leaders.insert(term, id) {
                    Some(other) if other != id => {
                        return Err(format!("term {term} has leaders {other} and {id}"));
                    }
                    _ => {}
                }
            }
            LogEvent::Lost => {
                replica.leads = None;
                replica.requested = None;
                replica.pending.clear();
            }
            LogEvent::Refused { .. } => replica.pending.clear(),
            LogEvent::Follows { leader } => {
                if replica.leads.is_some() {
                    return Err(format!("{id} leads and follows {leader}"));
                }
            }
            LogEvent::Behind { index, term, from } => {
                if index <= replica.reported || replica.leads.is_some() || from == id {
                    return Err(format!(
                        "{id}, at {}, is behind {from}: {index}",
                        replica.reported
                    ));
                }
                replica.behind = Some((index, term, false));
            }
            LogEvent::DiskLag { .. } => panic!("`poll` syncs before it reports"),
            LogEvent::Confirmed { token } => {
                if let Some((_, latest)) =
                    replica.requested.take_if(|(requested, _)| token >= *requested)
                    && replica.leads.is_none_or(|term| term < latest)
                {
                    return Err(format!("{id} is told that it leads after term {latest} began"));
                }
                // A leader gives up its lease when it must transfer the leadership. A leader that leaves the
                // group transfers by itself here.
                let stays = self.replicas.len() == 3;
                if stays
                    && self.replicas[position].leads.is_some()
                    && token > self.transferred_at + 4 * DELAY_MAX
                {
                    let until = self.lease.map_or(0, |(_, until)| until);
                    self.lease = Some((id, until.max(token + LEASE)));
                }
            }
            LogEvent::Committed { index, .. }
                if replica.behind.is_some_and(|(at, _, is_written)| is_written && index <= at) => {}
            LogEvent::Committed { index, term, seq, data } => {
                if index != replica.reported + 1 {
                    return Err(format!("{id} was told {index} after {}", replica.reported));
                }
                replica.reported = index;
                let known = self.log.entry(index).or_insert_with(|| (term, data.clone()));
                if *known != (term, data.clone()) {
                    return Err(format!("{id} has {term} {data:?} at {index}, another {known:?}"));
                }
                if let Some(seq) = seq {
                    match replica.pending.remove(&seq) {
                        Some(own) if own == data => {}
                        other => {
                            return Err(format!("{id} was told its {seq} is {data:?}: {other:?}"));
                        }
                    }
                    self.acknowledged.insert(data);
                }
            }
        }
        Ok(())
    }
}
