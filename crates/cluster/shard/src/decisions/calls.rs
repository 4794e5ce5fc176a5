//! Dispatches a call on a run to the method named after the RPC. The RPC must match the run's kind.

use everspan_types::{Error, Time, rpc::RpcSubject};

use crate::{
    call::{Call, CallId, options::CallOptions, standalone::kind_of},
    decisions::{
        context::{CallCx, CallResult},
        schedule,
    },
    outcome::{Effect, Outcome},
    run::Run,
    shard::Shard,
};

macro_rules! answers {
    (
        executions { $(
            $name:ident: $service:ident, $state:ident, $subject:ident ($($names:tt)+),
            $id:ident $(($($field:tt)+))?, $effect:ident, $waits:ident $(($tells:ident))?, $class:ident,
            $needs:ident $(($($scope:ident),+))?;
        )* }
        others { $($other:tt)* }
    ) => { pastey::paste! {
        impl Run {
            /// Answers a call with the method of the RPC's name.
            pub(crate) fn answer(&mut self, cx: CallCx<'_>, call: Call) -> CallResult {
                match call { $(Call::$name(r) => self.[<$name:snake>](cx, *r),)* }
            }
        }
    }};
}
everspan_types::rpcs!(answers);

impl Run {
    /// Handles a call without options on this run.
    pub fn handle(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        call: Call,
        deadline: Time,
    ) -> Outcome {
        self.handle_with(shard, now, id, call, deadline, None)
    }

    pub(super) fn handle_with(
        &mut self,
        shard: &mut Shard,
        now: Time,
        id: CallId,
        call: Call,
        deadline: Time,
        options: Option<&CallOptions>,
    ) -> Outcome {
        let mut out = Outcome::default();
        let reply =
            self.dispatch(CallCx { shard, now, id, deadline, options, out: &mut out }, call);
        if let Some(reply) = reply.transpose() {
            let reply =
                out.exceeded_limit.clone().map_or(reply, |reason| Err(Error::invalid(reason)));
            out.effects.push(Effect::Reply(id, reply));
        }
        out
    }

    fn dispatch(&mut self, mut cx: CallCx<'_>, call: Call) -> CallResult {
        let (subject, is_schedule) = (call.subject(), self.state.schedule.is_some());
        if is_schedule && subject != RpcSubject::Schedule {
            return self.answer_as_schedule(cx, call);
        }
        if subject == RpcSubject::Schedule && !is_schedule {
            return Err(match call {
                Call::CreateSchedule(_) => self.schedule_exists(),
                _ => schedule::schedule_not_found(),
            });
        }
        let (own, requested) = (self.state.kind(), kind_of(subject));
        if requested.is_some() && requested != own {
            return Err(self.refuse_standalone(&call));
        }
        let is_report = matches!(subject, RpcSubject::AnyActivity | RpcSubject::AnyOperation);
        if let Some(kind) = own.filter(|_| requested.is_none() && !is_report) {
            return self.answer_as_standalone(cx, kind, call);
        }
        if let Some(rewind) = self.last_rewind(cx.shard)
            && let Some(reply) = self.confirm_eviction(&mut cx, rewind, &call)?
        {
            return Ok(Some(reply));
        }
        self.check_begun(&call)?;
        self.record_late_report(&mut cx, &call)?;
        self.answer(cx, call)
    }
}
