//! Limits how many pages of tables a node reads at a time, and how many it holds for slow clients.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use everspan_memory::{Claim, Pool, budget};
use everspan_types::{Error, NamespaceId, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::{memory::holder_of, unsent::UnsentPage};

/// Pages that a node reads at a time, in all and for one namespace.
const NODE_READS_MAX: usize = 6;
const NAMESPACE_READS_MAX: usize = 2;
/// Pages of a namespace that wait for a turn, are being read, or wait for their clients.
const NAMESPACE_PAGES_MAX: usize = 32;

#[derive(Debug)]
struct NamespaceTurns {
    reads: Arc<Semaphore>,
    pages: Arc<Semaphore>,
}

/// The turns of a node.
#[derive(Debug)]
pub(crate) struct TableTurns {
    reads: Semaphore,
    namespaces: Mutex<HashMap<NamespaceId, Weak<NamespaceTurns>>>,
}

impl Default for TableTurns {
    fn default() -> Self {
        Self { reads: Semaphore::new(NODE_READS_MAX), namespaces: Mutex::default() }
    }
}

/// A place among the pages of a namespace.
#[derive(Debug)]
struct PagePermit {
    _permit: OwnedSemaphorePermit,
    _turns: Arc<NamespaceTurns>,
}

/// The right to read one page.
pub(super) struct TableTurn<'t> {
    namespace: NamespaceId,
    page: PagePermit,
    _reads: (OwnedSemaphorePermit, SemaphorePermit<'t>),
}

impl TableTurns {
    fn of(&self, namespace: NamespaceId) -> Arc<NamespaceTurns> {
        let mut all = self.namespaces.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, turns| turns.strong_count() > 0);
        all.get(&namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            let turns = Arc::new(NamespaceTurns {
                reads: Arc::new(Semaphore::new(NAMESPACE_READS_MAX)),
                pages: Arc::new(Semaphore::new(NAMESPACE_PAGES_MAX)),
            });
            all.insert(namespace, Arc::downgrade(&turns));
            turns
        })
    }

    pub(super) async fn take(&self, namespace: NamespaceId) -> Result<TableTurn<'_>> {
        let busy = || Error::unavailable("too many clients read the tables of this namespace");
        let turns = self.of(namespace);
        let _permit = turns.pages.clone().try_acquire_owned().map_err(|_| busy())?;
        let own = turns.reads.clone().acquire_owned().await.map_err(|_| busy())?;
        let shared = self.reads.acquire().await.map_err(|_| busy())?;
        let page = PagePermit { _permit, _turns: turns };
        Ok(TableTurn { namespace, page, _reads: (own, shared) })
    }
}

impl TableTurn<'_> {
    /// Waits until the budget has room for a page of this size.
    pub(super) async fn end(self, bytes: usize) -> UnsentPage {
        let namespace = Some(holder_of(self.namespace));
        let room =
            budget().reserve(Claim { namespace, ..Claim::new(Pool::Responses, bytes) }).await;
        UnsentPage::new((self.page, room))
    }
}
