//! Status texts for the continuous backup and the standbys.

use std::time::Duration;

use everspan_admin_api::{BackupStatus, StandbyStatus};

use crate::pieces::{line::Sentence, mark::Mark, time};

/// Lag above which a standby is reported as a problem, in seconds.
const LAG_SECONDS_MAX: u64 = 60;
/// Seconds without a report after which a standby is reported as a problem. A standby reports each minute.
const SILENT_SECONDS_MAX: u64 = 150;

/// The status of the backup or of a standby, with advice for the operator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BackupFinding {
    /// The warning icon to show; `None` if the backup or standby is healthy.
    pub(crate) mark: Option<Mark>,
    pub(crate) line: Sentence,
    /// Advice for the operator, with commands in backticks; may be empty.
    pub(crate) advice: String,
}

fn finding(mark: impl Into<Option<Mark>>, line: Sentence, advice: &str) -> BackupFinding {
    BackupFinding { mark: mark.into(), line, advice: advice.to_owned() }
}

fn seconds(seconds: u64) -> String {
    time::about(Duration::from_secs(seconds))
}

/// Describes the status of the continuous backup.
pub(crate) fn of_backup(status: &BackupStatus) -> BackupFinding {
    let backup = |rest: &str| Sentence::default().strong("The backup").plain(rest);
    let cluster = |rest: &str| Sentence::default().strong("This cluster").plain(rest);
    let loss = status.age_ms.map(|age| seconds(age.div_ceil(1_000).max(1)));
    match (status.role.as_str(), status.state.as_str()) {
        ("fenced", _) => finding(
            Mark::Stuck,
            cluster(" is permanently fenced: another cluster was promoted"),
            "`everspan cluster unshipped` lists what the new primary never got. Then empty the data directories, and \
             start the nodes with `standby.of`.",
        ),
        ("frozen", _) => finding(
            Mark::Stuck,
            cluster(" is frozen: its timers, tasks and schedules are stopped"),
            "`everspan cluster promote` makes it the primary. `everspan cluster thaw` lets it run as a copy.",
        ),
        ("blocked", _) => {
            finding(Mark::Stuck, cluster(" is blocked: another cluster may be the primary"), "")
        }
        (_, "restoring") => finding(
            Mark::Stuck,
            cluster(" is being restored"),
            "If `everspan cluster restore` was interrupted, run it again.",
        ),
        // Its own report has what is wrong.
        ("standby", _) => finding(None, Sentence::new("The primary writes the backup"), ""),
        (_, "off") => finding(
            None,
            Sentence::new("Off. If this site is lost, so is everything since your last backup"),
            "Set `backup.to` to a bucket or a shared directory on all nodes, and restart them one by one. You can then \
             restore to a point in time, and run a standby.",
        ),
        (_, "working") if !status.upkeep_error.is_empty() => finding(
            Mark::Stuck,
            backup(" works, but cannot check or expire its objects"),
            "Check that the nodes may list, read and delete in the backup storage. Then run `everspan backup verify`.",
        ),
        (_, "working") => {
            let line = Sentence::new("A restore would lose the last ");
            finding(None, line.strong(loss.unwrap_or_default()).plain(" at most"), "")
        }
        ("handing-over", _) => {
            finding(Mark::Works, cluster(" is switching over to its standby"), "")
        }
        (_, "blocked") => finding(
            Mark::Stuck,
            backup(" is blocked, and writes nothing"),
            "Give this cluster a `backup.to` of its own. If it replaces the cluster that wrote there, run \
             `everspan cluster promote`, which fences that one.",
        ),
        (_, "behind") => finding(
            Mark::Stuck,
            backup(&loss.map_or_else(
                || " is behind, and has no known restore point".into(),
                |loss| format!(" is behind: a restore would lose the last {loss}"),
            )),
            "Check the backup storage, its credentials and the nodes. Requests are still served, and the backup \
             catches up automatically.",
        ),
        (_, "first-bases") => {
            finding(Mark::Works, backup(" is uploading snapshots of the shards"), "")
        }
        (_, "starting") => finding(Mark::Works, backup(" is starting"), ""),
        // The coordinator runs a later release.
        (_, state) => {
            let mark = (!status.is_healthy).then_some(Mark::Stuck);
            finding(mark, backup(" has the state ").plain(state), "")
        }
    }
}

/// Describes the replication status of a standby.
pub(crate) fn of_standby(standby: &StandbyStatus) -> BackupFinding {
    let name = match standby.is_this_cluster {
        true => Sentence::default().strong("This standby"),
        false => Sentence::default()
            .strong(format!("Standby {}", standby.name))
            .plain(format!(" at {}", standby.address)),
    };
    let lag = standby.lag_seconds.unwrap_or(0);
    if standby.report_age_seconds > SILENT_SECONDS_MAX {
        let line = format!(" has not reported for {}", seconds(standby.report_age_seconds));
        let advice = format!(
            "Start it again. If it is gone permanently, delete `standbys/{}` in the backup storage.",
            standby.cluster_id
        );
        finding(Mark::Stuck, name.plain(line), &advice)
    } else if !standby.problem.is_empty() {
        let line = name.plain(" is not replicating: ").plain(&standby.problem);
        finding(Mark::Stuck, line, "Check its access to the backup storage, and its keys.")
    } else if standby.manifest == 0 {
        finding(Mark::Works, name.plain(" is waiting for its first complete restore point"), "")
    } else if lag > LAG_SECONDS_MAX {
        let line = name.plain(format!(" is {} behind the backup", seconds(lag)));
        finding(Mark::Stuck, line, "Check its nodes, and its connection to the backup storage.")
    } else {
        let line = match standby.lag_seconds {
            Some(0) => " has the latest restore point".into(),
            Some(lag) => format!(" is replicating, {} behind the backup", seconds(lag)),
            None => " is replicating".into(),
        };
        finding(None, name.plain(line), "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_status_gets_warning_icon_only_in_problem_states() {
        let mark = |role: &str, state: &str| {
            let (role, state) = (role.into(), state.into());
            of_backup(&BackupStatus { role, state, ..BackupStatus::default() }).mark
        };
        for (role, state) in [("primary", "off"), ("primary", "working"), ("standby", "behind")] {
            assert_eq!(mark(role, state), None, "{role} {state}");
        }
        for (role, state) in [
            ("primary", "behind"),
            ("primary", "blocked"),
            ("primary", "of-a-later-release"),
            ("fenced", "paused"),
            ("frozen", "off"),
        ] {
            assert_eq!(mark(role, state), Some(Mark::Stuck), "{role} {state}");
        }
    }

    #[test]
    fn standby_without_recent_report_is_shown_as_not_reporting() {
        let (name, address) = ("west".into(), "w:7233".into());
        let mut standby = StandbyStatus { name, address, manifest: 7, ..StandbyStatus::default() };
        standby.lag_seconds = Some(0);
        assert_eq!(
            of_standby(&standby).line.text(),
            "Standby west at w:7233 has the latest restore point"
        );
        standby.report_age_seconds = 180;
        let expected = "Standby west at w:7233 has not reported for 3 min";
        assert_eq!(of_standby(&standby).line.text(), expected);
    }
}
