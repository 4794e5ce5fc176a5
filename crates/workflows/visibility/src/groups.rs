//! The groups of a count, and their limit.
//!
//! A count by a keyword keeps the first values in the order of their bytes, and sums up the rest. Unlike a choice of
//! the largest groups, this gives exact numbers, however the runs are spread over shards and steps.

use std::{collections::BTreeMap, fmt};

use everspan_proto::common::Payload;
use serde::{Deserialize, Serialize};

use crate::{
    Query, Record, Value,
    attribute::{DIVISION, status_name},
    eval,
    parse::Grouping,
};

/// Most keywords that have a group of their own in a count.
pub const GROUPS_MAX: usize = 1000;
/// Most bytes of these keywords together.
const GROUP_BYTES_MAX: usize = 128 << 10;

/// What groups the runs of a count.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CountGroup {
    /// A `WorkflowExecutionStatus`.
    Status(i32),
    /// A namespace division. None for ordinary runs.
    Division(Option<String>),
    /// A value of a keyword field. Empty for runs without one.
    Keyword(String),
    /// This keyword and all later ones, which exceed the limit of groups.
    Rest(String),
}

impl fmt::Display for CountGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CountGroup::Status(status) => f.write_str(status_name(*status)),
            CountGroup::Division(name) => f.write_str(name.as_deref().unwrap_or_default()),
            CountGroup::Keyword(value) => f.write_str(value),
            CountGroup::Rest(first) => write!(f, "(too many groups: all values from '{first}' on)"),
        }
    }
}

impl CountGroup {
    /// The API's form. Only [`Self::Rest`] has the type Text, so that no keyword is mistaken for it.
    #[must_use]
    pub fn to_payload(&self) -> Payload {
        match self {
            CountGroup::Rest(_) => Value::Text(self.to_string()).to_payload(),
            _ => Value::Keyword(self.to_string()).to_payload(),
        }
    }
}

/// Counts by group. Their sum is the number of runs. Without grouping, the only key is `None`. With it, that key
/// subtracts the repetitions of runs that have several keywords, and so are in several groups.
pub type Counts = BTreeMap<Option<CountGroup>, i64>;

impl Query {
    /// True if the count has [`CountGroup::Keyword`]s.
    #[must_use]
    pub fn groups_by_keyword(&self) -> bool {
        matches!(self.grouping, Grouping::Keyword { .. })
    }

    /// Adds `runs` matching runs that are like this record.
    pub(crate) fn add_to_groups(&self, record: &Record, runs: i64, counts: &mut Counts) {
        let mut add = |group, runs| *counts.entry(group).or_default() += runs;
        match &self.grouping {
            Grouping::None => add(None, runs),
            Grouping::Status => add(Some(CountGroup::Status(record.status)), runs),
            Grouping::Division => {
                let name = match record.search_attributes.get(DIVISION) {
                    Some(Value::Keyword(name)) => Some(name.clone()),
                    _ => None,
                };
                add(Some(CountGroup::Division(name)), runs);
            }
            Grouping::Keyword { field, prefix } => {
                let mut values = eval::keywords(field, record);
                if values.is_empty() {
                    values.insert(String::new());
                }
                for (n, value) in values.iter().enumerate() {
                    let value = value.strip_prefix(prefix.as_str()).unwrap_or(value);
                    add(Some(CountGroup::Keyword(value.to_owned())), runs);
                    if n > 0 {
                        add(None, -runs);
                    }
                }
            }
        }
    }
}

/// Moves the keywords beyond the limits into one [`CountGroup::Rest`], and also those that an earlier one covers.
pub(crate) fn limit_groups(counts: &mut Counts) {
    let (mut groups, mut bytes) = (0, 0);
    let mut first_cut: Option<&String> = None;
    for group in counts.keys().flatten() {
        let value = match group {
            CountGroup::Keyword(value) => {
                (groups, bytes) = (groups + 1, bytes + value.len());
                if groups <= GROUPS_MAX && bytes <= GROUP_BYTES_MAX {
                    continue;
                }
                value
            }
            CountGroup::Rest(first) => first,
            CountGroup::Status(_) | CountGroup::Division(_) => return,
        };
        first_cut = Some(first_cut.map_or(value, |first| first.min(value)));
    }
    let Some(first) = first_cut.cloned() else { return };
    let rest = counts.split_off(&Some(CountGroup::Keyword(first.clone())));
    counts.insert(Some(CountGroup::Rest(first)), rest.values().sum());
}
