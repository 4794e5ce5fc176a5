//! Disks that come back empty, damaged or old, and how nodes heal. Follows `reincarnation.rs` and `integrity_check.rs`
//! of `everspan-node`.

use std::time::Duration;

use bytes::Bytes;
use everspan_meta::{Change, replica::MetaRequest};
use everspan_shard::message::{Input, ShardRequest};
use everspan_storage::Store;
use everspan_types::{incarnation::is_former, wire};
use uuid::Uuid;

use super::Simulation;
use crate::{
    message::{PeerRequestId, ShardCaller},
    node::{Machine, disk::DiskImage, meta::META},
    sched::SimEvent,
    setup::Mutation,
    violation::Check,
};

/// Time that it takes to restore a disk. No message travels that long.
const RESTORE_TIME: Duration = Duration::from_secs(10);
/// Time limit after the faults until all replicas are whole and vote.
const HEALING_TIMEOUT: Duration = Duration::from_secs(200);

impl Simulation {
    /// True unless a disk is lost, or a group may still count on a lost one.
    pub(super) fn are_disks_healed(&self) -> bool {
        let returned = self.latest_meta().returned_ids();
        let has_replaced = |machine: &Machine| {
            let Some(up) = &machine.up else { return false };
            let mut voters = up.log.statuses().into_iter().flat_map(|status| status.voters);
            machine.versions.snapshot().returned_ids() == returned && !voters.any(is_former)
        };
        let is_first = self.machines.iter().all(|machine| machine.identity.incarnation == 0);
        !self.machines.iter().any(|machine| machine.identity.has_forgotten)
            && (is_first || self.machines.iter().all(has_replaced))
    }

    fn has_damaged_rows(&self) -> bool {
        self.machines.iter().any(|machine| {
            let is_used = |id| machine.up.as_ref().is_none_or(|up| up.has_replica(id));
            (META..=self.setup.all_shards()).any(|id| is_used(id) && machine.store.is_damaged(id))
        })
    }

    /// Cuts a node's power, unless the cluster could not survive the loss of its disk.
    fn take_disk(&mut self, node: u64) -> bool {
        let is_spare = self.setup.nodes >= 3
            && self.is_upgraded()
            && self.are_disks_healed()
            && !self.has_damaged_rows()
            && self.at(node).0.up.is_some();
        if is_spare {
            self.power_off(node);
        }
        is_spare
    }

    pub(super) fn disk_is_lost(&mut self, node: u64) {
        if self.take_disk(node) {
            self.await_incarnation(node);
        }
    }

    pub(super) fn log_is_damaged(&mut self, node: u64) {
        if !self.take_disk(node) {
            return;
        }
        let mut image = self.at(node).0.disk_image();
        let files = image.files.iter_mut();
        let last = files.rev().find(|(path, _)| path.extension().is_some_and(|e| e == "raftlog"));
        let Some((_, bytes)) = last else { return };
        let Some(end) = bytes.iter().rposition(|byte| *byte != 0) else { return };
        bytes[self.sched.rng.below(end + 1)] ^= 1 << self.sched.rng.below(8);
        self.return_with(node, &image);
    }

    /// Brings back the node's disk as of the last time that this fault struck any node.
    pub(super) fn disk_goes_back(&mut self, node: u64) {
        if let Some(image) = self.at(node).0.identity.image.take()
            && self.take_disk(node)
        {
            return self.return_with(node, &image);
        }
        for machine in self.machines.iter_mut().filter(|m| m.up.is_some() && !m.is_broken) {
            machine.identity.image = Some(machine.disk_image());
        }
    }

    /// Mounts a disk that has lost writes. It keeps the whole one if some peer might not know of them: two such nodes
    /// are a majority that has forgotten.
    fn return_with(&mut self, node: u64, image: &DiskImage) {
        let whole = self.at(node).0.disk_image();
        self.mount(node, image);
        let (machine, cx) = self.at(node);
        let Ok(writes) = machine.open_log(cx.setup).map(|log| log.stored_writes_of(node)) else {
            return self.await_incarnation(node);
        };
        let knows_more = |other: &Machine| {
            other.up.as_ref().is_some_and(|up| up.log.stored_writes_of(node) > writes)
        };
        let mut others = self.machines.iter().filter(|other| other.id != node);
        if image.incarnation == whole.incarnation && !others.all(knows_more) {
            return self.mount(node, &whole);
        }
        let (machine, cx) = self.at(node);
        cx.sched.log(|| format!("the disk of node {node} goes back to write {writes}"));
        machine.identity.has_forgotten = true;
        machine.identity.absent_until = cx.sched.now + RESTORE_TIME;
        cx.sched.after(RESTORE_TIME, SimEvent::Restart(cx.at));
    }

