//! What became of a node's responses that may take tasks to workers. Shards ask for it: see
//! [`crate::unconfirmed_tasks`]. Pure, and in memory only.

use std::time::Duration;

use foldhash::{HashMap, HashSet};
use serde::{Deserialize, Serialize};

/// An ended response is remembered for at least this long, unless [`GENERATION_MAX`] others end sooner.
const RETENTION: Duration = Duration::from_secs(60);
const GENERATION_MAX: usize = 100_000;

/// What a node knows of one of its responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponseState {
    /// It may still be sent.
    Open,
    /// It has sent the tasks with these stamps, and will never send another.
    Ended(Box<[u32]>),
    /// The node has forgotten it, as after a restart.
    Unknown,
}

/// The responses of one node, by their numbers.
#[derive(Debug)]
pub struct TaskResponses {
    last_number: u64,
    open: HashSet<u64>,
    /// The newer and the older generation.
    ended: [HashMap<u64, Box<[u32]>>; 2],
    newer_since: Duration,
    last_sent: Option<Duration>,
}

impl TaskResponses {
    /// `random` must differ between the processes of a node, so that they share no numbers.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self {
            last_number: random,
            open: HashSet::default(),
            ended: Default::default(),
            newer_since: Duration::ZERO,
            last_sent: None,
        }
    }

    /// Returns the number of a new response.
    pub fn begin(&mut self) -> u64 {
        self.last_number = self.last_number.wrapping_add(1);
        self.open.insert(self.last_number);
        self.last_number
    }

    /// Ends a response. `sent` has the stamp of every task that may have left the node with it.
    pub fn end(&mut self, now: Duration, number: u64, sent: Box<[u32]>) {
        let [newer, older] = &mut self.ended;
        if newer.len() >= GENERATION_MAX || now.saturating_sub(self.newer_since) >= RETENTION {
            *older = std::mem::take(newer);
            self.newer_since = now;
        }
        if !sent.is_empty() {
            self.last_sent = Some(now);
        }
        self.open.remove(&number);
        newer.insert(number, sent);
    }

    /// The state of each of these responses.
    #[must_use]
    pub fn states(&self, numbers: &[u64]) -> Vec<ResponseState> {
        let state = |number| match self.ended.iter().find_map(|ended| ended.get(number)) {
            Some(sent) => ResponseState::Ended(sent.clone()),
            None if self.open.contains(number) => ResponseState::Open,
            None => ResponseState::Unknown,
        };
        numbers.iter().map(state).collect()
    }

    /// When the node last sent a task.
    pub(crate) fn last_sent(&self) -> Option<Duration> {
        self.last_sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgotten_response_is_unknown_instead_of_unsent_and_open_one_stays() {
        let mut responses = TaskResponses::new(u64::MAX);
        let [open, sent, empty] = [(); 3].map(|()| responses.begin());
        responses.end(Duration::ZERO, sent, [7].into());
        responses.end(Duration::ZERO, empty, [].into());
        let mut end_another = |now| {
            let number = responses.begin();
            responses.end(now, number, [].into());
            responses.states(&[open, sent, empty])
        };
        let ended = |stamps: &[u32]| ResponseState::Ended(stamps.into());
        assert_eq!(end_another(RETENTION), [ResponseState::Open, ended(&[7]), ended(&[])]);
        assert_eq!(
            end_another(RETENTION * 2),
            [ResponseState::Open, ResponseState::Unknown, ResponseState::Unknown]
        );
    }
}
