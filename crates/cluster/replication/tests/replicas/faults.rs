//! Faults of the simulated nodes and network.

use super::{ENOSPC, NODES, World};

impl World {
    pub(crate) fn break_something(&mut self) {
        let (now, position) = (self.now, self.rng.below(self.replicas.len() as u64) as usize);
        match self.rng.below(60) {
            0 => {
                let seed = self.rng.next();
                let replica = &mut self.replicas[position];
                if replica.node.take().is_some() {
                    replica.disk.fs.crash(seed);
                    replica.leads = None;
                    replica.requested = None;
                    replica.behind = None;
                    replica.silent_since = None;
                    replica.pending.clear();
                    replica.returns_at = now + 1 + self.rng.below(40);
                    self.crashes += 1;
                }
            }
            // Cut off from both others, or in one direction from one of them.
            1 => {
                let (id, until) = (NODES[position], now + 5 + self.rng.below(60));
                for other in NODES.into_iter().filter(|o| *o != id) {
                    self.cut.insert((id, other), until);
                    self.cut.insert((other, id), until);
                }
            }
            2 => {
                let count = self.replicas.len();
                let to = NODES[(position + 1 + self.rng.below(count as u64 - 1) as usize) % count];
                self.cut.insert((NODES[position], to), now + 5 + self.rng.below(60));
            }
            3 => self.replicas[position].disk.fs.fail_writes(Some(ENOSPC)),
            4..=6 => self.replicas[position].disk.fs.fail_writes(None),
            _ => {}
        }
    }
}
