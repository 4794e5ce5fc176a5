//! Finds the leader of a shard: picks the node for each attempt, and learns the leader from the replies.
//! Pure: the server and the simulator carry out its decisions.

use std::{ops::Add, time::Duration};

use everspan_peers::{Nodes, SearchLimit};
use everspan_types::{Backoff, Error, Result, ShardId};

use crate::routes::Routes;

/// How long to search for a leader, after the last one was lost, before the caller gets an error.
pub const SEARCH_MAX: Duration = Duration::from_secs(8);
/// How long a read of a backlog searches for a leader. It is enough for a few redirects, but not for an election,
/// because the task queue holds back the tasks of all other shards meanwhile. The next leader makes the queue read
/// again.
pub const BACKLOG_SEARCH_MAX: Duration = Duration::from_millis(100);
/// Shortest and longest delay before a retry.
const PAUSES: Backoff = Backoff::from_millis(5, 100);

/// What a leader search does after a response.
#[derive(Debug, PartialEq)]
pub enum SearchStep<A> {
    /// The search is over: return this answer to the caller.
    Done(Result<A>),
    /// Retry after this delay.
    Retry(Duration),
}

/// The search for a shard's leader, for one request. `T` is the time of any clock.
#[derive(Debug)]
pub struct LeaderSearch<T> {
    search_limit: SearchLimit<T>,
    until: T,
    repeats: bool,
    pause: Duration,
    target: Option<u64>,
    /// The shard's leader as this node knew it when the current attempt began; 0 if unknown.
    known: u64,
}

impl<T: Copy + Ord + Add<Duration, Output = T>> LeaderSearch<T> {
    /// Searches for a leader for at most `leaderless_max`, and sends nothing after `until`. A request with an
    /// unknown result is retried only if `repeats` marks it as idempotent.
    pub fn new(now: T, leaderless_max: Duration, until: T, repeats: bool) -> Self {
        let search_limit = SearchLimit::new(now, leaderless_max);
        Self { search_limit, until, repeats, pause: PAUSES.first, target: None, known: 0 }
    }

    /// The node that currently has the request.
    pub fn target(&self) -> Option<u64> {
        self.target
    }

    /// Picks the node for the next attempt; none if no replica can be reached.
    pub fn next_node<N: Nodes>(
        &mut self,
        now: T,
        routes: &Routes<N>,
        shard: ShardId,
    ) -> Option<u64> {
        self.search_limit.record_attempt(now);
        self.known = routes.leader(shard);
        self.target = routes.target(shard);
        self.target
    }

    /// Handles an answer and records the shard's leader.
    pub fn handle_reply<A, N: Nodes>(
        &mut self,
        now: T,
        routes: &Routes<N>,
        shard: ShardId,
        answer: Result<A>,
    ) -> SearchStep<A> {
        let (known, me) = (routes.leader(shard), routes.nodes().me());
        let target = self.target.take();
        let (leader, is_answer) = read(&answer, target, known, me, self.repeats);
        // A node may have begun to lead since it refused. If that is this node, nobody would record it again.
        if let Some(leader) = leader.filter(|leader| *leader != 0 || known == self.known) {
            routes.learn_from_reply(shard, leader, target);
        }
        if is_answer {
            return SearchStep::Done(answer);
        }
        if let Some((there, of)) = routes.lacks_quorum(shard) {
            return SearchStep::Done(Err(Error::unavailable(format!(
                "shard {shard} has no quorum: {there} of its {of} replicas can be reached"
            ))));
        }
        let pause = self.pause;
        self.pause = PAUSES.after(pause);
        let end = self.search_limit.record_refusal(now);
        if now + pause < end.min(self.until) {
            return SearchStep::Retry(pause);
        }
        SearchStep::Done(match answer {
            // Only the caller's time is over. Another replica may be about to take over.
            Err(Error::Damaged(row)) if self.until < end => Err(Error::unavailable(format!(
                "shard {shard} has damaged records on its leader, and no other leader yet: {row}"
            ))),
            // A leader that cannot answer gives the reason.
            Err(error @ (Error::Unavailable(_) | Error::Damaged(_))) => Err(error),
            _ => Err(Error::unavailable(format!("shard {shard} has no leader now"))),
        })
    }
}

