//! Describes the state of the backup, and broadcasts the time of its newest restore point to all nodes.

use std::{sync::Arc, time::Duration};

use everspan_admin_api::BackupStatus;
use everspan_meta::ClusterRole;
use everspan_placement::Placement;
use everspan_types::Time;
use futures::future::join_all;

use super::{
    context::{Context, CoordinatorView, RoundError},
    metrics,
    peer_requests::{BackupPeerRequest, Freshness, NodeReport},
};

/// Timeout for a node's response when the coordinator tells it how up to date the backup is.
const REPORT_MAX: Duration = Duration::from_secs(1);
/// The backup is reported as behind once its newest restore point is older than both this and [`AGE_ROUNDS_MAX`]
/// intervals.
const AGE_MAX: Duration = Duration::from_secs(15);
/// The backup is not reported as behind until its newest restore point is this many backup intervals old.
const AGE_ROUNDS_MAX: u32 = 3;
/// How long withdrawing an expired switchover offer may take before the backup is reported as behind.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(2);
/// Upper limit for the interval at which the coordinator tells all nodes how up to date the backup is.
const ANNOUNCE_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Keeps this node's backup metrics current. On the coordinator, it also tells all nodes how up to date the backup is,
/// and merges what they know.
pub(super) async fn announce(context: Arc<Context>) {
    loop {
        let announced = context.freshness.lock().is_some();
        match context.placement.meta.leads() && announced {
            true => drop(exchange(&context).await),
            false => drop(receive(&context, None).await),
        }
        let pause = context.options.interval.min(ANNOUNCE_INTERVAL_MAX);
        let is_coordinator = context.placement.meta.leads();
        tokio::select! {
            () = tokio::time::sleep(pause * if is_coordinator { 2 } else { 1 }) => {}
            () = context.round_ended.notified() => {}
        }
    }
}

/// Records the coordinator's announcement of how up to date the backup is. Returns this node's view of that, and the
/// log bytes it keeps for the backup.
pub(super) async fn receive(context: &Context, known: Option<Freshness>) -> NodeReport {
    if context.options.store.is_none() {
        return NodeReport { freshness: None, kept_log_bytes: 0 };
    }
    let freshness = context.merge_freshness(known);
    let kept_log_bytes = context.placement.shards.kept_log_bytes().await;
    metrics::update(|m| m.kept_log_bytes.set(i64::try_from(kept_log_bytes).unwrap_or(i64::MAX)));
    NodeReport { freshness, kept_log_bytes }
}

/// Tells all nodes how up to date the backup is, and merges what they know. Returns the total log bytes that the
/// responding nodes keep for the backup.
async fn exchange(context: &Context) -> u64 {
    let Placement { peers, .. } = &context.placement;
    let own = receive(context, None).await;
    let request = BackupPeerRequest::Announce(own.freshness);
    let others = peers.statuses().into_keys().filter(|node| *node != peers.me());
    let reports = others.map(|node| context.request::<NodeReport>(node, &request, REPORT_MAX));
    let mut kept = own.kept_log_bytes;
    for report in join_all(reports).await.into_iter().flatten() {
        context.merge_freshness(report.freshness);
        kept += report.kept_log_bytes;
    }
    kept
}

/// Builds the backup status from this node's state.
pub(super) async fn describe(context: &Context) -> BackupStatus {
    let Placement { meta, peers, .. } = &context.placement;
    let mut status = BackupStatus {
        role: meta.snapshot().mode().name().to_owned(),
        coordinator: peers.me(),
        ..BackupStatus::default()
    };
    let Some(store) = &context.options.store else {
        let is_healthy = !matches!(meta.snapshot().role, ClusterRole::Standby { .. });
        let detail = match is_healthy {
            true => "backup.to is not set".into(),
            false => "this standby has no backup to follow: set standby.of".into(),
        };
        return BackupStatus { state: "off".into(), detail, is_healthy, ..status };
    };
    status.kept_log_bytes = exchange(context).await;
    let view = context.view.lock().clone();
    let known = context.merge_freshness(None).filter(|known| known.whole_at.is_some());
    let age = known.map(|known| known.age(everspan_clock::now()));
    if let Some(last) = &view.last {
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        (status.manifest, status.epoch) = (last.number, last.epoch);
        status.shards = count(last.shards.len());
        status.shards_with_base =
            count(last.shards.iter().filter(|at| at.snapshot.is_some()).count());
    }
    let (state, detail) = state(context, &view, &status, age);
    let text = |time: Option<Time>| time.map(|t| t.to_proto().to_string()).unwrap_or_default();
    BackupStatus {
        store: store.url().to_owned(),
        state: state.to_owned(),
        detail,
        is_healthy: state == "working" || (state == "paused" && status.role != "fenced"),
        newest_moment: text(view.newest_restore_point),
        oldest_moment: text(view.oldest_restore_point),
        age_ms: age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
        is_encrypted: context.options.is_encrypted,
        can_fence: view.can_fence,
        last_error: view
            .round_error
            .map(|e| e.to_string())
            .or(view.snapshot_error)
            .unwrap_or_default(),
        upkeep_error: view.upkeep_error.unwrap_or_default(),
        keep_seconds: view.keep.unwrap_or(context.options.keep).as_secs(),
        ..status
    }
}

fn is_hand_over_overdue(role: &ClusterRole) -> bool {
    matches!(role, ClusterRole::HandingOver { until, .. }
        if everspan_clock::now().since(*until) > WITHDRAWAL_MAX)
}

fn state(
    context: &Context,
    view: &CoordinatorView,
    status: &BackupStatus,
    age: Option<Duration>,
) -> (&'static str, String) {
    let BackupStatus { role, shards, shards_with_base, .. } = status;
    let age_max = AGE_MAX.max(context.options.interval * AGE_ROUNDS_MAX);
    if context.is_restoring() {
        ("restoring", "the backup waits until the restore of this cluster is complete".into())
    } else if is_hand_over_overdue(&context.placement.meta.snapshot().role) {
        (
            "behind",
            "the switchover is waiting for the backup storage, and neither cluster accepts writes"
                .into(),
        )
    } else if !context.writing_role().is_some_and(|role| role.is_primary()) {
        ("paused", format!("the cluster's role is {role}, and only a primary writes backups"))
    } else if let Some(block) = context.placement.meta.snapshot().block() {
        ("blocked", block.reason.clone())
    } else if let Some(reason) = &view.blocked {
        ("blocked", reason.clone())
    } else if let Some(RoundError::Store(error)) = &view.round_error {
        ("behind", error.clone())
    } else if shards_with_base < shards {
        ("first-bases", format!("{shards_with_base} of {shards} shards have a snapshot"))
    } else if view.last.is_none() || (!view.is_continued && view.round_error.is_none()) {
        (
            "starting",
            "the backup coordinator has not compared the backup storage with the logs yet".into(),
        )
    } else if age.is_none_or(|age| age > age_max) {
        let slow = || "the backup storage or a node is slow".into();
        ("behind", view.round_error.as_ref().map_or_else(slow, ToString::to_string))
    } else {
        ("working", String::new())
    }
}
