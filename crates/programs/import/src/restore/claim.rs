//! The record of a restore in the data of its new namespace. It tells an interrupted restore from any other namespace.

use everspan_proto::{namespace::UpdateNamespaceInfo, workflowservice as api};
use everspan_types::{NamespaceId, Time};
use serde::{Deserialize, Serialize};

use super::{NamespaceReport, RestoreStage, namespace_id};
use crate::{
    error::{Error, Result, none_if_missing},
    remote::Remote,
};

/// Key of the record in the namespace's data.
const KEY: &str = "everspan.restore";
/// Key of the entry that says which runs have kept their IDs.
const KEEPS_RUN_IDS: &str = "everspan.restore.keeps_run_ids";
/// Key of the [`StandaloneProgress`].
const STANDALONES: &str = "everspan.restore.standalones";

/// How far the copy of the open standalone executions is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StandaloneProgress {
    /// How many are done, in the order of their copies. Of the others, only the next one may have arrived.
    pub(super) done: usize,
}

impl StandaloneProgress {
    fn entry(self) -> (String, String) {
        (STANDALONES.to_owned(), serde_json::to_string(&self).unwrap_or_default())
    }
}

/// Which runs keep their IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeptIds {
    All,
    /// Those that a replay needs.
    Needed,
    None,
}

impl KeptIds {
    fn entry(self) -> &'static str {
        match self {
            Self::All => "true",
            Self::Needed => "needed",
            Self::None => "false",
        }
    }
}

/// What the user wants restored.
#[derive(Clone, Debug)]
pub struct RestoreOrder {
    /// Name of the namespace in the backup.
    pub namespace: String,
    pub new_name: String,
    /// A list filter; empty for the whole namespace.
    pub query: String,
    /// Identifies the backup and its restore point.
    pub backup_id: String,
    pub restore_point_time: Time,
    /// True if the restore must fail rather than change a run ID.
    pub keeps_run_ids: bool,
    /// Restore even if erased runs may return.
    pub accepts_erased_runs: bool,
}

impl RestoreOrder {
    pub(super) fn check_names(&self) -> Result<()> {
        if self.namespace.is_empty() || self.new_name.is_empty() {
            return Err(Error::Invalid("the name of a namespace cannot be empty".into()));
        }
        Ok(())
    }

    fn record(&self, stage: RestoreStage, left_out: u64) -> RestoreRecord {
        RestoreRecord {
            namespace: self.namespace.clone(),
            query: self.query.trim().to_owned(),
            backup_id: self.backup_id.clone(),
            taken_at: self.restore_point_time.to_proto().to_string(),
            stage,
            left_out,
        }
    }
}

impl NamespaceReport {
    pub(super) fn of(order: &RestoreOrder) -> Self {
        Self {
            namespace: order.namespace.clone(),
            restored_as: order.new_name.clone(),
            taken_at: order.restore_point_time.to_proto().to_string(),
            ..Self::default()
        }
    }
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RestoreRecord {
    namespace: String,
    query: String,
    backup_id: String,
    taken_at: String,
    stage: RestoreStage,
    left_out: u64,
}

impl RestoreRecord {
    fn entry(&self) -> (String, String) {
        (KEY.to_owned(), serde_json::to_string(self).unwrap_or_default())
    }
}

/// A namespace that belongs to this restore.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) id: NamespaceId,
    pub(super) stage: RestoreStage,
    /// Known once the restore is done.
    pub(super) left_out: u64,
    pub(super) kept_ids: KeptIds,
    pub(super) standalones: Option<StandaloneProgress>,
}

