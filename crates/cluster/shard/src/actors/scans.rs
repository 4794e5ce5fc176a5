//! Runs the scans of all shards on one thread, a step at a time.
//!
//! An actor keeps its thread until its mailbox is empty. If each scan went through its shard's mailbox, a call would
//! wait for a step of every scan on the thread.

use std::{cell::RefCell, time::Instant};

use everspan_types::NamespaceId;
use tokio::task::yield_now;

use crate::turns::scans::{ScanTurns, burst};

/// Does one step of a scan. Returns true if several namespaces share the node.
type ScanStep = Box<dyn FnOnce() -> bool>;

thread_local! {
    /// The queued scan steps by namespace, which a task runs until none is left. A scan of all namespaces has the key
    /// `None`.
    static STEPS: RefCell<ScanTurns<Option<NamespaceId>, ScanStep>> = const { RefCell::new(ScanTurns::new()) };
}

/// Queues a scan step on this thread. Namespaces get equal shares of the time for scans.
pub(super) fn schedule(namespace: Option<NamespaceId>, step: ScanStep) {
    STEPS.with_borrow_mut(|steps| {
        if steps.is_empty() {
            actix::spawn(run());
        }
        steps.push(namespace, step);
    });
}

async fn run() {
    let mut is_shared = false;
    loop {
        let left = Instant::now();
        yield_now().await;
        if is_shared {
            // Scans may fill every core. The kernel would let the threads of the log and the gateway wait for
            // the end of a time slice.
            std::thread::yield_now();
            yield_now().await;
        }
        let mut now = Instant::now();
        let until = now + burst(now - left);
        while now < until {
            let Some((namespace, step)) = STEPS.with_borrow_mut(ScanTurns::pop) else { return };
            is_shared = step();
            let took = now.elapsed();
            now += took;
            STEPS.with_borrow_mut(|steps| steps.charge(namespace, took));
            if STEPS.with_borrow(ScanTurns::is_empty) {
                return;
            }
        }
    }
}
