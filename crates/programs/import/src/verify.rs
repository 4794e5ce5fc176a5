//! Compares both servers: each workflow is open on exactly one, or has closed by itself, and each signal is in one
//! history that counts. The comparison changes nothing, and relies on no state of the migration.
//!
//! A migration changes a workflow's status and close time. If the query filters on these, the comparison reads all
//! migrated workflows of the namespace, and `--undo` rejects the query.

mod findings;

use std::{collections::HashSet, time::Duration};

use everspan_proto::common::WorkflowExecution;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

use crate::{
    error::{Result, none_if_missing},
    lists::{self, CopyRule},
    migration::{Migration, Selection},
    report::{Purpose, Report},
    steps::TargetStatus,
};
use findings::Finding;

/// How long a Temporal server takes to list a new run.
const LIST_LAG: Duration = Duration::from_secs(2);

/// The findings of a family, by its runs.
type Findings = Vec<(WorkflowExecution, Finding)>;

/// A comparison that is under way.
pub(crate) struct Verification<'v, T> {
    migration: &'v Migration,
    purpose: Purpose,
    report: &'v Mutex<Report>,
    progress: &'v T,
    /// Runs that were compared. Each takes 16 bytes.
    seen: Mutex<HashSet<Uuid>>,
    /// Later runs of the workflow IDs that were compared. Lists may not have them yet.
    later_runs: Mutex<Vec<WorkflowExecution>>,
    /// Families that the move has to process again.
    leftovers: Mutex<Vec<Findings>>,
}

fn key(run: &WorkflowExecution) -> Uuid {
    run.run_id.parse().unwrap_or_default()
}

impl Migration {
    /// Compares both servers.
    ///
    /// # Errors
    /// If a server does not answer, or refuses the caller.
    pub async fn verify(
        &self,
        selection: &Selection,
        progress: impl Fn(&Report),
    ) -> Result<Report> {
        let report = Mutex::new(Report { namespace: self.namespace.clone(), ..Report::default() });
        self.audit(selection, &report, &progress).await?;
        Ok(report.into_inner())
    }

    pub(crate) async fn audit(
        &self,
        selection: &Selection,
        report: &Mutex<Report>,
        progress: &impl Fn(&Report),
    ) -> Result<()> {
        let verification = Verification::new(self, Purpose::Audit, report, progress);
        verification.compare_listed(selection, Vec::new(), Instant::now()).await?;
        verification.finish(selection).await
    }

    /// Waits until the lists of the old server show everything that happened before `since`.
    pub(crate) async fn await_lists(&self, since: Instant) {
        if !self.from.is_everspan().await {
            sleep_until(since + LIST_LAG).await;
        }
    }
}

impl<'v, T: Fn(&Report)> Verification<'v, T> {
    pub(crate) fn new(
        migration: &'v Migration,
        purpose: Purpose,
        report: &'v Mutex<Report>,
        progress: &'v T,
    ) -> Self {
        let (seen, later_runs, leftovers) = Default::default();
        Self { migration, purpose, report, progress, seen, later_runs, leftovers }
    }

    /// Compares the selected runs that began before `since`, and `others`.
    pub(crate) async fn compare_listed(
        &self,
        selection: &Selection,
        others: Vec<WorkflowExecution>,
        since: Instant,
    ) -> Result<()> {
        // In this order, a run that ends meanwhile is in one of both lists.
        self.compare_open_listed(selection, since).await?;
        let Migration { from, namespace, .. } = self.migration;
        let visit = async |run: WorkflowExecution| self.compare_family(run).await;
        let ended = lists::with_status(&selection.query, "Terminated");
        lists::for_each(from, namespace, &ended, &visit).await?;
        self.compare(others).await
    }

    /// Compares the runs that wait here, and the selected ones that began before `since` and are open there.
    pub(crate) async fn compare_open_listed(
        &self,
        selection: &Selection,
        since: Instant,
    ) -> Result<()> {
        let Migration { from, to, namespace, .. } = self.migration;
        let visit = async |run: WorkflowExecution| self.compare_family(run).await;
        self.migration.await_lists(since).await;
        none_if_missing(
            lists::for_each(to, namespace, &lists::incomplete_imports(), &visit).await,
        )?;
        let copies =
            lists::for_each_open(from, namespace, &selection.query, CopyRule::Skip, &visit).await?;
        self.report.lock().inactive_copies = copies;
        Ok(())
    }

