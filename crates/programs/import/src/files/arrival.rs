//! The calls that import one history. If they fail, the server is left unchanged.

use std::collections::HashSet;

use everspan_admin_api::{ImportOrder, ImportStage, ImportStep, ImportedRun};
use everspan_execution::import::blocker_to_begin;
use everspan_proto::{
    common::WorkflowExecution,
    history::{HistoryEvent, history_event::Attributes},
    workflow::WorkflowExecutionInfo,
    workflowservice as api,
};

use super::{
    decision::{FileAction, Relation, decide, relation},
    identity::{OpenRun, RunIdentity},
    open_work::OpenWork,
};
use crate::{
    error::{Error, Result, none_if_missing},
    histories::HistoryReader,
    source::execution,
    target::Target,
};

/// A history on its way to the server.
#[derive(Debug)]
pub(super) struct Arrival<'a> {
    pub(super) target: Target<'a>,
    pub(super) identity: &'a RunIdentity,
    pub(super) events: &'a [HistoryEvent],
    pub(super) open: OpenRun,
    /// Why the run must not begin, if the other files show a reason.
    pub(super) blocker: Option<String>,
    /// The workflow IDs of all files of the command.
    pub(super) workflow_ids: &'a HashSet<String>,
    /// Remarks for the user.
    pub(super) notes: &'a mut Vec<String>,
}

/// The file's run, or its copy, as the server has it.
#[derive(Debug)]
struct StoredRun {
    run: WorkflowExecution,
    on_target: ImportedRun,
    events: Vec<HistoryEvent>,
    relation: Relation,
}

