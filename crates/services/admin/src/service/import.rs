//! Handles the steps that import runs and schedules from other servers.

use std::time::Duration;

use everspan_admin_api::{
    CheckRunIdsRequest, CheckedRunIds, ExportStandaloneRequest, ExportedRow, ExportedStandalone,
    ImportOrder, ImportRunRequest, ImportScheduleRequest, ImportStage as Stage,
    ImportStep as Requested, ImportedRun, ImportedSchedule,
};
use everspan_execution::{import, schedule::ScheduleStep, state::import::ImportStage};
use everspan_shard::{ImportCall, ImportProgress, ImportStep, StandaloneRows};
use everspan_types::{Error, NamespaceId, Result, RunId};

use super::AdminService;

/// Longest wait for an archive's record of erasures.
const ERASURES_WAIT_MAX: Duration = Duration::from_secs(2);
/// Most run IDs that one request checks.
const CHECKED_MAX: usize = 1_000;

fn run_id(text: &str) -> Result<RunId> {
    text.parse().map(RunId).map_err(|_| Error::invalid(format!("{text:?} is not a run ID")))
}

/// The step in a request.
fn step_from_request(step: Option<Requested>) -> Result<ImportStep> {
    Ok(match step.ok_or_else(|| Error::invalid("the request has no import step"))? {
        Requested::Events(events) => ImportStep::Events {
            first_event_id: events.first_event_id,
            history: events.history,
            is_closed: events.is_closed,
        },
        Requested::Description(described) => ImportStep::Complete {
            description: described.description,
            parent_run_id: match described.parent_run_id.as_str() {
                "" => None,
                text => Some(run_id(text)?),
            },
        },
        Requested::Standalone(ExportedStandalone { rows, history, is_latest }) => {
            let rows = rows.into_iter().map(|row| (row.key.into(), row.value.into())).collect();
            ImportStep::Standalone(StandaloneRows { rows, history: history.into(), is_latest })
        }
        Requested::Order(order) => match ImportOrder::try_from(order) {
            Ok(ImportOrder::Look) => ImportStep::Describe,
            Ok(ImportOrder::Keep) => ImportStep::Keep,
            Ok(ImportOrder::Begin) => ImportStep::Begin,
            Ok(ImportOrder::Return) => ImportStep::Return,
            Ok(ImportOrder::Discard) => ImportStep::Discard,
            Err(_) => return Err(Error::invalid("this release does not support this import step")),
        },
    })
}

fn imported_run(progress: &ImportProgress) -> ImportedRun {
    let stage = match progress.stage {
        None => Stage::None,
        Some(ImportStage::Arriving) => Stage::Arriving,
        Some(ImportStage::Ready) => Stage::Ready,
        Some(ImportStage::Begun { .. }) => Stage::Begun,
        Some(ImportStage::Copy) => Stage::Copy,
    };
    ImportedRun {
        is_here: progress.exists,
        stage: stage.into(),
        next_event_id: progress.next_event_id,
        last_task_id: progress.last_task_id,
        is_closed: progress.is_closed,
        is_untouched: progress.is_untouched,
    }
}

/// True if the cluster or the namespace's archive has recorded a run's erasure. With a workflow ID, also if the run is
/// the copy of an erased run's history file. While the store fails, imports go on with the cluster's record alone.
async fn is_erased(
    service: &AdminService,
    namespace: NamespaceId,
    run: RunId,
    copy_of: Option<&str>,
) -> bool {
    let known = service.placement.meta.snapshot().clone();
    let is_copy = |id| known.erased_runs(namespace).any(|erased| erased.copy_id(id) == run);
    if known.is_erased(namespace, run) || copy_of.is_some_and(is_copy) {
        return true;
    }
    let read = async {
        let namespace = known.by_id.get(&namespace)?;
        let archive = service.frontend.archive_reader()?.open(namespace).ok()??;
        archive.is_erased(run, copy_of).await.ok()
    };
    matches!(tokio::time::timeout(ERASURES_WAIT_MAX, read).await, Ok(Some(true)))
}

