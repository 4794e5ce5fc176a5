//! Runs a few of a namespace's lists and counts at a time. If all ran at once, each would get too small a share to
//! finish before its deadline.
//!
//! Nobody knows in advance how long a search takes. So while long searches hold all places, another one gets a short
//! trial. A quick search ends within it, and a long one is stopped, waits for a place, and starts again.

use std::time::Duration;

use everspan_types::{NamespaceId, Result};
use tokio::time::{Instant, timeout};

use super::{NewWork, Turns};

/// Most searches of a namespace that run to their end at a time. Each keeps all shard threads busy.
const SEARCHES_MAX: usize = 3;
/// It is long compared with a step of a scan, which cannot be stopped. So trials waste a quarter of the time at most.
const TRIAL_TIME: Duration = Duration::from_secs(1);

/// The queues of the lists and counts that clients send to this node.
pub(crate) struct SearchTurns {
    searches: Turns,
    trials: Turns,
}

impl SearchTurns {
    pub(crate) fn new() -> Self {
        Self { searches: Turns::with_places(), trials: Turns::with_places() }
    }

    /// The namespace whose searches keep being rejected, if any.
    pub(crate) fn overloading(&self) -> Option<NamespaceId> {
        self.searches.overloading().or_else(|| self.trials.overloading())
    }

    /// Runs a search of a client's connection when its turn has come. It may begin the search twice.
    ///
    /// # Errors
    /// Those of the search, and [`super::overload_error`] if it would wait for about half of its time.
    pub(crate) async fn run<T, F: Future<Output = Result<T>>>(
        &self,
        (namespace, connection): (NamespaceId, u64),
        time_left: Duration,
        search: impl Fn() -> F,
    ) -> Result<T> {
        if let Some(_turn) = self.searches.try_take(namespace, SEARCHES_MAX) {
            return search().await;
        }
        let arrived = Instant::now();
        let work =
            || Some(NewWork::of(connection, time_left.saturating_sub(arrived.elapsed()) / 2));
        self.trials.set_places(namespace, 1);
        let trial = self.trials.take(namespace, 0, work()).await?;
        let mut begun = Box::pin(search());
        if let Ok(answer) = timeout(TRIAL_TIME, &mut begun).await {
            return answer;
        }
        drop(trial);
        if let Some(_turn) = self.searches.try_take(namespace, SEARCHES_MAX) {
            return begun.await;
        }
        drop(begun);
        let _turn = self.searches.take(namespace, 0, work()).await?;
        search().await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use futures::future::{join, join_all};
    use tokio::time::sleep;
    use uuid::Uuid;

    use super::*;
    use crate::turns::is_overload_error;

    const SECOND: Duration = Duration::from_secs(1);
    const CLIENT: (NamespaceId, u64) = (NamespaceId(Uuid::nil()), 1);

    /// Runs a search that takes `time`. Returns when it ended.
    async fn search(
        turns: &SearchTurns,
        of: (NamespaceId, u64),
        time: Duration,
    ) -> Result<Instant> {
        let search = || async {
            sleep(time).await;
            Ok(Instant::now())
        };
        turns.run(of, SECOND * 60, search).await
    }

    #[tokio::test(start_paused = true)]
    async fn long_searches_run_three_at_a_time_and_end_oldest_first() {
        let (turns, began, ended) = (SearchTurns::new(), Instant::now(), RefCell::new(Vec::new()));
        let one = async |n: u64| {
            let at = search(&turns, CLIENT, SECOND * 5).await.unwrap();
            ended.borrow_mut().push((n, (at - began).as_secs()));
        };
        join_all((0..9).map(one)).await;
        assert_eq!(ended.into_inner(), (0..9).map(|n| (n, (n / 3 + 1) * 5)).collect::<Vec<_>>());
    }

    #[tokio::test(start_paused = true)]
    async fn quick_search_and_other_namespace_do_not_wait_for_long_searches() {
        let (turns, began) = (SearchTurns::new(), Instant::now());
        let long = join_all((0..4).map(|_| search(&turns, CLIENT, SECOND * 20)));
        let other = (NamespaceId(Uuid::max()), 1);
        let others = join(search(&turns, CLIENT, TRIAL_TIME / 100), search(&turns, other, SECOND));
        let (_, (quick, other)) = join(long, others).await;
        assert!(quick.unwrap() - began < TRIAL_TIME * 2);
        assert_eq!((other.unwrap() - began).as_secs(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn search_that_would_wait_for_half_of_its_time_is_rejected() {
        let turns = SearchTurns::new();
        let all = join_all((0..4).map(|_| search(&turns, CLIENT, SECOND * 40))).await;
        let rejected = all.iter().map(|one| one.as_ref().is_err_and(is_overload_error));
        assert_eq!(rejected.collect::<Vec<_>>(), [false, false, false, true]);
    }
}