impl Arrival<'_> {
    /// Returns the run that has the history afterwards.
    pub(super) async fn run(mut self) -> Result<WorkflowExecution> {
        let own = self.find(OpenRun::Begin).await?;
        let copy = self.find(OpenRun::Copy).await?;
        let (stored, other) = match self.open {
            OpenRun::Begin => (own, copy),
            OpenRun::Copy => (copy, own),
        };
        let mut obsolete = None;
        if let Some(other) = other {
            let is_in_file = matches!(other.relation, Relation::Same | Relation::Later);
            let has_file = matches!(other.relation, Relation::Same | Relation::Earlier);
            match self.open {
                OpenRun::Begin if is_in_file => obsolete = Some(other.run),
                OpenRun::Begin if has_file && stored.is_none() && self.begins() => {
                    return Err(Error::Invalid(format!(
                        "its imported copy {} has later events than this file: use --begin with a newer file, \
                         or delete the copy",
                        other.run.run_id
                    )));
                }
                OpenRun::Begin => {
                    self.notes.push(format!(
                        "its imported copy {} has different events, and was kept",
                        other.run.run_id
                    ));
                }
                OpenRun::Copy
                    if stored.is_none()
                        && has_file
                        && other.on_target.stage() == ImportStage::Begun =>
                {
                    self.notes.push("made no copy: the run itself was imported before".into());
                    return Ok(other.run);
                }
                OpenRun::Copy => {}
            }
        }
        match stored {
            Some(stored) => self.update(stored, obsolete.as_ref()).await,
            None => self.create(obsolete.as_ref()).await,
        }
    }

    /// True if the run is to begin.
    fn begins(&self) -> bool {
        self.open == OpenRun::Begin && !self.identity.is_closed
    }

    /// If the run may begin, it also notes the work that does not go on.
    async fn check_may_begin(&mut self) -> Result<()> {
        let of_event = |event: &HistoryEvent| {
            blocker_to_begin(event).map(|why| format!("event {}: {why}", event.event_id))
        };
        let blocker = self.blocker.clone().or_else(|| self.events.iter().find_map(of_event));
        match blocker.filter(|_| self.begins()) {
            Some(why) => Err(Error::Invalid(format!("it cannot be resumed: {why}"))),
            None if self.begins() => {
                let work = OpenWork::of(self.events, self.target.namespace);
                for (child, namespace) in &work.distant_children {
                    let note = self.distant_child_note(child, namespace).await?;
                    self.notes.extend(note);
                }
                let of_parent = self.distant_parent_note();
                self.notes.extend(work.notes().into_iter().chain(of_parent));
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn has_file_of_relative(&self, workflow_id: &str) -> bool {
        workflow_id != self.identity.workflow_id && self.workflow_ids.contains(workflow_id)
    }

    /// An imported run finds children only in its own namespace. This is no refusal, since `namespace` may be just the
    /// former name of its own, and the child may follow.
    async fn distant_child_note(
        &self,
        child: &WorkflowExecution,
        namespace: &str,
    ) -> Result<Option<String>> {
        let (id, own) = (&child.workflow_id, self.target.namespace);
        let is_near = self.has_file_of_relative(id)
            || none_if_missing(self.latest(id).await)?
                .is_some_and(|latest| latest.first_run_id == child.run_id);
        Ok((!is_near).then(|| {
            format!("it cannot reach its child {id:?} in the namespace {namespace:?}, and waits until you import that into {own:?}")
        }))
    }

    fn distant_parent_note(&self) -> Option<String> {
        let first = self.events.first()?.attributes.as_ref()?;
        let Attributes::WorkflowExecutionStartedEventAttributes(a) = first else { return None };
        let id = &a.parent_workflow_execution.as_ref()?.workflow_id;
        let (name, own) = (&a.parent_workflow_namespace, self.target.namespace);
        (!name.is_empty() && name != own && !self.has_file_of_relative(id)).then(|| {
            format!("its parent {id:?} from the namespace {name:?} gets the result only if it runs in {own:?}, too")
        })
    }

    async fn latest(&self, workflow_id: &str) -> Result<WorkflowExecutionInfo> {
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: self.target.namespace.to_owned(),
            execution: Some(execution(workflow_id, "")),
        };
        let described = self.target.remote.describe_workflow_execution(request).await?;
        Ok(described.workflow_execution_info.unwrap_or_default())
    }

    async fn find(&self, open: OpenRun) -> Result<Option<StoredRun>> {
        let Target { remote, namespace, .. } = self.target;
        // An earlier import may have taken the second ID, although the first one is free again.
        for run in self.identity.executions(open, namespace).into_iter().rev() {
            let on_target = self.target.order(&run, ImportOrder::Look).await?;
            if !on_target.is_here {
                continue;
            }
            let (mut reader, mut events) =
                (HistoryReader::new(remote, namespace, &run), Vec::new());
            while let Some(page) = reader.next().await? {
                events.extend(page);
            }
            let relation = relation(self.events, &on_target, &events);
            return Ok(Some(StoredRun { run, on_target, events, relation }));
        }
        Ok(None)
    }

    async fn create(&mut self, obsolete: Option<&WorkflowExecution>) -> Result<WorkflowExecution> {
        self.check_may_begin().await?;
        let [usual, second] = self.identity.executions(self.open, self.target.namespace);
        match self.put(&usual, self.events, self.begins(), obsolete).await {
            Err(error) if error.is_run_id_taken() => {
                self.put(&second, self.events, self.begins(), obsolete).await.map(|()| second)
            }
            done => done.map(|()| usual),
        }
    }

    async fn update(
        &mut self,
        stored: StoredRun,
        obsolete: Option<&WorkflowExecution>,
    ) -> Result<WorkflowExecution> {
        let StoredRun { run, on_target, events, relation } = stored;
        let (stage, length) = (on_target.stage(), on_target.next_event_id - 1);
        match decide(&on_target, relation, self.identity.is_closed) {
            FileAction::Refuse(reason) => return Err(Error::Invalid(reason)),
            FileAction::Leave => {
                if relation == Relation::Earlier {
                    self.notes.push(format!(
                        "the run already exists on this server, with more events ({length})"
                    ));
                }
                // The user may want a copy beside a run that started on this server.
                if let Some(copy) = obsolete.filter(|_| stage == ImportStage::Begun) {
                    self.target.order(copy, ImportOrder::Discard).await?;
                }
            }
            FileAction::Resume => {
                self.check_may_begin().await?;
                let finished = self.finish(&run, self.events, self.begins(), obsolete).await;
                self.discard_if_failed(&run, finished).await?;
            }
            FileAction::Replace => {
                self.check_may_begin().await?;
                if stage == ImportStage::Begun {
                    self.target.order(&run, ImportOrder::Return).await?;
                }
                self.target.order(&run, ImportOrder::Discard).await?;
                let replaced = self.put(&run, self.events, self.begins(), obsolete).await;
                if matches!(stage, ImportStage::Copy | ImportStage::Begun) {
                    if replaced.as_ref().is_err_and(|error| !error.is_of_all()) {
                        self.put(&run, &events, stage == ImportStage::Begun, None).await?;
                    }
                    self.notes
                        .push(format!("replaced the existing run, which had {length} events"));
                }
                replaced?;
            }
        }
        Ok(run)
    }

    /// Creates a run in place of its `obsolete` copy.
    async fn put(
        &self,
        run: &WorkflowExecution,
        events: &[HistoryEvent],
        begins: bool,
        obsolete: Option<&WorkflowExecution>,
    ) -> Result<()> {
        let arrived = async {
            // It takes the workflow ID only once all events are there.
            self.target.send(run, ImportedRun::default(), events.to_vec(), true).await?;
            self.finish(run, events, begins, obsolete).await
        };
        self.discard_if_failed(run, arrived.await).await
    }

    /// Does the steps after the last event.
    async fn finish(
        &self,
        run: &WorkflowExecution,
        events: &[HistoryEvent],
        begins: bool,
        obsolete: Option<&WorkflowExecution>,
    ) -> Result<()> {
        if begins {
            let description = OpenWork::of(events, self.target.namespace).description();
            self.target.import(run, ImportStep::Description(description)).await?;
        }
        if let Some(copy) = obsolete {
            self.target.order(copy, ImportOrder::Discard).await?;
        }
        self.target.order(run, if begins { ImportOrder::Begin } else { ImportOrder::Keep }).await?;
        Ok(())
    }

    /// Removes what arrived of a run if a step failed.
    async fn discard_if_failed(&self, run: &WorkflowExecution, done: Result<()>) -> Result<()> {
        if done.as_ref().is_err_and(|error| !error.is_of_all())
            && let Ok(on_target) = self.target.order(run, ImportOrder::Look).await
            // Another command may have completed it.
            && matches!(on_target.stage(), ImportStage::Arriving | ImportStage::Ready)
        {
            // The first error tells more. If this call fails too, the next import of the file removes the run.
            let _ = self.target.order(run, ImportOrder::Discard).await;
        }
        done
    }
}
