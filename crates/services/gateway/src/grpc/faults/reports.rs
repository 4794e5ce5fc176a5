//! The state of the faults that outlives the listeners, and the reports on it.

use std::sync::Arc;

use everspan_rpcs::CallerIdentity;
use everspan_types::{Error, Result, rpc::Needs};
use everspan_worker_faults::{FaultDecider, FaultJournal, FaultPlan, FaultReport, FiredFault};
use parking_lot::{Mutex, MutexGuard};

use crate::grpc::Frontend;

/// The plan and the journal of a server with faults. Cloning is cheap. Nobody waits while a part is locked.
#[derive(Clone, Debug)]
pub struct FaultRecords(Arc<(Mutex<FaultDecider>, Mutex<FaultJournal>)>);

impl FaultRecords {
    pub(super) fn new(plan: FaultPlan) -> Self {
        Self(Arc::new((Mutex::new(FaultDecider::new(plan)), Mutex::default())))
    }

    pub(super) fn decider(&self) -> MutexGuard<'_, FaultDecider> {
        let mut decider = self.0.0.lock();
        decider.set_time(everspan_clock::now());
        decider
    }

    pub(crate) fn journal(&self) -> MutexGuard<'_, FaultJournal> {
        self.0.1.lock()
    }

    /// The report of all namespaces.
    #[must_use]
    pub fn report(&self) -> FaultReport {
        let plan = self.decider().plan().clone();
        self.journal().report(plan, None)
    }
}

impl Frontend {
    /// The report of one namespace, or of all. It is empty if the server injects no faults.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may not read there; `NOT_FOUND` if the namespace does not exist.
    pub(crate) fn fault_report(
        &self,
        who: &CallerIdentity,
        namespace: Option<&str>,
    ) -> Result<FaultReport> {
        who.check(Needs::Read, namespace)?;
        let Some(records) = self.faults().map(super::FaultInjector::records) else {
            return Ok(FaultReport::default());
        };
        let Some(name) = namespace else { return Ok(records.report()) };
        let id = self.meta().snapshot().namespace(name)?.id;
        let plan = records.decider().plan().of_namespace(name);
        Ok(records.journal().report(plan, Some(id)))
    }

    /// The report of a namespace, and the faults of one of its workflows. `extensions` are those of a request to a
    /// service beside the API's, and identify the caller.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the caller may not read the namespace; `NOT_FOUND` if it does not exist.
    pub fn list_faults(
        &self,
        extensions: &tonic::Extensions,
        namespace: &str,
        workflow_id: &str,
    ) -> Result<(FaultReport, Vec<FiredFault>), tonic::Status> {
        let list = || -> Result<_> {
            let unknown = || Error::PermissionDenied("the caller is not known".into());
            let who = extensions.get::<CallerIdentity>().ok_or_else(unknown)?;
            let report = self.fault_report(who, Some(namespace))?;
            let id = self.meta().snapshot().namespace(namespace)?.id;
            let fired = self.faults().map(|faults| {
                faults.records().journal().faults_of(id, workflow_id).cloned().collect()
            });
            Ok((report, fired.unwrap_or_default()))
        };
        list().map_err(|error| crate::errors::status(&error))
    }
}
