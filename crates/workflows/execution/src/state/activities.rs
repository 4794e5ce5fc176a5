//! The pending activities of a run.

use std::{collections::HashMap, ops::Deref};

use super::{Activity, Row, tracked::Tracked};

/// Pending activities by `scheduled_event_id`. An index also finds them by activity ID, which is unique among
/// them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Activities {
    by_event: Tracked<i64, Activity>,
    events: HashMap<String, i64>,
}

impl Deref for Activities {
    type Target = Tracked<i64, Activity>;

    fn deref(&self) -> &Self::Target {
        &self.by_event
    }
}

impl Activities {
    /// The activity with this activity ID.
    #[must_use]
    pub fn by_activity_id(&self, activity_id: &str) -> Option<&Activity> {
        self.by_event.get(self.events.get(activity_id)?)
    }

    /// Returns a mutable reference to the activity of a scheduled event. The caller must not change its activity ID.
    pub fn get_mut(&mut self, scheduled_event_id: &i64) -> Option<&mut Activity> {
        self.by_event.get_mut(scheduled_event_id)
    }

    /// Adds or replaces an activity.
    pub fn insert(&mut self, scheduled_event_id: i64, activity: Activity) {
        self.remove(&scheduled_event_id);
        self.events.insert(activity.activity_id.clone(), scheduled_event_id);
        self.by_event.insert(scheduled_event_id, activity);
    }

    /// Removes an activity.
    pub fn remove(&mut self, scheduled_event_id: &i64) -> Option<Activity> {
        let old = self.by_event.remove(scheduled_event_id)?;
        if self.events.get(&old.activity_id) == Some(scheduled_event_id) {
            self.events.remove(&old.activity_id);
        }
        Some(old)
    }

    /// Adds an activity that was read from the database.
    pub fn load(&mut self, scheduled_event_id: i64, activity: Activity) {
        self.events.insert(activity.activity_id.clone(), scheduled_event_id);
        self.by_event.load(scheduled_event_id, activity);
    }

    /// Appends a database row for each activity that changed since the last write. See [`Tracked::take_changed`].
    pub fn take_changed(&mut self, kind: u8, rows: &mut Vec<Row>) {
        self.by_event.take_changed(kind, |event| event.to_be_bytes(), rows);
    }

    /// Starts recording changes to the activities, so that they can be undone. See [`Tracked::set_savepoint`].
    pub(crate) fn set_savepoint(&mut self) {
        self.by_event.set_savepoint();
    }

    /// Keeps the changes to the activities since the savepoint. See [`Tracked::release_savepoint`].
    pub(crate) fn release_savepoint(&mut self) {
        self.by_event.release_savepoint();
    }

    /// Undoes the changes to the activities since the savepoint. See [`Tracked::roll_back`].
    pub(crate) fn roll_back(&mut self) {
        self.by_event.roll_back();
        let names = self.by_event.iter().map(|(event, a)| (a.activity_id.clone(), *event));
        self.events = names.collect();
    }
}
