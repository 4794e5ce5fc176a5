//! Traces a worker's poll to its connection, and records whether that broke off.

use std::sync::{Arc, OnceLock};

use everspan_broker::CONNECTION_KEY;
use uuid::Uuid;

tokio::task_local! {
    /// That of the call that this task serves.
    static CURRENT: ConnectionLoss;
}

/// True once a connection has ended without the server's request. Clones share the state, and outlive the connection.
#[derive(Clone, Debug, Default)]
pub struct ConnectionLoss(Arc<TracedConnection>);

#[derive(Debug, Default)]
struct TracedConnection {
    is_lost: OnceLock<bool>,
    instance_key: OnceLock<String>,
}

impl ConnectionLoss {
    /// That of the current call's connection. `None` for HTTP calls, and for calls within the process.
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok()
    }

    /// The instance key of the connection's workers that send none.
    pub fn instance_key(&self) -> String {
        self.0.instance_key.get_or_init(|| format!("{CONNECTION_KEY}{}", Uuid::new_v4())).clone()
    }

    /// Makes it the current one during a call.
    pub fn scope<F: Future>(self, call: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, call)
    }

    /// The server requests the end of the connection. A live client reconnects only with its next call.
    pub fn record_goaway(&self) {
        let _ = self.0.is_lost.set(false);
    }

    /// The connection has ended.
    pub fn record_end(&self) {
        let _ = self.0.is_lost.set(true);
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.0.is_lost.get() == Some(&true)
    }
}
