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
    trial_time: Duration,
}

impl SearchTurns {
    pub(crate) fn new() -> Self {
        Self {
            searches: Turns::with_places(),
            trials: Turns::with_places(),
            trial_time: TRIAL_TIME,
        }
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
        if let Ok(answer) = timeout(self.trial_time, &mut begun).await {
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

    use futures::{
        FutureExt,
        future::{join, join_all, pending},
    };
    use tokio::{sync::Semaphore, time::sleep};
    use uuid::Uuid;

    use super::*;
    use crate::turns::is_overload_error;

    const HOUR: Duration = Duration::from_secs(3_600);
    const CLIENT: (NamespaceId, u64) = (NamespaceId(Uuid::nil()), 1);

    /// A search whose first poll does not finish it counts as long.
    fn turns() -> SearchTurns {
        SearchTurns { trial_time: Duration::ZERO, ..SearchTurns::new() }
    }

    /// Fills a namespace's places with searches that never end.
    fn endless(turns: &SearchTurns) -> impl Sized {
        [(); SEARCHES_MAX].map(|()| {
            let mut search = Box::pin(turns.run(CLIENT, HOUR, pending::<Result<()>>));
            assert!(search.as_mut().now_or_never().is_none());
            search
        })
    }

    #[tokio::test]
    async fn long_searches_run_three_at_a_time_and_end_oldest_first() {
        let (turns, may_end, begun) = (turns(), Semaphore::new(0), RefCell::new(Vec::new()));
        let search = async |n: u32| {
            begun.borrow_mut().push(n);
            may_end.acquire().await.unwrap().forget();
            Ok(())
        };
        let all = join_all((0..6).map(|n| turns.run(CLIENT, HOUR, move || search(n))));
        let end_all = async {
            // Each of the last three has had its trial and waits for a place.
            while begun.borrow().len() < 6 || turns.trials.try_take(CLIENT.0, 1).is_none() {
                sleep(Duration::from_millis(1)).await;
            }
            may_end.add_permits(6);
        };
        assert!(join(all, end_all).await.0.iter().all(Result::is_ok));
        assert_eq!(*begun.borrow(), [0, 1, 2, 3, 4, 5, 3, 4, 5]);
    }

    #[tokio::test]
    async fn quick_search_and_other_namespace_do_not_wait_for_long_searches() {
        let turns = turns();
        let _long = endless(&turns);
        assert_eq!(turns.run(CLIENT, HOUR, async || Ok(7)).now_or_never(), Some(Ok(7)));
        assert!(turns.searches.try_take(NamespaceId(Uuid::max()), SEARCHES_MAX).is_some());
    }

    #[tokio::test]
    async fn long_search_that_gets_no_place_in_time_is_rejected() {
        let turns = turns();
        let _long = endless(&turns);
        let late = turns.run(CLIENT, Duration::from_millis(10), pending::<Result<()>>).await;
        assert!(late.is_err_and(|error| is_overload_error(&error)));
    }
}
