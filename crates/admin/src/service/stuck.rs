//! Stuck executions, as the admin service shows them.

use everspan_admin_api::{StuckExecutions, StuckGroup as Shown};
use everspan_rpcs::{StuckCause, StuckGroup, StuckListing};

/// Most causes in an answer, besides shards without a leader.
const GROUPS_MAX: usize = 100;

/// The answer with these groups, the largest of which come first.
pub(super) fn message(StuckListing { groups, is_cut }: StuckListing) -> StuckExecutions {
    let (unled, mut groups): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|group| group.cause == StuckCause::NoLeader);
    let others = groups.split_off(groups.len().min(GROUPS_MAX));
    let shown = |group: StuckGroup| Shown {
        cause: group.cause.name().to_owned(),
        since: match group.cause {
            StuckCause::NoLeader => String::new(),
            _ => group.since.to_proto().to_string(),
        },
        subject: group.subject,
        detail: group.detail,
        count: group.count,
        filter: group.filter,
    };
    StuckExecutions {
        others: others.iter().map(|group| group.count).sum(),
        groups: groups.into_iter().chain(unled).map(shown).collect(),
        is_cut,
    }
}

#[cfg(test)]
mod tests {
    use everspan_types::Time;

    use super::*;

    #[test]
    fn the_rest_is_a_number() {
        let group = |count| StuckGroup {
            cause: if count == 0 { StuckCause::NoLeader } else { StuckCause::NoWorker },
            subject: "mail".into(),
            detail: String::new(),
            count,
            since: Time::from_millis(1_700_000_000_000),
            filter: String::new(),
        };
        let told =
            message(StuckListing { groups: (0..=102).rev().map(group).collect(), is_cut: false });
        assert_eq!((told.groups.len(), told.others), (101, 3));
        let last = &told.groups[100];
        assert_eq!((last.cause.as_str(), last.since.as_str()), ("no_leader", ""));
        assert_eq!(told.groups[0].since, "2023-11-14T22:13:20Z");
    }
}
