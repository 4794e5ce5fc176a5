//! The handlers of the reads in the [table of requests](super::message::request).

use everspan_execution::{RunBlockers, RunDependency};
use everspan_types::{
    NamespaceId, Result, RunId, Slots, Time,
    concurrency::{GateName, StartRate},
    run_report::{RunReport, RunSize},
    wire::Tagged,
};

use crate::{
    gates::{
        rates::{RateQuery, RateReport},
        reports::{BusiestGates, BusiestQuery, GateQuery, GateReport},
    },
    replica::{
        Replica,
        message::{Driver, request::ReadHandlers},
    },
    rows::statistics::{StatisticsPage, StatisticsQuery},
    store::{
        blockers::BlockersCall,
        replaceable::{ReplaceablePage, ReplaceableQuery},
        requests::RequestQuery,
        run_report::RunReportQuery,
    },
    summaries::instances::{LostAttempt, LostAttemptsQuery},
};

impl<D: Driver> ReadHandlers for Replica<D> {
    fn blockers(&self, _: Time, call: BlockersCall) -> Result<Option<RunBlockers>> {
        self.all_blockers(&call)
    }

    fn dependency(&self, _: Time, call: BlockersCall) -> Result<Option<RunDependency>> {
        self.shard.store.dependency(&call)
    }

    fn run_report(&self, _: Time, query: RunReportQuery) -> Result<Option<RunReport>> {
        self.shard.store.run_report(&query)
    }

    fn run_size(&self, _: Time, run: BlockersCall) -> Result<Option<Tagged<RunSize>>> {
        Ok(self.shard.store.run_size(&run)?.map(Tagged))
    }

    fn lost_attempts(&self, _: Time, query: LostAttemptsQuery) -> Result<Vec<LostAttempt>> {
        Ok(self.shard.summaries.lost_attempts(&self.shard.store, &query))
    }

    fn statistics(&self, _: Time, query: StatisticsQuery) -> Result<StatisticsPage> {
        self.shard.store.statistics(&query)
    }

    fn find_request(&self, _: Time, query: RequestQuery) -> Result<Option<RunId>> {
        self.shard.store.query_request(&query)
    }

    fn gate(&self, _: Time, query: GateQuery) -> Result<Option<GateReport>> {
        self.shard.gate_report(&query)
    }

    fn gate_rate(&self, now: Time, query: RateQuery) -> Result<Option<RateReport>> {
        self.shard.gates.rate_report(&self.shard.store, now, &query)
    }

    fn recent_starts(&self, now: Time, gate: GateName) -> Result<Option<Vec<(StartRate, u64)>>> {
        self.shard.gates.recent_starts(&self.shard.store, now, &gate)
    }

    fn replaceable_runs(&self, _: Time, query: ReplaceableQuery) -> Result<ReplaceablePage> {
        self.shard.store.replaceable_runs(&query)
    }

    fn busiest_gates(&self, _: Time, query: BusiestQuery) -> Result<(Slots, BusiestGates)> {
        let store = &self.shard.store;
        Ok((store.slot_record().slots, self.shard.gates.busiest(&store.table, query)?))
    }

    fn counted_limits(&self, _: Time, namespace: NamespaceId) -> Result<(Slots, u64)> {
        Ok((self.shard.store.slot_record().slots, self.shard.gates.counted_limits(namespace)))
    }
}
