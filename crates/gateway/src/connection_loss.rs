//! Records whether a client's connection broke off, so that a worker's poll can be traced to it later.

use std::sync::{Arc, OnceLock};

tokio::task_local! {
    /// That of the call that this task serves.
    static CURRENT: ConnectionLoss;
}

/// True once a connection has ended without the server's request. Clones share the state, and outlive the connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionLoss(Arc<OnceLock<bool>>);

impl ConnectionLoss {
    /// That of the current call's connection. `None` for HTTP calls, and for calls within the process.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// Makes it the current one during a call.
    pub(crate) fn scope<F: Future>(self, call: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, call)
    }

    /// The server requests the end of the connection. A live client reconnects only with its next call.
    pub(crate) fn record_goaway(&self) {
        let _ = self.0.set(false);
    }

    /// The connection has ended.
    pub(crate) fn record_end(&self) {
        let _ = self.0.set(true);
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.0.get() == Some(&true)
    }
}
