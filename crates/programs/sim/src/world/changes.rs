//! Administrators, who request changes of the metadata Raft group's state.

use bytes::Bytes;
use everspan_meta::{Change, Meta};
use everspan_storage::Table;
use everspan_types::{Error, NamespaceId};
use uuid::Uuid;

use super::Simulation;
use crate::{
    node::{NodeProcess, meta::META},
    sched::SimEvent,
};

impl Simulation {
    /// True if the meta group has a leader, all nodes show its latest state, and no change is pending.
    pub(crate) fn meta_rests(&self) -> bool {
        let up: Vec<&NodeProcess> = self.machines.iter().filter_map(|m| m.up.as_ref()).collect();
        let applied =
            |up: &NodeProcess| (up.post.meta.applied(), up.table(META).map(Table::applied));
        let is_same = up.windows(2).all(|pair| applied(pair[0]) == applied(pair[1]));
        up.len() == self.machines.len()
            && is_same
            && up.iter().any(|up| up.meta.replica.term().is_some())
            && up.iter().all(|up| up.has_whole(META))
            && !self.record.changes.are_under_way(self.sched.now)
    }

    /// The meta group's rows, as its leader has them.
    pub(crate) fn meta_rows(&self) -> Vec<(Bytes, Bytes)> {
        let mut up = self.machines.iter().filter_map(|m| m.up.as_ref());
        let leader = up.find(|up| up.meta.replica.term().is_some());
        let (start, end) = Meta::ROWS;
        let rows =
            leader.and_then(|up| up.table(META)?.scan_committed(start, end, usize::MAX).ok());
        rows.unwrap_or_default()
    }

    /// Requests a change from a node, and returns the number of the change.
    pub(crate) fn request_change(
        &mut self,
        node: u64,
        namespace: Option<String>,
        change: Change,
    ) -> usize {
        let now = self.sched.now;
        let number = self.record.changes.begin(now, namespace);
        self.sched.log(|| format!("change {number} of node {node}: {change:?}"));
        let (machine, mut cx) = self.at(node);
        match &mut machine.up {
            Some(up) => up.post.change(&mut cx, number, change),
            None => cx.record.changes.end(now, number, Err(Error::unavailable("nobody listens"))),
        }
        number
    }

    /// An administrator registers a worker version or creates a namespace, and comes back later.
    pub(crate) fn administrate(&mut self) {
        if self.is_winding_down {
            return;
        }
        let node = self.pick_node();
        self.limits_change(node);
        if !self.register_versions(node) {
            let id = self.sched.rng.next();
            let name = format!("namespace-{id:x}");
            let change = Change::Ensure(NamespaceId(Uuid::from_u128(id.into())), name.clone());
            self.request_change(node, Some(name), change);
        }
        let wait = self.sched.rng.millis(100, 4_000);
        self.sched.after(wait, SimEvent::Administrate);
    }
}
