//! The actor of one loaded run. It has the run's mailbox, and a timer for work that exists only in memory.

use std::time::Duration;

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, SpawnHandle};
use everspan_clock::{now, skipping::skipped_time};

use crate::{
    actors::host::Shared,
    replica::{
        loaded_run::Execution,
        message::{RunInput, RunTimer},
    },
};

pub(crate) struct ExecutionActor {
    host: Shared,
    /// Boxed, since starting an actor copies it several times.
    execution: Box<Execution>,
    timer: Option<SpawnHandle>,
    /// The total time that the test server had skipped when this actor got its last input.
    skipped: Duration,
}

impl ExecutionActor {
    pub(crate) fn new(host: Shared, execution: Box<Execution>) -> Self {
        Self { host, execution, timer: None, skipped: skipped_time() }
    }

    fn take(&mut self, input: RunInput, ctx: &mut Context<Self>) {
        let before = std::mem::replace(&mut self.skipped, skipped_time());
        if before < self.skipped {
            self.execution.skip(self.skipped - before);
        }
        let (timer, is_over) =
            self.host.borrow_mut().handle_run(&self.host, &mut self.execution, input);
        if is_over {
            ctx.stop();
        } else {
            self.arm(timer, ctx);
        }
    }

    fn arm(&mut self, timer: RunTimer, ctx: &mut Context<Self>) {
        if timer == RunTimer::Keep {
            return;
        }
        if let Some(old) = self.timer.take() {
            ctx.cancel_future(old);
        }
        if let RunTimer::Set(wait) = timer {
            self.timer = Some(ctx.run_later(wait, |actor, ctx| {
                actor.timer = None;
                actor.take(RunInput::Timer, ctx);
            }));
        }
    }
}

impl Actor for ExecutionActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let timer = self.execution.arm(now());
        self.arm(timer, ctx);
    }
}

impl Handler<RunInput> for ExecutionActor {
    type Result = ();

    fn handle(&mut self, input: RunInput, ctx: &mut Self::Context) {
        self.take(input, ctx);
    }
}
