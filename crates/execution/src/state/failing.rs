//! The search attribute `EverspanReportedProblems`. It lets lists find runs whose activities keep failing. The Temporal
//! server has no such attribute, so only filters know it.

use std::collections::BTreeSet;

use everspan_proto::common::SearchAttributes;

use super::{Activity, State};
use crate::convert::keyword_list;

/// Name of the search attribute.
pub const ATTRIBUTE: &str = "EverspanReportedProblems";
/// A value that all these runs have.
pub const CATEGORY: &str = "category=ActivityFailed";
/// Start of the values that name a type of activity.
pub const TYPE: &str = "activityType=";
/// The attempt from which on an activity that failed counts.
const ATTEMPT_MIN: i32 = 3;
/// Most types of activities in the attribute.
const TYPES_MAX: usize = 20;

impl Activity {
    /// True if the activity waits for its third attempt or a later one, or has it, and is not paused.
    #[must_use]
    pub fn keeps_failing(&self) -> bool {
        self.attempt >= ATTEMPT_MIN && self.last_failure.is_some() && self.paused.is_none()
    }
}

impl State {
    /// The activities that keep failing. A run that is closed or paused has none.
    pub fn failing_activities(&self) -> impl Iterator<Item = &Activity> {
        let is_active = self.is_running() && !self.is_paused();
        self.activities.values().filter(move |activity| is_active && activity.keeps_failing())
    }

    /// Updates the attribute. Call it at the end of each change, before the changed rows are taken.
    pub(crate) fn report_failing_activities(&mut self) {
        let is_reported = self.info.search_attributes.indexed_fields.contains_key(ATTRIBUTE);
        // A run may have thousands of activities. Scan them only if some fail.
        if !is_reported && !self.activities.changed().any(Activity::keeps_failing) {
            return;
        }
        let types: BTreeSet<&str> =
            self.failing_activities().map(|activity| activity.activity_type.as_str()).collect();
        let types = types.into_iter().take(TYPES_MAX).map(|name| format!("{TYPE}{name}"));
        let words: Vec<String> = [CATEGORY.to_owned()].into_iter().chain(types).collect();
        let fields = &mut self.info.search_attributes.indexed_fields;
        if words.len() > 1 {
            fields.insert(ATTRIBUTE.to_owned(), keyword_list(&words));
        } else {
            fields.remove(ATTRIBUTE);
        }
    }

    /// The search attributes that descriptions show.
    pub(crate) fn shown_attributes(&self) -> SearchAttributes {
        let mut shown = self.info.search_attributes.clone();
        shown.indexed_fields.remove(ATTRIBUTE);
        shown
    }
}
