//! Warnings about runs that will soon reach one of their limits.

use crate::{Limits, amount, run_report::RunSize, size_limits::SizeKind};

/// A run has a warning from this share of a limit. The history of a growing conversation reaches it with 13% of its
/// calls left.
const WARNING_PERCENT: i64 = 75;

/// A limit that applies to a whole run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunLimit {
    HistoryBytes,
    HistoryEvents,
    Signals,
    Updates,
    StateBytes,
    /// A limit on pending work: its name in a sentence, and its setting.
    Pending(&'static str, &'static str),
}

/// A limit that a run will soon reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NearLimit {
    kind: RunLimit,
    size: i64,
    limit: i64,
    /// The namespace's limit on events, which those on signals and updates follow.
    events_max: i64,
}

impl Limits {
    /// The limit that a run has used most of, if that deserves a warning.
    #[must_use]
    pub fn near_limit(&self, run: &RunSize) -> Option<NearLimit> {
        use RunLimit::{HistoryBytes, HistoryEvents, Pending, Signals, StateBytes, Updates};
        let signed = |limit: usize| i64::try_from(limit).unwrap_or(i64::MAX);
        let all = [
            (HistoryBytes, run.bytes, self.history_bytes_max),
            (HistoryEvents, run.events, self.history_events_max),
            (Signals, run.signals, self.signals_max),
            (Updates, run.updates, signed(self.updates_max)),
            (StateBytes, run.state_bytes, signed(self.state_bytes_max)),
            (
                Pending("activities", "pending_activities_max"),
                run.activities,
                signed(self.pending_activities_max),
            ),
            (
                Pending("child workflows", "pending_children_max"),
                run.children,
                signed(self.pending_children_max),
            ),
            (
                Pending("Nexus operations", "pending_nexus_operations_max"),
                run.operations,
                signed(self.pending_nexus_operations_max),
            ),
        ];
        let mut nearest: Option<NearLimit> = None;
        for (kind, size, limit) in all {
            let near = NearLimit { kind, size, limit, events_max: self.history_events_max };
            if size > limit / 2
                && near.percent() >= nearest.map_or(WARNING_PERCENT, |other| other.percent())
            {
                nearest = Some(near);
            }
        }
        nearest
    }
}

impl NearLimit {
    /// The used share of the limit.
    #[must_use]
    pub fn percent(&self) -> i64 {
        self.size.saturating_mul(100) / self.limit.max(1)
    }

    /// The warning, without the run that is its subject.
    #[must_use]
    pub fn warning(&self) -> String {
        const TERMINATED: &str = "it is terminated, unless it continues as new first";
        let (count, bytes) = (self.limit, amount::exact_size(self.limit.unsigned_abs()));
        let (limit, consequence) = match self.kind {
            RunLimit::HistoryBytes => (format!("history limit of {bytes}"), TERMINATED),
            RunLimit::HistoryEvents => (format!("history limit of {count} events"), TERMINATED),
            RunLimit::Signals => (
                format!("limit of {count} signals"),
                "it rejects signals until it continues as new",
            ),
            RunLimit::Updates => (
                format!("limit of {count} updates"),
                "it rejects updates and stream readers until it continues as new",
            ),
            RunLimit::StateBytes => {
                (format!("limit of {bytes} for its memo and pending work"), "it is terminated")
            }
            RunLimit::Pending(work, _) => {
                (format!("limit of {count} pending {work}"), "its workflow tasks fail")
            }
        };
        format!("has used {}% of its {limit}. At the limit {consequence}", self.percent())
    }

    /// The command or setting that raises the limit.
    #[must_use]
    pub fn remedy(&self, namespace: &str) -> String {
        let (kind, limit) = match self.kind {
            RunLimit::HistoryBytes => (SizeKind::HistoryBytes, self.limit),
            RunLimit::HistoryEvents | RunLimit::Signals | RunLimit::Updates => {
                (SizeKind::HistoryEvents, self.events_max)
            }
            RunLimit::StateBytes => (SizeKind::Payload, self.limit),
            RunLimit::Pending(_, setting) => return format!("the setting limits.{setting}"),
        };
        kind.command(namespace, limit.unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_limit_of_a_run_warns_from_three_quarters_and_names_its_remedy() {
        type Field = fn(&mut RunSize) -> &mut i64;
        let cases: [(Field, i64, &str, &str); 8] = [
            (|run| &mut run.bytes, 50 << 20, "history limit of 50 MiB", "--history-bytes 128MiB"),
            (|run| &mut run.events, 51_200, "51200 events", "--history-events 110000"),
            (|run| &mut run.signals, 10_000, "10000 signals", "--history-events 110000"),
            (|run| &mut run.updates, 2_000, "2000 updates", "--history-events 110000"),
            (|run| &mut run.state_bytes, 8 << 20, "8 MiB for its memo", "--payload-bytes 8MiB"),
            (|run| &mut run.activities, 2_000, "pending activities", "pending_activities_max"),
            (|run| &mut run.children, 2_000, "pending child workflows", "pending_children_max"),
            (|run| &mut run.operations, 2_000, "pending Nexus", "pending_nexus_operations_max"),
        ];
        for (field, limit, name, remedy) in cases {
            let (limits, mut run) = (Limits::default(), RunSize::default());
            *field(&mut run) = limit * 3 / 4 - 1;
            assert_eq!(limits.near_limit(&run), None, "{name}");
            *field(&mut run) += 1;
            let near = limits.near_limit(&run).unwrap();
            assert!(near.warning().contains("75%") && near.warning().contains(name), "{near:?}");
            assert!(near.remedy("a").ends_with(remedy), "{near:?}");
        }
    }

    #[test]
    fn run_near_several_limits_warns_about_the_nearest() {
        let run = RunSize { events: 40_000, updates: 1_900, signals: 8_000, ..RunSize::default() };
        assert_eq!(Limits::default().near_limit(&run).unwrap().kind, RunLimit::Updates);
    }
}
