//! Checks that a restore point is intact, and otherwise finds an earlier one that is.

use std::sync::Arc;

use everspan_backup_format::{Manifest, RestorePlan, names};

use super::{
    error::{Fault, RestorePointError},
    rows::PlanReader,
    timeline::Timeline,
};

/// Maximum number of restore points that the search for an intact one checks.
const CHECKS_MAX: usize = 32;

impl Timeline {
    /// Reads and checks every object of a plan, and returns their unpacked size. `progress` gets the number of snapshot
    /// parts and segments read so far.
    ///
    /// # Errors
    /// [`RestorePointError::Fault`] with the first fault, [`RestorePointError::Store`].
    pub async fn check(
        &self,
        plan: &RestorePlan,
        mut progress: impl FnMut(u64),
    ) -> Result<u64, RestorePointError> {
        self.meta_rows(&plan.target).await?;
        let mut reader = PlanReader::new(self, Arc::new(plan.clone()));
        let (mut objects, mut bytes) = (0, 0);
        while let Some(object) = reader.next().await? {
            (objects, bytes) = (objects + 1, bytes + object.bytes);
            progress(objects);
        }
        Ok(bytes)
    }

    /// Returns the plan of `target` if it is intact, or else that of the newest intact restore point before it,
    /// together with the faults found. Returns `None` if there is none, or after 32 restore points with different
    /// faults.
    ///
    /// # Errors
    /// [`RestorePointError::NoSnapshot`] if `target` is not a restore point, [`RestorePointError::Store`].
    pub async fn newest_whole(
        &self,
        mut target: Manifest,
    ) -> Result<Option<(RestorePlan, Vec<Fault>)>, RestorePointError> {
        let mut faults = Vec::new();
        for _ in 0..CHECKS_MAX {
            let checked = match self.plan(target.clone(), None).await {
                Ok(plan) => self.check(&plan, |_| {}).await.map(|_| plan),
                Err(error) => Err(error),
            };
            let fault = match checked {
                Ok(plan) => return Ok(Some((plan, faults))),
                Err(RestorePointError::Fault(fault)) => fault,
                Err(error) => return Err(error),
            };
            let Some(earlier) = self.restore_point_without(&target, &fault).await? else { break };
            faults.push(fault);
            target = earlier;
        }
        Ok(None)
    }

    /// The newest restore point before `target` that does not depend on the object in `fault`.
    ///
    /// # Errors
    /// [`RestorePointError::Store`].
    pub async fn restore_point_without(
        &self,
        target: &Manifest,
        fault: &Fault,
    ) -> Result<Option<Manifest>, RestorePointError> {
        let written = fault.number().clamp(1, target.number.max(1));
        let mut last = written - 1;
        if fault.object.starts_with(names::SNAPSHOTS) {
            // The restore points during a snapshot's copy still have the snapshot before it.
            let lacks_it = |manifest: &Manifest| {
                let mut snapshots =
                    manifest.shards.iter().filter_map(|shard| shard.snapshot.as_ref());
                !snapshots.any(|snapshot| fault.object.starts_with(&snapshot.name))
            };
            let (found, _) = self.last_where(written, target.number - 1, lacks_it).await?;
            last = found.map_or(last, |found| found.number);
        }
        match self.restore_point_up_to(last).await {
            Ok(found) => Ok(Some(found.manifest)),
            Err(RestorePointError::NoRestorePoint { .. } | RestorePointError::Empty) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
