//! The names of overlap policies, in flags and files.

use clap::ValueEnum;
use everspan_proto::enums::ScheduleOverlapPolicy;

/// In the order of the API's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum OverlapPolicy {
    Skip = ScheduleOverlapPolicy::Skip as isize,
    BufferOne,
    BufferAll,
    CancelOther,
    TerminateOther,
    AllowAll,
}

impl OverlapPolicy {
    /// The API's value. 0 stands for the default.
    pub(crate) fn number(policy: Option<Self>) -> i32 {
        policy.map_or(0, |policy| policy as i32)
    }

    pub(crate) fn of(number: i32) -> Self {
        let known = Self::value_variants().iter().find(|policy| **policy as i32 == number);
        known.copied().unwrap_or(Self::Skip)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_client::text::enum_name;

    #[test]
    fn overlap_policy_flags_match_protobuf_enum_values() {
        for &policy in OverlapPolicy::value_variants() {
            let theirs = ScheduleOverlapPolicy::try_from(policy as i32).unwrap().as_str_name();
            assert_eq!(enum_name(theirs, "SCHEDULE_OVERLAP_POLICY_"), format!("{policy:?}"));
        }
    }
}
