//! Paces the jobs that one node runs for the whole cluster.

use std::time::Duration;

use everspan_types::Backoff;
use futures::{FutureExt, future::BoxFuture};
use tokio::time::sleep;

use crate::{MetaHandle, Snapshot};

/// A timer for the rounds of a cluster-wide background job, which runs only while [`MetaHandle::leads_primary`] is
/// true. It polls, because leadership can move without a metadata change.
pub struct LeaderRounds {
    meta: MetaHandle,
    pauses: Backoff,
    pause: Duration,
    follows_changes: bool,
    has_work: Box<dyn Fn(&Snapshot) -> bool + Send>,
    leads: fn(&MetaHandle) -> bool,
    is_due: bool,
    changed: BoxFuture<'static, ()>,
}

impl LeaderRounds {
    /// Creates a timer that waits for `pause` before each round of a cluster-wide background job.
    #[must_use]
    pub fn new(meta: &MetaHandle, pause: Duration) -> Self {
        Self {
            meta: meta.clone(),
            pauses: Backoff { first: pause, max: pause },
            pause,
            follows_changes: false,
            has_work: Box::new(|_| true),
            leads: MetaHandle::leads_primary,
            is_due: false,
            changed: meta.changed().boxed(),
        }
    }

    /// Makes any metadata change start the next round at once.
    #[must_use]
    pub fn on_changes(self) -> Self {
        Self { follows_changes: true, ..self }
    }

    /// Doubles the pause after each round, up to `max`. A metadata change that ends a pause resets it.
    #[must_use]
    pub fn slowing_to(self, max: Duration) -> Self {
        Self { pauses: Backoff { max, ..self.pauses }, ..self }
    }

    /// Suspends the rounds, without any timer, while `has_work` is false for the current metadata.
    #[must_use]
    pub fn only_if(self, has_work: impl Fn(&Snapshot) -> bool + Send + 'static) -> Self {
        Self { has_work: Box::new(has_work), ..self }
    }

    /// Also runs rounds on the metadata leader of a standby, or of a frozen or blocked cluster.
    #[must_use]
    pub fn in_any_mode(self) -> Self {
        Self { leads: MetaHandle::leads, ..self }
    }

    /// Makes the job's next round start without the usual pause.
    pub fn skip_pause(&mut self) {
        self.is_due = true;
    }

    /// Waits for the next round. Cancel-safe: no metadata change is missed.
    pub async fn wait(&mut self) {
        while !self.tick().await {}
    }

    /// Like [`Self::wait`], but returns false after the pause if this node must not run the round, such as when another
    /// node leads.
    pub async fn tick(&mut self) -> bool {
        let mut is_idle = false;
        loop {
            if !std::mem::take(&mut self.is_due) {
                self.pause = tokio::select! {
                    () = &mut self.changed, if is_idle || self.follows_changes => self.pauses.first,
                    () = sleep(self.pause), if !is_idle => self.pauses.after(self.pause),
                };
            }
            // Subscribe before reading, so that no change is missed.
            self.changed = self.meta.changed().boxed();
            is_idle = !(self.has_work)(&self.meta.snapshot());
            if !is_idle {
                return (self.leads)(&self.meta);
            }
        }
    }
}