/// The new namespace; none if the name is free.
///
/// # Errors
/// If the namespace exists, and is not from this restore.
pub(super) async fn find(to: &Remote, order: &RestoreOrder) -> Result<Option<Claim>> {
    let name = &order.new_name;
    let request = api::DescribeNamespaceRequest { namespace: name.clone(), ..Default::default() };
    let Some(existing) = none_if_missing(to.describe_namespace(request).await)? else {
        return Ok(None);
    };
    let text = existing.namespace_info.as_ref().and_then(|info| info.data.get(KEY));
    let Some(record) = text.and_then(|text| serde_json::from_str::<RestoreRecord>(text).ok())
    else {
        return Err(Error::Invalid(format!(
            "the namespace {name:?} exists already: give --as a new name"
        )));
    };
    let RestoreRecord { namespace, query, taken_at, stage, left_out, .. } = &record;
    if record == order.record(*stage, *left_out) {
        let id = namespace_id(&existing)?;
        let entry = existing.namespace_info.as_ref().and_then(|info| info.data.get(KEEPS_RUN_IDS));
        let is_named = |kept: &KeptIds| entry.is_some_and(|text| text == kept.entry());
        let kept_ids =
            [KeptIds::All, KeptIds::Needed].into_iter().find(is_named).unwrap_or(KeptIds::None);
        let progress = existing.namespace_info.as_ref().and_then(|info| info.data.get(STANDALONES));
        let standalones = progress.and_then(|text| serde_json::from_str(text).ok());
        return Ok(Some(Claim { id, stage: *stage, left_out: *left_out, kept_ids, standalones }));
    }
    let selected =
        if query.is_empty() { String::new() } else { format!(" with the query {query}") };
    let resume = match stage {
        RestoreStage::Done => "",
        _ => ", or finish that restore with the same backup, --at, --namespace and --query",
    };
    Err(Error::Invalid(format!(
        "the namespace {name:?} is from another restore, of {namespace:?} at {taken_at}{selected}: give --as a \
         new name{resume}"
    )))
}

/// Registers the new namespace like the original one, unless this restore has done so before.
pub(super) async fn take(
    to: &Remote,
    order: &RestoreOrder,
    original: &api::DescribeNamespaceResponse,
    kept_ids: KeptIds,
) -> Result<Claim> {
    if let Some(claim) = find(to, order).await? {
        return Ok(claim);
    }
    let mut info = original.namespace_info.clone().unwrap_or_default();
    info.data.extend([order.record(RestoreStage::Copying, 0).entry()]);
    info.data.insert(KEEPS_RUN_IDS.to_owned(), kept_ids.entry().to_owned());
    // The original may itself come from a restore.
    info.data.remove(STANDALONES);
    let config = original.config.as_ref();
    let request = api::RegisterNamespaceRequest {
        namespace: order.new_name.clone(),
        description: info.description,
        owner_email: info.owner_email,
        workflow_execution_retention_period: config
            .and_then(|config| config.workflow_execution_retention_ttl),
        data: info.data,
        ..Default::default()
    };
    // A retry of the call may find the namespace of its first attempt.
    let registered = to.register_namespace(request).await;
    match find(to, order).await? {
        Some(claim) => Ok(claim),
        None => Err(registered.err().unwrap_or_else(|| {
            Error::Invalid(format!("the new namespace {:?} was deleted", order.new_name))
        })),
    }
}

/// Records how far the restore is.
pub(super) async fn advance(
    to: &Remote,
    order: &RestoreOrder,
    stage: RestoreStage,
    left_out: u64,
) -> Result<()> {
    put(to, &order.new_name, order.record(stage, left_out).entry()).await
}

pub(super) async fn advance_standalones(
    to: &Remote,
    namespace: &str,
    progress: StandaloneProgress,
) -> Result<()> {
    put(to, namespace, progress.entry()).await
}

async fn put(to: &Remote, namespace: &str, entry: (String, String)) -> Result<()> {
    let data = [entry].into_iter().collect();
    let request = api::UpdateNamespaceRequest {
        namespace: namespace.to_owned(),
        update_info: Some(UpdateNamespaceInfo { data, ..Default::default() }),
        ..Default::default()
    };
    to.update_namespace(request).await.map(drop)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use everspan_types::golden::RecordKind;
    use serde::de::DeserializeOwned;

    use super::*;

    fn check<T: DeserializeOwned + PartialEq + Debug>(
        name: &str,
        sample: &T,
        (key, text): (String, String),
    ) {
        let kind = RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version: 1 };
        let rows = vec![(key.into_bytes(), text.into_bytes())];
        kind.check(sample, &rows, |rows| serde_json::from_slice(&rows[0].1));
    }

    #[test]
    fn golden_standalone_restore_progress_encoding_is_unchanged() {
        let progress = StandaloneProgress { done: 3 };
        check("restore-standalones", &progress, progress.entry());
    }

    #[test]
    fn golden_restore_record_encoding_is_unchanged() {
        let record = RestoreRecord {
            namespace: "shop".into(),
            query: "WorkflowType = 'Order'".into(),
            backup_id: "backup".into(),
            taken_at: "2026-01-01T00:00:00Z".into(),
            stage: RestoreStage::Done,
            left_out: 2,
        };
        check("restore-record", &record, record.entry());
    }
}