pub(super) async fn check_run_ids(
    service: &AdminService,
    request: CheckRunIdsRequest,
) -> Result<CheckedRunIds> {
    let namespace = request.namespace_id.parse().map(NamespaceId);
    let (Ok(namespace), ..=CHECKED_MAX) = (namespace, request.run_ids.len()) else {
        return Err(Error::invalid(format!(
            "the request needs a namespace ID, and at most {CHECKED_MAX} runs"
        )));
    };
    let placement = &service.placement;
    let are_free = request.checks_shards;
    let mut checked = CheckedRunIds { are_free, ..CheckedRunIds::default() };
    for text in request.run_ids {
        let run_id = run_id(&text)?;
        let was_erased = match request.checks_archive {
            true => is_erased(service, namespace, run_id, None).await,
            false => placement.meta.snapshot().is_erased(namespace, run_id),
        };
        if was_erased {
            checked.erased.push(text);
        } else if checked.are_free {
            // No run has an empty workflow ID, so each one counts as another.
            let (namespace_name, workflow_id, source) = Default::default();
            let run =
                import::ImportedRun { namespace, namespace_name, workflow_id, run_id, source };
            match placement.shards.check_run_id(&run).await {
                Err(Error::AlreadyExists(_)) => checked.are_free = false,
                other => other?,
            }
        }
    }
    let known = placement.meta.snapshot().clone();
    checked.erasures_recorded = known.erasures_recorded(namespace);
    checked.erasures_forgotten = known.erasures_forgotten(namespace);
    Ok(checked)
}

/// Does the step.
///
/// # Errors
/// `NOT_FOUND` for an unknown namespace, `FAILED_PRECONDITION` for an erased run, and those of the run's shard.
pub(super) async fn step(service: &AdminService, request: ImportRunRequest) -> Result<ImportedRun> {
    let placement = &service.placement;
    placement.meta.snapshot().refusal().map_or(Ok(()), Err)?;
    let ImportRunRequest { namespace, workflow_id, run_id: run, source, step, is_replaced } =
        request;
    if workflow_id.is_empty() {
        return Err(Error::invalid("the request has no workflow ID"));
    }
    let known = placement.meta.snapshot().namespace(&namespace)?;
    known.check(true)?;
    let run = import::ImportedRun {
        namespace: known.id,
        namespace_name: known.name.clone(),
        workflow_id,
        run_id: run_id(&run)?,
        source,
    };
    let step = match step_from_request(step)? {
        ImportStep::Keep if is_replaced => ImportStep::KeepReplaced,
        step => step,
    };
    let call = ImportCall { run, step };
    let copy_of = call.run.source.is_empty().then_some(call.run.workflow_id.as_str());
    if call.step.creates_run() && is_erased(service, known.id, call.run.run_id, copy_of).await {
        let what = "the run was erased from this namespace: delete it at its source too";
        return Err(Error::FailedPrecondition(what.into()));
    }
    placement.shards.import(call).await.map(|progress| imported_run(&progress))
}

/// Reads a standalone execution.
pub(super) async fn export(
    service: &AdminService,
    request: ExportStandaloneRequest,
) -> Result<ExportedStandalone> {
    let known = service.placement.meta.snapshot().namespace(&request.namespace)?;
    let run = import::ImportedRun {
        namespace: known.id,
        namespace_name: known.name.clone(),
        workflow_id: request.workflow_id,
        run_id: run_id(&request.run_id)?,
        source: String::new(),
    };
    let StandaloneRows { rows, history, is_latest } =
        service.placement.shards.export_standalone(run).await?;
    let rows =
        rows.into_iter().map(|(key, value)| ExportedRow { key: key.into(), value: value.into() });
    Ok(ExportedStandalone { rows: rows.collect(), history: history.into(), is_latest })
}

/// Does the step of a schedule.
///
/// # Errors
/// Those of [`everspan_gateway::Frontend::import_schedule`].
pub(super) async fn schedule_step(
    service: &AdminService,
    request: ImportScheduleRequest,
) -> Result<ImportedSchedule> {
    let ImportScheduleRequest { namespace, schedule_id, step } = request;
    let step = ScheduleStep::from_bytes(&step)
        .map_err(|error| Error::invalid(format!("cannot decode the import step: {error}")))?;
    if !matches!(step, ScheduleStep::Describe) {
        service.placement.meta.snapshot().refusal().map_or(Ok(()), Err)?;
    }
    let found = service.frontend.import_schedule(&namespace, schedule_id, step).await?;
    Ok(ImportedSchedule { snapshot: found.map(|found| found.to_bytes()).unwrap_or_default() })
}
