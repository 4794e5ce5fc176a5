//! The search attributes that show an execution's priority in lists.
//!
//! They are stored among the other attributes, so that nodes of every release derive the same index rows.
//!
//! `TemporalPriorityKey` and `TemporalFairnessKey` are derived from the priority. Values that clients give them are
//! dropped.

use everspan_proto::common::Payload;

use super::State;
use crate::convert::json_string;

/// The attribute with the priority key.
pub const PRIORITY_KEY: &str = "TemporalPriorityKey";
/// The attribute with the fairness key.
pub const FAIRNESS_KEY: &str = "TemporalFairnessKey";
/// Both attributes.
pub const ATTRIBUTES: [&str; 2] = [PRIORITY_KEY, FAIRNESS_KEY];

impl State {
    /// The priority key and the fairness key of a workflow or a standalone activity, where they are set.
    #[must_use]
    pub fn priority_keys(&self) -> (Option<i32>, Option<&str>) {
        let priority =
            self.the_activity().map_or(&self.info.priority, |activity| &activity.priority);
        let Some(priority) = priority else { return (None, None) };
        let fairness_key = Some(priority.fairness_key.as_str()).filter(|key| !key.is_empty());
        (Some(priority.priority_key).filter(|key| *key != 0), fairness_key)
    }

    /// Updates the two search attributes to match the execution's priority.
    pub fn index_priority(&mut self) {
        let (priority_key, fairness_key) = self.priority_keys();
        let has_attribute = |name: &String| ATTRIBUTES.contains(&name.as_str());
        // Most executions have no priority and few attributes. This check hashes no name.
        if (priority_key, fairness_key) == (None, None)
            && !self.info.search_attributes.indexed_fields.keys().any(has_attribute)
        {
            return;
        }
        let values = [
            (PRIORITY_KEY, "Int", priority_key.map(|key| key.to_string())),
            (FAIRNESS_KEY, "Keyword", fairness_key.map(json_string)),
        ];
        let fields = &mut self.info.search_attributes.indexed_fields;
        for (name, kind, json) in values {
            match json {
                Some(json) if fields.get(name).is_some_and(|known| known.data == json) => {}
                Some(json) => drop(fields.insert(name.to_owned(), payload(kind, json))),
                None => drop(fields.remove(name)),
            }
        }
    }
}

fn payload(kind: &'static str, json: String) -> Payload {
    let metadata = [("encoding", "json/plain"), ("type", kind)];
    Payload {
        metadata: metadata.map(|(name, value)| (name.to_owned(), value.into())).into(),
        data: json.into(),
        ..Payload::default()
    }
}
