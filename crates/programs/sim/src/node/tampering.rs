//! Planted bugs that alter the rows between a leader and its log, or the requests between a run and a gate.

use bytes::Bytes;
use everspan_execution::{
    gate::{GateCall, GateId, PermitId},
    message::Body,
};
use everspan_shard::{Delivery, GateQuery, ShardMessage};
use everspan_storage::Batch;
use everspan_types::{Priority, Time, concurrency::GateName};

use super::NodeContext;
use crate::setup::{Mutation, NAMESPACE};

impl NodeContext<'_> {
    /// Falsifies what the gates get.
    pub(super) fn tamper_with_requests(&self, delivery: &mut Delivery) {
        let Some(bug) = self.setup.mutation else { return };
        for (_, shard_message) in &mut delivery.messages {
            let ShardMessage::Message(message) = shard_message else { continue };
            let Body::ToGate { gate, call } = &mut message.body else { continue };
            if let (Mutation::KeepOldest, GateCall::Announce(run)) = (bug, &mut *call) {
                run.start_time = Time::from_nanos(u64::MAX / 4 - run.start_time.as_nanos());
            }
            if let GateCall::Started(permit) = *call
                && bug == Mutation::ForgetRatedStarts
            {
                *call = GateCall::Release(permit);
            }
            let GateCall::Declare(declared) = call else { continue };
            let request = &mut declared.request;
            match bug {
                Mutation::IgnorePriorities => request.priority.key = 1,
                Mutation::ServeLatest => {
                    request.time = Time::from_nanos(u64::MAX / 4 - request.time.as_nanos());
                }
                Mutation::ReleaseFormerKeys => {
                    if let Some(permit) = self.holder_with_another_key(gate) {
                        *call = GateCall::Release(permit);
                    }
                }
                _ => {}
            }
        }
    }

    fn holder_with_another_key(&self, gate: &GateId) -> Option<PermitId> {
        let shards =
            || (1..=self.setup.all_shards()).filter_map(|id| self.record.mirrors.shard(id));
        let name = GateName { namespace: NAMESPACE, limit: gate.limit, key: gate.key.clone() };
        let query = GateQuery { gate: name, rows: 1, position_of: None };
        let report = shards().find_map(|shard| shard.gate_report(&query).ok()?)?;
        let permit = report.holders.first()?.owner.permit;
        let run = shards().find_map(|shard| shard.store.load_any(permit.run_id).ok()?)?;
        let key = Priority::of(None, run.state().info.priority.as_ref()).fairness_key;
        (key != gate.key && report.waiter_count > 0).then_some(permit)
    }

    /// Removes the rows that the planted bug loses from a shard's proposal.
    pub(super) fn tamper(&self, shard: u32, data: &mut Bytes) {
        let is_frozen =
            || self.record.mirrors.shard(shard).is_some_and(|shard| shard.mode.is_frozen());
        let is_lost: fn(&[u8], bool) -> bool = match self.setup.mutation {
            Some(Mutation::LoseWakeRows) => {
                |key, is_put| is_put && matches!(key.first(), Some(b't' | b'T'))
            }
            Some(Mutation::KeepTaskRows) => |key, is_put| !is_put && key.starts_with(b"q"),
            Some(Mutation::KeepTimerRows) => {
                |key, is_put| !is_put && key.starts_with(b"r") && key.get(17) == Some(&2)
            }
            Some(Mutation::LoseThaws) if is_frozen() => |key, _| key == b"F",
            _ => return,
        };
        if let Ok(mut batch) = Batch::decode(data) {
            batch.ops.retain(|(key, row)| !is_lost(key, row.is_some()));
            *data = batch.encode();
        }
    }
}
