//! Routes the steps of an import to their run or schedule.

use everspan_execution::{import::ImportedRun, schedule::ScheduleStep};
use everspan_types::{Error, NamespaceId, Result, RunId};

use crate::{
    call::{
        CallId,
        import::{
            ImportCall, ImportProgress, ImportStep, ScheduleImportCall, key_of, run_id_taken,
        },
    },
    decisions::{
        import::begin_import,
        schedule_import::put_schedule,
        standalone_import::{export_standalone, import_standalone},
    },
    outcome::{Effect, Outcome},
    replica::{
        Replica,
        message::{Action, Driver, ReplicaContext, RunInput, ShardResponse},
    },
    run_key::RunKey,
    slots::Ownership,
};

impl<D: Driver> Replica<D> {
    /// Handles a step of importing a run from another server.
    pub(super) fn import(
        &mut self,
        at: &ReplicaContext<'_, D>,
        call: ImportCall,
        caller: D::Caller,
    ) {
        if call.step == ImportStep::ExportStandalone {
            return self.export_standalone(at, key_of(&call.run), caller);
        }
        let refusal = self.refusal_of_request(at, || call.step.history_bytes());
        let has_events = || call.step.history_bytes() > 0;
        if let Some(error) = refusal.or_else(|| self.refusal_of_rows(at).filter(|_| has_events())) {
            return self.act(Action::Answer(caller, Err(error)));
        }
        let id = self.admit(caller);
        if let Err(error) = self.route_import(at, id, call) {
            let effects = vec![Effect::Imported(id, Err(error))];
            self.submit(at, Outcome { effects, ..Outcome::default() });
        }
    }

    fn export_standalone(
        &mut self,
        at: &ReplicaContext<'_, D>,
        key: RunKey<'_>,
        caller: D::Caller,
    ) {
        let owned =
            self.readable(at).and_then(|()| self.check_owns(key.namespace, key.workflow_id));
        match owned.and_then(|()| export_standalone(&self.shard, key)) {
            Ok(rows) => self.answer_after_pending(at, caller, ShardResponse::Standalone(rows)),
            Err(error) => self.act(Action::Answer(caller, Err(error))),
        }
    }

    fn route_import(
        &mut self,
        at: &ReplicaContext<'_, D>,
        id: CallId,
        call: ImportCall,
    ) -> Result<()> {
        let key = key_of(&call.run);
        self.check_owns(key.namespace, key.workflow_id)?;
        match self.load(at, key) {
            Ok(run) => {
                self.send_to_run(run, RunInput::Import(id, Box::new(call)));
                return Ok(());
            }
            Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        if call.step.creates_run() {
            if self.shard.store.is_run_id_taken(key)? {
                return Err(run_id_taken(key.run_id));
            }
            let (run, outcome) = match &call.step {
                ImportStep::Standalone(rows) => {
                    import_standalone(&mut self.shard, at.now, id, &call.run, rows)?
                }
                _ => begin_import(&mut self.shard, id, &call)?,
            };
            self.submit(at, outcome);
            self.load_run(run);
            return Ok(());
        }
        let effects = vec![Effect::Imported(id, Ok(ImportProgress::not_found()))];
        self.submit(at, Outcome { effects, ..Outcome::default() });
        Ok(())
    }

    /// Handles a step of a schedule's import.
    pub(super) fn import_schedule(
        &mut self,
        at: &ReplicaContext<'_, D>,
        call: ScheduleImportCall,
        caller: D::Caller,
    ) {
        let refusal = match call.step {
            ScheduleStep::Describe if self.shard.mode.is_frozen() => self.readable(at).err(),
            _ => self.refusal_of_request(at, || call.step.to_bytes().len()),
        };
        if let Some(error) = refusal {
            return self.act(Action::Answer(caller, Err(error)));
        }
        let id = self.admit(caller);
        if let Err(error) = self.route_schedule_import(at, id, call) {
            let effects = vec![Effect::ScheduleImported(id, Err(error))];
            self.submit(at, Outcome { effects, ..Outcome::default() });
        }
    }

    fn route_schedule_import(
        &mut self,
        at: &ReplicaContext<'_, D>,
        id: CallId,
        call: ScheduleImportCall,
    ) -> Result<()> {
        let (namespace, workflow_id) = (call.namespace, &call.workflow_id());
        self.check_owns(namespace, workflow_id)?;
        let current = self.shard.store.current(namespace, workflow_id)?;
        if let Some(open) = current.filter(|current| current.is_running()) {
            let run = self.load(at, RunKey { namespace, workflow_id, run_id: open.run_id })?;
            self.send_to_run(run, RunInput::ImportSchedule(id, call.step));
        } else if let ScheduleStep::Put(snapshot) = &call.step {
            let new_run = RunId(at.driver.fresh_id());
            let (run, outcome) =
                put_schedule(&mut self.shard, at.now, id, new_run, &call, snapshot)?;
            self.submit(at, outcome);
            self.load_run(run);
        } else {
            let effects = vec![Effect::ScheduleImported(id, Ok(None))];
            self.submit(at, Outcome { effects, ..Outcome::default() });
        }
        Ok(())
    }

    fn check_owns(&self, namespace: NamespaceId, workflow_id: &str) -> Result<()> {
        match self.shard.store.ownership(namespace, workflow_id) {
            Ownership::Owned => Ok(()),
            Ownership::Leaving => {
                Err(Error::unavailable("the workflow is moving to another shard"))
            }
            Ownership::Elsewhere(slots, shard) => Err(Error::Elsewhere { slots, shard }),
        }
    }

    /// Answers whether a run of another namespace or workflow ID has the ID of a run that is being imported.
    pub(super) fn check_run_id(
        &mut self,
        at: &ReplicaContext<'_, D>,
        run: &ImportedRun,
        caller: D::Caller,
    ) {
        match self.readable(at).and_then(|()| self.shard.store.is_run_id_taken(key_of(run))) {
            Ok(is_taken) => {
                let answer =
                    ShardResponse::RunIdTaken((self.shard.store.slot_record().slots, is_taken));
                self.answer_after_pending(at, caller, answer);
            }
            Err(error) => self.act(Action::Answer(caller, Err(error))),
        }
    }
}