/// Interprets a response of node `target`. Returns the leader that it reveals, if any (0 for no leader), and whether
/// the response is final. `known` is the leader as node `me` knew it.
fn read<A>(
    answer: &Result<A>,
    target: Option<u64>,
    known: u64,
    me: u64,
    repeats: bool,
) -> (Option<u64>, bool) {
    match answer {
        Err(Error::Moved { leader, .. }) if *leader != 0 && Some(*leader) != target => {
            (Some(*leader), false)
        }
        // Also applies if `target` is this node: it leads but cannot write.
        Err(Error::Moved { .. }) => ((Some(known) == target).then_some(0), false),
        Err(Error::Unavailable(_)) => (None, !repeats),
        Err(Error::OutcomeUnknown) => (None, true),
        // The node leads until another one takes over.
        Err(Error::Damaged(_)) => (None, false),
        // Keep the leader that answered. This node knows by itself when it leads.
        _ => (target.filter(|node| *node != me), true),
    }
}

#[cfg(test)]
mod tests {
    use everspan_peers::FixedNodes;
    use everspan_types::Time;

    use super::*;

    const ME: u64 = 1;
    const SHARD: ShardId = ShardId(1);

    fn at(millis: u64) -> Time {
        Time::from_millis(millis)
    }

    fn moved_error(leader: u64) -> Result<()> {
        Err(Error::Moved { shard: SHARD, leader })
    }

    #[test]
    fn redirects_and_damage_are_retried_but_unknown_outcomes_only_if_idempotent() {
        assert_eq!(read(&moved_error(3), Some(2), 2, ME, false), (Some(3), false));
        assert_eq!(
            read(&moved_error(0), Some(2), 2, ME, false),
            (Some(0), false),
            "it leads no more"
        );
        assert_eq!(
            read(&moved_error(0), Some(2), 3, ME, false),
            (None, false),
            "somebody else may"
        );
        let damaged = Err::<(), _>(Error::Damaged("a row".into()));
        assert_eq!(read(&damaged, Some(2), 2, ME, false), (None, false), "another is to lead");
        let unknown = Err::<(), _>(Error::unavailable("lost"));
        assert_eq!(read(&unknown, Some(2), 2, ME, true), (None, false));
        assert_eq!(read(&unknown, Some(2), 2, ME, false), (None, true));
        assert_eq!(read(&Ok(()), Some(2), 0, ME, false), (Some(2), true));
        assert_eq!(read(&Ok(()), Some(1), 0, ME, false), (None, true));
    }

    fn routes() -> Routes<FixedNodes> {
        Routes::new(FixedNodes(vec![1, 2, 3]), vec![1, 2, 3], 1)
    }

    /// Searches for the leader of a shard without one, and returns when the search gives up.
    fn gives_up(search: &mut LeaderSearch<Time>, mut now: Time) -> Time {
        let routes = routes();
        loop {
            search.next_node(now, &routes, SHARD);
            match search.handle_reply(now, &routes, SHARD, moved_error(0)) {
                SearchStep::Retry(pause) => now = now + pause,
                SearchStep::Done(answer) => {
                    let error = Error::unavailable("shard 1 has no leader now");
                    assert_eq!(answer, Err(error));
                    return now;
                }
            }
        }
    }

    #[test]
    fn stale_not_leader_response_does_not_erase_new_leader() {
        let routes = Routes::new(FixedNodes(vec![ME]), vec![ME], 1);
        let mut search = LeaderSearch::new(at(0), SEARCH_MAX, at(60_000), true);
        assert_eq!(search.next_node(at(0), &routes, SHARD), Some(ME));
        routes.learn(SHARD, ME);
        search.handle_reply(at(1), &routes, SHARD, moved_error(0));
        assert_eq!(routes.leader(SHARD), ME);
    }

