//! Routes the steps of an import to their run.

use everspan_types::{Error, Result, RunId};

use crate::{
    call::{
        CallId,
        import::{ImportCall, ImportProgress, ImportStep},
    },
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput},
    },
    slots::Ownership,
};

impl<D: Driver> Replica<D> {
    /// Takes a step of an import.
    pub(super) fn import(
        &mut self,
        at: &ReplicaContext<'_, D>,
        call: ImportCall,
        caller: D::Caller,
    ) {
        if let Some(error) = self.refusal_of_request(at, || call.step.history_bytes()) {
            return self.act(Action::Answer(caller, Err(error)));
        }
        let id = self.admit(caller);
        if let Err(error) = self.route_import(at, id, call) {
            let effects = vec![Effect::Imported(id, Err(error))];
            self.submit(at, Outcome { effects, ..Outcome::default() });
        }
    }

    fn route_import(
        &mut self,
        at: &ReplicaContext<'_, D>,
        id: CallId,
        call: ImportCall,
    ) -> Result<()> {
        let of = &call.run;
        let (run, namespace) = (of.run_id, of.namespace);
        match self.shard.ownership(namespace, &of.workflow_id) {
            Ownership::Here => {}
            Ownership::Leaving => {
                return Err(Error::unavailable("the workflow's slot is moving to another shard"));
            }
            Ownership::There(slots, shard) => return Err(Error::Elsewhere { slots, shard }),
        }
        if self.is_known(run)? {
            self.load(run, namespace, &of.workflow_id)?;
            self.tell(run, RunInput::Import(id, call.step));
            return Ok(());
        }
        if matches!(&call.step, ImportStep::Events { first_event_id: 1, .. }) {
            let (run, outcome) = self.shard.begin_import(id, &call)?;
            self.submit(at, outcome);
            self.load_run(run);
            return Ok(());
        }
        let effects = vec![Effect::Imported(id, Ok(ImportProgress::missing()))];
        self.submit(at, Outcome { effects, ..Outcome::default() });
        Ok(())
    }

    fn is_known(&self, run: RunId) -> Result<bool> {
        Ok(self.runs.contains_key(&run) || self.shard.load_any(run)?.is_some())
    }
}
