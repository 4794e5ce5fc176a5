//! `everspan backup status` and `everspan backup take-over`.

use std::time::Duration;

use clap::Args;
use everspan_admin_api::{
    BackupStatus, GetBackupStatusRequest, StandbyStatus, TakeOverBackupRequest,
};
use everspan_client::{
    connect::{NodeArgs, user_message},
    output::{cells, table},
    terminal::escape,
};
use everspan_types::{amount::rough_size, duration::rough};

use super::when::{self, LocalZone};
use crate::output::OutputFlags;

/// Flags of `everspan backup status` and `everspan backup take-over`.
#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    pub(super) node: NodeArgs,
}

/// Prints the status. Fails if the backup needs attention.
pub(super) async fn run(args: &StatusArgs, output: OutputFlags) -> Result<(), String> {
    let mut admin = args.node.connect(false).await.map_err(|e| e.to_string())?;
    let status = admin.get_backup_status(GetBackupStatusRequest {}).await;
    let status = status.map_err(user_message)?.into_inner();
    output.show(&status, || text(&status))?;
    match status.is_healthy {
        true => Ok(()),
        false => Err(format!("the backup is not healthy: {}", escape(&state(&status)))),
    }
}

/// Takes the store over, and prints the status.
pub(super) async fn take_over(args: &StatusArgs, output: OutputFlags) -> Result<(), String> {
    let mut admin = args.node.connect(true).await.map_err(|e| e.to_string())?;
    let status = admin.take_over_backup(TakeOverBackupRequest {}).await;
    let status = status.map_err(user_message)?.into_inner();
    let other = match status.can_fence {
        Some(true) => "accepts no more changes",
        _ => {
            "may NOT be fenced, since the backup storage has not shown that it supports conditional writes: keep \
            it stopped"
        }
    };
    let done = format!(
        "This cluster now writes to the backup storage. The cluster that wrote there before {other}."
    );
    output.show(&status, || format!("{done}\n\n{}", text(&status)))
}

fn state(status: &BackupStatus) -> String {
    match (status.state.replace('-', " "), status.detail.as_str()) {
        (state, "") => state,
        (state, detail) => format!("{state}: {detail}"),
    }
}

fn standby_state(standby: &StandbyStatus, restore_point: &str) -> String {
    let position = match (standby.manifest, standby.lag_seconds) {
        (0, _) => "has no complete restore point yet".to_owned(),
        (_, None) => format!("has the restore point {restore_point}"),
        (_, Some(lag)) => {
            format!("has the restore point {restore_point}, {lag} s behind the backup storage")
        }
    };
    match standby.problem.as_str() {
        "" => position,
        problem => format!("{position}; it does not follow the primary: {problem}"),
    }
}

fn text(status: &BackupStatus) -> String {
    let mut rows = Vec::new();
    let mut add = |name, value: &str| {
        if !value.is_empty() {
            rows.push(cells([name, &escape(value)]));
        }
    };
    add("state", &state(status));
    add("role", &status.role);
    add("store", &status.store);
    if status.store.is_empty() {
        return table(&rows);
    }
    let zone = LocalZone::of_machine();
    let time = |text| when::from_rfc3339(text).map(|time| zone.show(time)).unwrap_or_default();
    add("newest restore point", &time(&status.newest_moment));
    add("oldest restore point", &time(&status.oldest_moment));
    if let Some(age) = status.age_ms {
        let age = Duration::from_secs(age.div_ceil(1_000));
        add("a restore loses", &format!("{} at most", rough(age)));
    }
    add("restore points are kept", &rough(Duration::from_secs(status.keep_seconds)).to_string());
    add("kept in logs", &rough_size(status.kept_log_bytes));
    add("encrypted", if status.is_encrypted { "yes" } else { "no" });
    let can_fence = match status.can_fence {
        Some(true) => "yes",
        Some(false) => "no: it ignores conditional writes",
        None => "",
    };
    add("storage can fence", can_fence);
    if status.last_error != status.detail {
        add("last error", &status.last_error);
    }
    add("expiry or check", &status.upkeep_error);
    for standby in &status.standbys {
        let state = standby_state(standby, &time(&standby.moment));
        if standby.is_this_cluster {
            add("primary", format!("{} {}", standby.primary, standby.primary_address).trim());
            add("this standby", &state);
        } else {
            let age = rough(Duration::from_secs(standby.report_age_seconds));
            let StandbyStatus { name, address, .. } = standby;
            add("standby", &format!("{name} {address}: {state} (reported {age} ago)"));
        }
    }
    table(&rows)
}
