//! Overlap policies: what a schedule does when its previous run is still open.

use everspan_proto::enums::ScheduleOverlapPolicy as Overlap;

/// Each schedule overlap policy with its name in forms, and a label that says what it does.
const POLICIES: [(Overlap, &str, &str); 6] = [
    (Overlap::Skip, "skip", "Skip"),
    (Overlap::BufferOne, "one", "Buffer one start"),
    (Overlap::BufferAll, "all", "Buffer all starts"),
    (Overlap::CancelOther, "cancel", "Cancel it, then start"),
    (Overlap::TerminateOther, "terminate", "Terminate it, and start at once"),
    (Overlap::AllowAll, "beside", "Allow overlapping runs"),
];

/// The overlap policies as the values and labels of a drop-down list.
pub(crate) fn choices() -> [(&'static str, &'static str); 6] {
    POLICIES.map(|(_, name, label)| (name, label))
}

/// The name of a schedule overlap policy in forms. An unspecified policy counts as "skip".
pub(crate) fn name(policy: Overlap) -> &'static str {
    POLICIES.iter().find(|known| known.0 == policy).map_or("skip", |known| known.1)
}

/// The display label of a schedule overlap policy.
pub(crate) fn label(policy: Overlap) -> &'static str {
    POLICIES.iter().find(|known| known.0 == policy).map_or(POLICIES[0].2, |known| known.2)
}

/// Parses a schedule overlap policy from its name in forms.
pub(crate) fn read(name: &str) -> Overlap {
    POLICIES.iter().find(|known| known.1 == name).map_or(Overlap::Unspecified, |known| known.0)
}
