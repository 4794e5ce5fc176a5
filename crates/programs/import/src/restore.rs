//! Copies one namespace of a frozen restore into a running cluster, under another name.
//!
//! Task tokens, Nexus callbacks and children in other namespaces address the original namespace, and cannot be
//! redirected. A restored parent sees an omitted or erased child as terminated. A paused schedule's buffered actions
//! and backfills continue.
//!
//! ```text
//! claim      register the new namespace, with a record of this restore in its data
//! copy       the latest run of each workflow ID, the earlier ones, closed standalone runs; open runs stand still
//! begin      only once all open runs are ready; from here on, no run is copied again
//! finish     open standalone activities, permits of concurrency limits, messages of closed senders, schedules, limits;
//!            the record says "done"
//! ```
//!
//! Every step is idempotent, and all new IDs derive from the new namespace's ID. So a repeated command resumes.

mod claim;
mod concurrency;
mod messages;
pub(crate) mod needed_ids;
mod rename;
mod report;
mod run_ids;
mod runs;
mod schedules;
mod selection;
mod settings;
mod standalone;

use std::collections::{BTreeSet, HashSet};

use everspan_admin_api::ImportOrder;
use everspan_client::connect::Access;
use everspan_execution::import::{BACKUP_SOURCE, InTransit};
use everspan_proto::{enums::TaskQueueType, workflowservice as api};
use everspan_types::{NamespaceId, Time, retention::Retention};
use parking_lot::Mutex;

use self::{
    claim::KeptIds, messages::Transit, rename::Renaming, run_ids::RunIdReport, selection::Selected,
};
pub use self::{
    claim::RestoreOrder,
    report::{NamespaceReport, ReportItem, RestoreStage},
};
use crate::{
    error::{Error, Result, none_if_missing},
    lists,
    pauses::Pauses,
    remote::Remote,
    source::{Source, execution},
    target::Target,
};

/// Identity of the command in histories.
const IDENTITY: &str = "everspan cluster restore";
const INACTIVE: &str = "it was a read-only import: import it again";

/// Why a restore stops that does not know all erasures since its backup, and how to go on.
#[must_use]
pub fn unknown_erasures(namespaces: &[&str]) -> String {
    format!(
        "erased runs may return and repeat their work, since the record of later erasures is incomplete for \
         {namespaces:?}. This command has changed nothing.\nRestore a later restore point. Or stop the workers, \
         add --accept-erased-runs, and erase the runs again before you start the workers."
    )
}

/// A restore of one namespace whose target has been checked.
#[derive(Debug)]
pub struct NamespaceRestore {
    order: RestoreOrder,
    to: Remote,
}

/// A restore while it copies.
struct Copying<'a> {
    from: Source<'a>,
    to: Target<'a>,
    renaming: Renaming,
    /// ID of the namespace in the backup.
    old_id: NamespaceId,
    transit: Transit,
    /// Run IDs, as in the backup.
    erased: HashSet<String>,
    restore_point_time: Time,
    retention: Retention,
    /// Runs that have expired by this time are not copied.
    now: Time,
    /// True if an earlier command may have copied runs.
    is_resumed: bool,
    /// True if an earlier command has let runs begin. A missing run may then have run here already.
    has_begun: bool,
    report: Mutex<NamespaceReport>,
    settled_queues: Mutex<HashSet<(String, TaskQueueType)>>,
    progress: &'a dyn Fn(&NamespaceReport),
}

impl NamespaceRestore {
    /// Checks the caller's role and the new name. It changes nothing.
    ///
    /// # Errors
    /// If the cluster refuses the caller, or has the namespace from something other than this restore.
    pub async fn check(order: RestoreOrder, to: Access) -> Result<Self> {
        order.check_names()?;
        let restore = Self { to: Remote::new(to, &order.new_name), order };
        let missing = execution("everspan-restore", "00000000-0000-4000-8000-000000000000");
        none_if_missing(restore.target().order(&missing, ImportOrder::Look).await)?;
        let earlier = claim::find(&restore.to, &restore.order).await?;
        if restore.order.keeps_run_ids
            && earlier.is_some_and(|claim| claim.kept_ids != KeptIds::All)
        {
            let what =
                "an earlier command has given this namespace's runs new IDs: give --as a new name";
            return Err(Error::Invalid(what.into()));
        }
        Ok(restore)
    }

