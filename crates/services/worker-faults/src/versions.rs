//! The versions of the workers of a task queue, and the workflow tasks that wait for one of them.

use std::{collections::VecDeque, time::Duration};

/// How long a version counts after its last poll.
const VERSION_TTL: Duration = Duration::from_secs(2);
/// How long the first version of a queue waits for a second one. The workers of a test start at about the same time.
const SECOND_VERSION_WAIT: Duration = Duration::from_secs(1);
/// Most versions of a queue.
const VERSIONS_MAX: usize = 100;
/// Most tasks that wait in a queue. Further ones stay with the worker that got them.
const WAITING_MAX: usize = 1_000;

/// One of the versions that poll a task queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DesiredVersion {
    Oldest,
    Newest,
}

/// The versions that poll a task queue. Times count from any fixed moment.
#[derive(Debug)]
pub struct QueueVersions<T> {
    first_poll: Duration,
    /// Build IDs with the times of their last polls, the oldest version first.
    versions: Vec<(String, Duration)>,
    waiting: VecDeque<(DesiredVersion, T)>,
}

impl<T> QueueVersions<T> {
    /// A queue whose first worker polls now.
    #[must_use]
    pub fn new(now: Duration) -> Self {
        Self { first_poll: now, versions: Vec::new(), waiting: VecDeque::new() }
    }

    /// A worker polls. Returns a task that waits for its version.
    pub fn poll(&mut self, now: Duration, build_id: &str) -> Option<T> {
        self.versions.retain(|(known, polled)| known != build_id && now < *polled + VERSION_TTL);
        if self.versions.len() < VERSIONS_MAX {
            self.versions.push((build_id.to_owned(), now));
            self.versions.sort_by(|a, b| (order(&a.0), &a.0).cmp(&(order(&b.0), &b.0)));
        }
        let at = self.waiting.iter().position(|(desired, _)| self.is(*desired, build_id))?;
        self.waiting.remove(at).map(|(_, task)| task)
    }

    /// A worker got a task. Returns it if the worker may have it. Otherwise, it waits for the desired version.
    pub fn route(&mut self, build_id: &str, desired: DesiredVersion, task: T) -> Option<T> {
        if self.is(desired, build_id) || self.waiting.len() >= WAITING_MAX {
            return Some(task);
        }
        self.waiting.push_back((desired, task));
        None
    }

    /// True if workers of more than one version poll.
    #[must_use]
    pub fn has_several(&self) -> bool {
        self.versions.len() > 1
    }

    /// True while no worker should get a task, since another version may be about to poll.
    #[must_use]
    pub fn is_gathering(&self, now: Duration) -> bool {
        !self.has_several() && now < self.first_poll + SECOND_VERSION_WAIT
    }

    /// True if all workers are gone. Tasks that wait for them time out.
    #[must_use]
    pub fn is_deserted(&self, now: Duration) -> bool {
        self.versions.iter().all(|(_, polled)| now >= *polled + VERSION_TTL)
    }

    fn is(&self, desired: DesiredVersion, build_id: &str) -> bool {
        let version = match desired {
            DesiredVersion::Oldest => self.versions.first(),
            DesiredVersion::Newest => self.versions.last(),
        };
        version.is_none_or(|(known, _)| known == build_id)
    }
}

/// The words of a build ID and the values of its numbers, so that `v9` comes before `v10`.
fn order(build_id: &str) -> Vec<(&str, u64)> {
    let (mut parts, mut rest) = (Vec::new(), build_id);
    while !rest.is_empty() {
        let end = |text: &str, is_digit| {
            text.find(|c: char| c.is_ascii_digit() != is_digit).unwrap_or(text.len())
        };
        let (word, after) = rest.split_at(end(rest, false));
        let (digits, after) = after.split_at(end(after, true));
        parts.push((word, if digits.is_empty() { 0 } else { digits.parse().unwrap_or(u64::MAX) }));
        rest = after;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    const START_TIME: Duration = Duration::ZERO;

    fn queue_polled_by(versions: &[&str]) -> QueueVersions<u8> {
        let mut queue = QueueVersions::new(START_TIME);
        assert!(versions.iter().all(|version| queue.poll(START_TIME, version).is_none()));
        queue
    }

    #[test]
    fn task_is_held_until_worker_of_desired_version_polls() {
        let mut queue = queue_polled_by(&["v10", "v2.1", "v9"]);
        assert_eq!(queue.route("v10", DesiredVersion::Newest, 1), Some(1));
        assert_eq!(queue.route("v10", DesiredVersion::Oldest, 2), None);
        assert_eq!(["v10", "v9", "v2.1", "v2.1"].map(|v| queue.poll(START_TIME, v)), {
            [None, None, Some(2), None]
        });
    }

    #[test]
    fn task_held_for_departed_version_goes_to_remaining_version() {
        let mut queue = queue_polled_by(&["1", "2"]);
        assert_eq!(queue.route("2", DesiredVersion::Oldest, 7), None);
        assert!(!queue.is_deserted(VERSION_TTL / 2) && queue.is_deserted(VERSION_TTL));
        assert_eq!(queue.poll(VERSION_TTL, "2"), Some(7));
        assert!(!queue.has_several());
    }

    #[test]
    fn queue_with_one_version_briefly_waits_for_a_second() {
        assert!(queue_polled_by(&["1", "1"]).is_gathering(START_TIME));
        assert!(!queue_polled_by(&["1"]).is_gathering(SECOND_VERSION_WAIT));
        assert!(!queue_polled_by(&["1", "2"]).is_gathering(START_TIME));
    }

    #[test]
    fn build_ids_are_sorted_in_natural_order() {
        let ordered = ["", "a", "v0.9", "v0.10", "v1", "v1.0.1", "v2", "ä"].map(order);
        assert!(ordered.is_sorted_by(|a, b| a < b));
    }
}