    /// Compares the families of these runs.
    pub(crate) async fn compare(&self, mut runs: Vec<WorkflowExecution>) -> Result<()> {
        let visit = async |run: WorkflowExecution| self.compare_family(run).await;
        loop {
            runs.append(&mut self.later_runs.lock());
            if runs.is_empty() {
                return Ok(());
            }
            lists::visit_all(std::mem::take(&mut runs), &visit).await?;
        }
    }

    /// One run of each family that the move has to process again. They count as not compared.
    pub(crate) fn take_leftovers(&self) -> Vec<WorkflowExecution> {
        let mut seen = self.seen.lock();
        let mut runs = Vec::new();
        for findings in self.leftovers.lock().drain(..) {
            for (run, _) in &findings {
                seen.remove(&key(run));
            }
            let open = findings.into_iter().find(|(_, finding)| needs_move(finding));
            runs.extend(open.map(|(run, _)| run));
        }
        runs
    }

    /// Reports what is still left over, and compares the schedules.
    pub(crate) async fn finish(mut self, selection: &Selection) -> Result<()> {
        for findings in std::mem::take(&mut *self.leftovers.lock()) {
            self.record(findings);
        }
        // Such a filter hides the runs that it has moved. So all are compared, now that nothing moves any more.
        if selection.depends_on_end() {
            self.purpose = Purpose::Audit;
            let Migration { from, namespace, .. } = self.migration;
            let visit = async |run: WorkflowExecution| self.compare_family(run).await;
            lists::for_each(from, namespace, &lists::with_status("", "Terminated"), &visit).await?;
            self.compare(Vec::new()).await?;
        }
        if selection.is_whole() {
            let mut report = self.report.lock().clone();
            self.migration.verify_schedules(self.purpose, &mut report).await?;
            *self.report.lock() = report;
        }
        Ok(())
    }

    fn record(&self, findings: Findings) {
        let mut report = self.report.lock();
        for (run, finding) in findings {
            match finding {
                Finding::Verified => report.verified += 1,
                Finding::Closed => {}
                Finding::Remaining => {
                    report.remaining += 1;
                    report.has_new_starts |=
                        self.purpose == Purpose::Move && !report.is_refused(&run);
                }
                Finding::Unfinished(why) => {
                    report.fault(&run, format!("{why}: repeat the migration"))
                }
                Finding::Fault(why) => report.fault(&run, why),
                Finding::Warning(why) => report.warn(&run, why),
            }
        }
        (self.progress)(&report);
    }

    async fn compare_family(&self, run: WorkflowExecution) -> Result<()> {
        if self.seen.lock().contains(&key(&run)) {
            return Ok(());
        }
        let findings = match self.family_findings(&run).await {
            Err(error) if error.is_of_all() => return Err(error),
            Err(_) if self.report.lock().is_refused(&run) => return Ok(()),
            Err(error) => vec![(run, Finding::Fault(format!("it cannot be compared: {error}")))],
            Ok(findings) => findings,
        };
        let is_refused = findings.iter().any(|(run, _)| self.report.lock().is_refused(run));
        if self.purpose == Purpose::Move
            && !is_refused
            && findings.iter().any(|(_, finding)| needs_move(finding))
        {
            self.leftovers.lock().push(findings);
        } else {
            self.record(findings);
        }
        Ok(())
    }

    async fn family_findings(&self, run: &WorkflowExecution) -> Result<Findings> {
        let source = self.migration.source();
        let Some(top) = none_if_missing(source.top(run).await)? else {
            // Its retention on the old server is over.
            let waits = matches!(
                self.status_on_target(run).await?,
                TargetStatus::Arriving | TargetStatus::Ready
            );
            let why =
                "it is suspended on the new server, and the old server does not have it: export it before you \
                 delete it, since this may be its only copy; `everspan import --begin` resumes it from the file".to_owned();
            return Ok(Vec::from_iter(waits.then(|| (run.clone(), Finding::Fault(why)))));
        };
        if !self.seen.lock().insert(key(&top.execution)) {
            return Ok(Vec::new());
        }
        let family = source.family_of(top).await?;
        self.seen.lock().extend(family.iter().map(|member| key(&member.execution)));
        let mut findings = Vec::new();
        for member in &family {
            let found = self.findings(member).await?;
            findings.extend(found.into_iter().map(|one| (member.execution.clone(), one)));
        }
        Ok(findings)
    }
}

fn needs_move(finding: &Finding) -> bool {
    matches!(finding, Finding::Remaining | Finding::Unfinished(_))
}