    /// The report of an earlier command that completed this restore. It has only the number of what was left out.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub async fn earlier_report(&self) -> Result<Option<NamespaceReport>> {
        let claim = claim::find(&self.to, &self.order).await?;
        Ok(claim.filter(|claim| claim.stage == RestoreStage::Done).map(|claim| NamespaceReport {
            stage: RestoreStage::Done,
            was_done_before: true,
            left_out_count: claim.left_out,
            keeps_run_ids: claim.kept_ids == KeptIds::All,
            ..NamespaceReport::of(&self.order)
        }))
    }

    fn target(&self) -> Target<'_> {
        Target { remote: &self.to, namespace: &self.order.new_name, source: BACKUP_SOURCE }
    }

    /// Copies the namespace from a frozen node that has the backup. If an open run cannot be copied, none begins, and
    /// the report's stage is [`RestoreStage::Copying`]. The caller refuses a backup with [`InTransit::has_moving_runs`].
    ///
    /// # Errors
    /// If the backup lacks the namespace, the query is invalid, or a server does not answer.
    pub async fn run(
        &self,
        from: Access,
        transit: InTransit,
        now: Time,
        progress: &dyn Fn(&NamespaceReport),
    ) -> Result<NamespaceReport> {
        let order = &self.order;
        let remote = Remote::new(from, &order.namespace);
        let from = Source { remote: &remote, namespace: &order.namespace };
        let original = original(from).await?;
        let selected = Selected::find(from, &order.query).await?;
        let old_id = namespace_id(&original)?;
        let run_id_report = RunIdReport::take(from, &self.to, old_id, &selected).await?;
        if run_id_report.lacks_erasures && !order.accepts_erased_runs {
            return Err(Error::Invalid(unknown_erasures(&[order.namespace.as_str()])));
        }
        let earlier = claim::find(&self.to, order).await?.map(|claim| claim.kept_ids);
        let keeps_all =
            earlier.map_or(run_id_report.first_refused.is_none(), |kept| kept == KeptIds::All);
        if order.keeps_run_ids && !keeps_all {
            return Err(Error::Invalid(run_id_report.refusal(&self.to, old_id).await?));
        }
        let dependents = match keeps_all {
            true => Vec::new(),
            false => needed_ids::find(from, &selected).await?,
        };
        let needed: BTreeSet<_> = dependents.iter().flat_map(|run| &run.needs).copied().collect();
        let kept_ids = match earlier {
            Some(kept) => kept,
            None if keeps_all => KeptIds::All,
            None if needed_ids::are_free(&self.to, old_id, &needed).await? => KeptIds::Needed,
            None => KeptIds::None,
        };
        let (needed, endangered) = match kept_ids {
            KeptIds::None => (BTreeSet::new(), dependents),
            KeptIds::All | KeptIds::Needed => (needed, Vec::new()),
        };
        let claim = claim::take(&self.to, order, &original, kept_ids).await?;
        if claim.kept_ids != kept_ids {
            return Err(Error::Invalid("another command has just begun this restore".into()));
        }
        let copying = Copying {
            from,
            to: self.target(),
            renaming: Renaming::new(&order.namespace, &order.new_name, claim, needed),
            old_id,
            transit: Transit::of(transit, old_id),
            restore_point_time: order.restore_point_time,
            retention: Retention::from_description(&original),
            now,
            is_resumed: earlier.is_some(),
            has_begun: claim.stage != RestoreStage::Copying,
            report: Mutex::new(NamespaceReport {
                relatives: selected.relatives(),
                erased_runs: run_id_report.erased.len() as u64,
                keeps_run_ids: claim.kept_ids == KeptIds::All,
                ..NamespaceReport::of(order)
            }),
            erased: run_id_report.erased,
            settled_queues: Mutex::default(),
            progress,
        };
        if !copying.has_begun {
            copying.copy_settings().await?;
        }
        if copying.copy_runs(&selected).await? {
            if selected.is_whole() {
                copying.copy_closed_standalones().await?;
            }
            if !copying.has_begun {
                Pauses::missing(from, copying.to).await?.copy_to(copying.to).await?;
            }
            claim::advance(&self.to, order, RestoreStage::Beginning, 0).await?;
            copying.record(|report| report.stage = RestoreStage::Beginning);
            copying.begin_runs(&selected).await?;
            if selected.is_whole() {
                copying.copy_open_standalones(claim.standalones).await?;
            }
            copying.copy_permits().await?;
            let started = copying.send_messages(&selected).await?;
            copying.copy_schedules(&selected, &started).await?;
            copying.name_the_rest(&selected).await?;
            for run in endangered.iter().filter(|one| !copying.erased.contains(&one.run.run_id)) {
                copying.record(|report| report.leave_out(run.item()));
            }
            copying.copy_limits().await?;
            let left_out = copying.report.lock().left_out_count;
            claim::advance(&self.to, order, RestoreStage::Done, left_out).await?;
            copying.report.lock().stage = RestoreStage::Done;
        }
        Ok(copying.report.into_inner())
    }
}

impl Copying<'_> {
    fn record(&self, change: impl FnOnce(&mut NamespaceReport)) {
        let mut report = self.report.lock();
        change(&mut report);
        (self.progress)(&report);
    }

    /// Names the runs that lists hide, because an import had not let them begin.
    async fn name_inactive_copies(&self) -> Result<()> {
        let Source { remote, namespace } = self.from;
        lists::for_each(remote, namespace, &lists::incomplete_imports(), &async |run| {
            self.record(|report| report.leave_out(ReportItem::workflow(&run, INACTIVE)));
            Ok(())
        })
        .await
    }
}

/// The namespace as the backup has it.
async fn original(from: Source<'_>) -> Result<api::DescribeNamespaceResponse> {
    let request =
        api::DescribeNamespaceRequest { namespace: from.namespace.into(), ..Default::default() };
    if let Some(original) = none_if_missing(from.remote.describe_namespace(request).await)? {
        return Ok(original);
    }
    let mut names = from.remote.namespaces().await?;
    let more = if names.len() > 20 { " and more" } else { "" };
    names.truncate(20);
    Err(Error::Invalid(format!(
        "the backup has no namespace {:?}; it has {names:?}{more}",
        from.namespace
    )))
}

fn namespace_id(namespace: &api::DescribeNamespaceResponse) -> Result<NamespaceId> {
    let id = namespace.namespace_info.as_ref().map_or("", |info| &info.id);
    id.parse().map(NamespaceId).map_err(|_| Error::Invalid(format!("{id:?} is not a namespace ID")))
}
