//! Summarizes the outcomes of this node's calls during a drill.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use everspan_chaos::{CallTotals, Suffering};
use everspan_gateway::{AnsweredCall, CallObserver};
use parking_lot::Mutex;
use tonic::Code;

use crate::faults;

static CALLS: OnceLock<Arc<CallWatch>> = OnceLock::new();

/// The calls since the last drill began.
#[derive(Debug, Default)]
pub(crate) struct CallWatch(Mutex<WatchedCalls>);

#[derive(Debug, Default)]
struct WatchedCalls {
    began: Option<Instant>,
    totals: CallTotals,
    suffering: Suffering,
}

/// Lets this process take part in drills until it ends.
pub fn allow() {
    let calls = CALLS.get_or_init(Arc::default).clone();
    faults::allow(Some(calls), faults::Breaker::Drills);
}

/// The calls, if this process may take part in drills.
pub(super) fn call_watch() -> Option<&'static Arc<CallWatch>> {
    CALLS.get()
}

impl CallWatch {
    /// Forgets the calls so far.
    pub(super) fn begin(&self) {
        *self.0.lock() = WatchedCalls { began: Some(Instant::now()), ..WatchedCalls::default() };
    }

    pub(super) fn totals(&self) -> CallTotals {
        self.0.lock().totals.clone()
    }

    pub(super) fn disruption_time(&self) -> Duration {
        self.0.lock().suffering.total()
    }
}

impl CallObserver for CallWatch {
    fn answered(&self, call: &AnsweredCall<'_>) {
        let mut calls = self.0.lock();
        if let Some(began) = calls.began.filter(|_| !call.waits) {
            let has_failed = call.answer.is_err_and(is_failure);
            calls.totals.add(call.took, has_failed);
            calls.suffering.add(began.elapsed(), call.took, has_failed);
        }
    }
}

/// True for errors that are the cluster's fault.
fn is_failure(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::Internal
            | Code::DeadlineExceeded
            | Code::DataLoss
            | Code::Unknown
    )
}
