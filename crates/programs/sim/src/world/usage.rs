//! Checks the usage of namespaces: a shard's stored totals equal those of its runs, and those reported to its
//! node. Checks the numbers of runs that a shard stores for counts.

use std::collections::BTreeMap;

use everspan_types::{NamespaceId, Usage};

use super::Simulation;
use crate::{node::shard::ShardShell, violation::Check};

impl Simulation {
    /// True if all shards have counted the usage of their namespaces.
    pub(crate) fn has_counted_all(&self) -> bool {
        let has_counted = |shell: &&ShardShell| shell.replica.shard.has_counted_all();
        self.leaders().is_some_and(|all| all.iter().all(has_counted))
    }

    /// Compares the totals. Nothing may be in progress.
    pub(crate) fn check_usage(&mut self) {
        let mut faults = Vec::new();
        for (machine, shell) in self.shells() {
            let (node, shard) = (machine.id, shell.id);
            let reported = shell.reported.iter().filter(|(_, usage)| !usage.is_none());
            let reported: BTreeMap<NamespaceId, Usage> =
                reported.map(|(id, usage)| (*id, *usage)).collect();
            if shell.replica.term().is_none() {
                if !reported.is_empty() {
                    faults.push(format!(
                        "node {node} counts what shard {shard} had when it led it: {reported:?}"
                    ));
                }
                continue;
            }
            match shell.replica.shard.compare_usage() {
                Ok((stored, real)) if stored != real => faults.push(format!(
                    "namespaces have {real:?} on shard {shard}, but its rows say {stored:?}"
                )),
                Ok((stored, _)) if stored != reported => faults.push(format!(
                    "namespaces have {stored:?} on shard {shard}, but node {node} was told {reported:?}"
                )),
                Ok(_) => {}
                Err(error) => faults.push(format!("usage of shard {shard}: {error}")),
            }
            match shell.replica.shard.store.wrong_index_rows() {
                Ok(wrong) if wrong.is_empty() => {}
                wrong => faults.push(format!("the index of shard {shard} is wrong: {wrong:?}")),
            }
            match shell.replica.shard.store.wrong_totals() {
                Ok(wrong) if wrong.is_empty() => {}
                wrong => {
                    faults.push(format!("counts of runs on shard {shard} are wrong: {wrong:?}"))
                }
            }
        }
        faults.into_iter().for_each(|fault| self.record.fail(Check::Usage, fault));
    }
}