    fn mount(&mut self, node: u64, image: &DiskImage) {
        if let Err(error) = self.at(node).0.mount(image) {
            self.record.fail(Check::NodeFailures, error);
        }
    }

    pub(super) fn await_incarnation(&mut self, node: u64) {
        let (machine, cx) = self.at(node);
        cx.sched.log(|| format!("node {node} has lost its log"));
        machine.identity.has_forgotten = true;
        machine.identity.new_dir = Some(Uuid::from_u128(cx.sched.rng.next().into()));
    }

    /// Takes the next step for a node that has lost its log.
    pub(super) fn reincarnate(&mut self, node: u64) {
        let decided = self.latest_meta();
        let (machine, cx) = self.at(node);
        if let Some(reason) = machine.up.as_ref().and_then(|up| up.log.amnesia()) {
            if !machine.identity.has_forgotten {
                cx.record
                    .fail(Check::Amnesia, format!("node {node} gives up a whole log: {reason}"));
            }
            self.power_off(node);
            return self.await_incarnation(node);
        }
        let Some(dir) = machine.identity.new_dir else { return };
        if decided.nodes.get(&node) == Some(&dir) {
            (machine.identity.new_dir, machine.identity.has_forgotten) = (None, false);
            let incarnation =
                if cx.has_mutation(Mutation::KeepIdentity) { 0 } else { decided.incarnation(node) };
            cx.sched.log(|| format!("node {node} returns as incarnation {incarnation}"));
            self.mount(node, &DiskImage { incarnation, ..DiskImage::default() });
            self.start_node(node);
        } else if let Some(leader) = self.meta_leader() {
            self.request_change(leader, None, Change::RaiseProtocol(wire::PROTOCOL_OLDEST));
            self.request_change(leader, None, Change::Reincarnate(node, dir, String::new()));
        }
    }

    /// Makes each replica with damaged rows read its pages.
    fn check_integrity(&mut self, node: u64) {
        let (machine, mut cx) = self.at(node);
        let Some(up) = &mut machine.up else { return };
        for id in (META..=cx.setup.all_shards()).filter(|id| machine.store.is_damaged(*id)) {
            let mut next = Some(Bytes::new());
            while let (Some(from), Some(table)) = (next, up.table(id)) {
                next = table.page(&from, 0).ok().and_then(|page| page.into_rows().1);
                if let Some(shell) = up.shards.get_mut(&id) {
                    let request = ShardRequest::Rows { index: 0, from };
                    shell.handle(
                        &mut up.post,
                        &mut cx,
                        Input::Request(request, ShardCaller::NOBODY),
                    );
                } else {
                    let nobody = PeerRequestId { at: cx.at, number: u64::MAX, attempt: None };
                    up.post.request_local_meta(&mut cx, nobody, MetaRequest::Rows(0, from));
                }
            }
            // A damaged row stays on disk behind its repaired value in a segment, until that is applied.
            let mut position = None;
            while let Ok(next @ Some(_)) = up.store.empty_segments(position) {
                position = next;
            }
        }
    }

    /// One step of the settlement. True once all replicas are whole and vote.
    pub(super) fn settle_disks(&mut self, settled_for: Duration) -> bool {
        if self.setup.mutation != Some(Mutation::SkipPatrol) {
            self.setup.nodes().into_iter().for_each(|node| self.check_integrity(node));
        }
        let (is_healed, is_damaged) = (self.are_disks_healed(), self.has_damaged_rows());
        let is_whole = is_healed && !is_damaged;
        if !is_whole && settled_for > HEALING_TIMEOUT {
            let what =
                format!("lost disks are replaced: {is_healed}; rows are damaged: {is_damaged}");
            self.record.fail(Check::Redundancy, what);
        }
        is_whole
    }
}
