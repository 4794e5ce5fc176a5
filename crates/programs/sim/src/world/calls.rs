//! Calls of clients and workers: how they are made, sent, lost and retried, and what follows a response.

use std::time::Duration;

use everspan_shard::call::{Call, Reply};
use everspan_types::Error;

use super::Simulation;
use crate::{
    message::{Attempt, Packet},
    record::{
        CallRecord, Issuer,
        calls::{CallDraft, RetryBudget, new_op},
    },
    sched::SimEvent,
    worker::WorkerContext,
    workload::{CALLS, MEDDLING},
};

impl Simulation {
    /// Sends a packet to a node. It may be lost or arrive twice.
    pub(crate) fn transmit(&mut self, to: u64, packet: Packet) {
        let (loss, duplication) =
            if self.is_winding_down { (0, 0) } else { (self.setup.loss, self.setup.duplication) };
        let is_poll = matches!(packet, Packet::Poll { .. });
        if !is_poll && self.sched.rng.chance(duplication) {
            if let Packet::Call { attempt, .. } = &packet {
                self.record.ops[attempt.op].is_duplicated = true;
            }
            let wait = self.sched.rng.micros(50, 2_000_000);
            self.sched.after(wait, SimEvent::Arrive(to, Box::new(packet.clone())));
        }
        if !self.sched.rng.chance(loss) {
            let wait = self.sched.rng.micros(50, 20_000);
            self.sched.after(wait, SimEvent::Arrive(to, Box::new(packet)));
        }
    }

    pub(crate) fn send(&mut self, number: usize) {
        if self.is_over {
            return;
        }
        let node = self.pick_node();
        let clock_ahead = self.at(node).0.clock_ahead;
        let op = &mut self.record.ops[number];
        if let Issuer::Worker(worker, generation) = op.issuer
            && self.workers.workers[worker].generation != generation
        {
            // The worker process that had the task is gone.
            return;
        }
        if op.attempts == 0 {
            let name = op.name.clone();
            if let Some(kind) = self.workers.reconsider(&name, &mut op.request) {
                op.kind = kind;
            }
        }
        op.attempts += 1;
        op.first_sent.get_or_insert(self.sched.now);
        op.sent.push(self.sched.now);
        op.request.deadline = self.sched.now + clock_ahead + op.wait;
        let attempt = Attempt { op: number, number: op.attempts };
        self.record.waiting.begin(attempt);
        let (request, wait) = (op.request.clone(), op.wait);
        let (name, kind) = (op.name.clone(), op.kind.name);
        self.sched.log(|| format!("{name} {kind} #{}", attempt.number));
        self.transmit(node, Packet::Call { attempt, request });
        self.sched.after(wait + Duration::from_millis(200), SimEvent::GiveUp(attempt));
    }

    /// Retries a call whose latest attempt failed, or gives up after the last one.
    pub(crate) fn again(&mut self, number: usize) {
        self.record.waiting.end(number);
        let op = &self.record.ops[number];
        if op.attempts < op.attempts_max || self.is_winding_down {
            let wait = self.sched.rng.millis(10, 1_000);
            self.sched.after(wait, SimEvent::Send(number));
        } else {
            self.handle_call_end(number);
        }
    }

    pub(crate) fn answer(&mut self, attempt: Attempt, result: Result<Box<Reply>, Error>) {
        if !self.record.is_waiting(attempt) {
            return;
        }
        self.record.waiting.end(attempt.op);
        let op = &self.record.ops[attempt.op];
        match result {
            Err(
                Error::Unavailable(_) | Error::OutcomeUnknown | Error::ResourceExhausted { .. },
            ) => self.again(attempt.op),
            Err(_) => self.handle_call_end(attempt.op),
            Ok(reply) => {
                if let Issuer::Worker(worker, generation) = op.issuer
                    && self.workers.workers[worker].generation == generation
                {
                    let call = op.request.call.clone();
                    let Self { sched, record, setup, workers, is_winding_down, .. } = self;
                    let mut cx =
                        WorkerContext { sched, record, setup, is_winding_down: *is_winding_down };
                    workers.handle_reply(&mut cx, worker, &call, &reply);
                }
                self.handle_call_end(attempt.op);
            }
        }
    }

    pub(crate) fn handle_call_end(&mut self, number: usize) {
        match self.record.ops[number].issuer {
            Issuer::Client(client) => {
                let wait = self.sched.rng.millis(1, self.setup.think_ms);
                self.sched.after(wait, SimEvent::Client(client));
            }
            Issuer::Keeper(keeper) => self.handle_schedule_reply(keeper),
            Issuer::Worker(..) | Issuer::Closer | Issuer::Stranger => {}
        }
    }

    pub(crate) fn client(&mut self, client: usize) {
        if self.is_winding_down {
            return;
        }
        if self.sched.rng.chance(15) {
            self.guess();
        }
        let Self { sched, record, setup, .. } = self;
        let meddles = setup.meddles && sched.rng.chance(15);
        let kinds = if meddles { MEDDLING } else { CALLS };
        let is_chosen = |name| setup.calls.is_none_or(|names| names.contains(&name));
        let chosen: Vec<_> = kinds.iter().filter(|kind| is_chosen(kind.name)).collect();
        let kind = *sched.rng.weighted(&chosen, |kind| setup.weight(kind.name, kind.weight));
        let workflow_id = if sched.rng.chance(10) {
            format!("child{}", sched.rng.below(3))
        } else {
            format!("workflow{}", sched.rng.below(setup.workflow_ids))
        };
        let known = record.known_runs.get(&workflow_id);
        let run_id = match known.and_then(|runs| sched.rng.pick(runs).cloned()) {
            Some(run) if sched.rng.chance(30) => run,
            _ => String::new(),
        };
        let run_id = if kind.name == "delete" && sched.rng.chance(70) {
            // Most deletions are of earlier runs.
            known.and_then(|runs| sched.rng.pick(runs).cloned()).unwrap_or_default()
        } else {
            run_id
        };
        let is_update = |op: &&CallRecord| {
            op.request.workflow_id == workflow_id && op.kind.name.starts_with("update")
        };
        let updates: Vec<String> =
            record.ops.iter().filter(is_update).map(|op| op.name.clone()).collect();
        let update_id = sched.rng.pick(&updates).cloned().unwrap_or_default();
        let wait = sched.rng.millis(1_000, 12_000);
        let attempts = 1 + sched.rng.below(8) as u32;
        let by = Issuer::Client(client);
        let op = new_op(
            record,
            kind,
            by,
            &workflow_id,
            RetryBudget { wait, attempts_max: attempts },
            |name| {
                let workflow_id = &workflow_id;
                let mut draft =
                    CallDraft { rng: &mut sched.rng, name, workflow_id, run_id, update_id };
                // Unreachable: calls without `make` have weight 0.
                kind.make
                    .map_or_else(|| Call::ResetStickyTaskQueue(Box::default()), |f| f(&mut draft))
            },
        );
        self.send(op);
    }
}
