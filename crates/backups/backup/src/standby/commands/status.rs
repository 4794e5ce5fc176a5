//! Lists the standbys of a store, with their lag and their problems.

use everspan_admin_api::StandbyStatus;
use everspan_clock::now;
use everspan_meta::{ClusterRole, OtherCluster};
use everspan_types::Error;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::{OPTIONAL_READ_MAX, restore_point_text, silence, unavailable};
use crate::{
    ownership::BackupOwner,
    standby::{repair::known_damage, service::StandbyService},
    standby_record::StandbyRecord,
    store_head::cluster_of,
};

impl StandbyService {
    /// Lists the status of this cluster, if it is a standby, and of the other standbys of its backup. If the storage is
    /// unreachable, only this cluster is listed.
    pub fn standbys(&self) -> BoxFuture<'_, Vec<StandbyStatus>> {
        Box::pin(async move {
            let Some(store) = self.backup.store() else { return Vec::new() };
            let read = async {
                let (owner, records) = tokio::join!(
                    BackupOwner::read(store, self.interval),
                    StandbyRecord::read_all(store, self.me())
                );
                Ok::<_, Error>((owner?, records.map_err(unavailable)?))
            };
            let read = match timeout(OPTIONAL_READ_MAX, read).await {
                Ok(read) => read.map_err(|error| error.to_string()),
                Err(_) => Err("it does not respond".to_owned()),
            };
            let failure =
                read.as_ref().err().map(|why| format!("it cannot read the backup storage: {why}"));
            let (owner, mut records) = read.unwrap_or_default();
            let (role, newest) =
                (self.role(), owner.as_ref().map(|owner| owner.head.newest.clone()));
            let primary = match (&newest, &role) {
                (Some(newest), _) => cluster_of(&newest.writer),
                (None, ClusterRole::Standby { primary, .. }) => primary.clone(),
                (None, _) => OtherCluster::default(),
            };
            records.retain(|record| record.cluster.cluster_id != primary.cluster_id);
            for record in records.iter_mut().filter(|record| record.is_silent(now())) {
                record.problem = format!(
                    "it has stopped reporting. If it is permanently gone, delete the object standbys/{} in the \
                     backup storage",
                    record.cluster.cluster_id
                );
            }
            let mut own = self.own_record(Some(role)).await;
            if let Some((own, failure)) = own.as_mut().zip(failure) {
                own.problem = match known_damage(&self.placement).await {
                    Some(damage) => format!("{failure}. Also, {damage}"),
                    None => failure,
                };
            }
            if let Some(own) = own.as_mut().filter(|own| own.problem.is_empty() && own.applied > 0)
            {
                own.problem = silence(owner.as_ref(), now());
            }
            let status = |record: StandbyRecord| StandbyStatus {
                is_this_cluster: record.cluster.cluster_id == self.me(),
                cluster_id: record.cluster.cluster_id.to_string(),
                name: record.cluster.name,
                address: record.cluster.address,
                manifest: record.applied,
                moment: restore_point_text(record.taken_at),
                lag_seconds: (newest.as_ref())
                    .filter(|newest| record.timeline == Some(newest.timeline))
                    .map(|newest| {
                        // An idle primary's manifests are minutes apart.
                        let lag = newest.taken_at.since(record.taken_at);
                        let is_next = newest.previous == record.applied;
                        if is_next { lag.min(now().since(newest.taken_at)) } else { lag }.as_secs()
                    }),
                problem: record.problem,
                report_age_seconds: now().since(record.written_at).as_secs(),
                primary: primary.name.clone(),
                primary_address: primary.address.clone(),
            };
            own.into_iter().chain(records).map(status).collect()
        })
    }
}