    #[test]
    fn redirect_to_own_node_is_trusted_only_if_local_replica_leads() {
        for (reported, known, expected) in
            [(2, 2, 2), (2, 3, 0), (0, 0, 0), (ME, 0, ME), (ME, 3, ME)]
        {
            let routes = routes();
            routes.learn(SHARD, ME);
            routes.learn(SHARD, 3);
            let mut search = LeaderSearch::new(at(0), SEARCH_MAX, at(60_000), true);
            assert_eq!(search.next_node(at(0), &routes, SHARD), Some(3));
            routes.learn(SHARD, reported);
            routes.learn_from_reply(SHARD, known, None);
            let next = search.handle_reply(at(1), &routes, SHARD, moved_error(ME));
            assert_eq!(next, SearchStep::Retry(PAUSES.first));
            assert_eq!(routes.leader(SHARD), expected, "reported {reported}, known {known}");
        }
    }

    #[test]
    fn long_running_request_is_retried_after_leader_changes() {
        let (routes, mut search) =
            (routes(), LeaderSearch::new(at(0), SEARCH_MAX, at(60_000), true));
        routes.learn(SHARD, 2);
        assert_eq!(search.next_node(at(0), &routes, SHARD), Some(2));
        // The leader had the request for 20 s, then hands over.
        let next = search.handle_reply(at(20_000), &routes, SHARD, moved_error(0));
        assert_eq!(next, SearchStep::Retry(PAUSES.first));
        assert_eq!(routes.leader(SHARD), 0);
        // The next leader takes the request and fails.
        routes.learn(SHARD, 3);
        assert_eq!(search.next_node(at(20_500), &routes, SHARD), Some(3));
        let lost = Err::<(), _>(Error::unavailable("lost"));
        let next = search.handle_reply(at(40_000), &routes, SHARD, lost);
        assert!(matches!(next, SearchStep::Retry(_)));
        search.next_node(at(41_000), &routes, SHARD);
        assert_eq!(
            search.handle_reply(at(59_000), &routes, SHARD, Ok(())),
            SearchStep::Done(Ok(()))
        );
    }

    #[test]
    fn damage_error_is_returned_only_after_leader_search_times_out() {
        let answer = |until, now| {
            let mut search = LeaderSearch::new(at(0), SEARCH_MAX, at(until), true);
            search.next_node(at(now), &routes(), SHARD);
            search.handle_reply(
                at(now),
                &routes(),
                SHARD,
                Err::<(), _>(Error::Damaged("a row".into())),
            )
        };
        assert!(matches!(answer(300, 299), SearchStep::Done(Err(Error::Unavailable(_)))));
        assert!(matches!(answer(60_000, 8_000), SearchStep::Done(Err(Error::Damaged(_)))));
    }

    #[test]
    fn search_for_leader_ends_at_its_timeout_or_the_caller_deadline() {
        let late = |since: Time, ended: Time| {
            let took = ended.since(since);
            took <= SEARCH_MAX && took + PAUSES.max >= SEARCH_MAX
        };
        let mut search = LeaderSearch::new(at(0), SEARCH_MAX, at(60_000), true);
        let ended = gives_up(&mut search, at(0));
        assert!(late(at(0), ended), "{ended:?}");
        let mut search = LeaderSearch::new(at(0), SEARCH_MAX, at(60_000), true);
        search.next_node(at(0), &routes(), SHARD);
        search.handle_reply(at(30_000), &routes(), SHARD, moved_error(0));
        let ended = gives_up(&mut search, at(30_000));
        assert!(late(at(30_000), ended), "{ended:?}");
        let mut search = LeaderSearch::new(at(0), SEARCH_MAX, at(1_000), true);
        assert!(gives_up(&mut search, at(0)) <= at(1_000), "the caller stops waiting");
    }
}
