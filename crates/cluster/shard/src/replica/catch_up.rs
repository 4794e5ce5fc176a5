//! Copies rows from another replica when this one lags so far that the log no longer has the entries it
//! needs. `everspan_storage` says why that is correct.
//!
//! Pages arrive one at a time, no faster than checkpoints write them. Once all are on disk, the log
//! continues after them. A replica with damaged rows copies them in the same way, while its log
//! continues; see `damage.rs`.

use std::time::Duration;

use bytes::Bytes;
use everspan_memory::{Fill, Pool};
use everspan_replication::LogAction;
use everspan_storage::{Page, PageOutcome, RowCopy, TableCopy};
use everspan_types::{Error, Result};
use tracing::{error, info, warn};

use crate::replica::{
    Replica,
    message::{Action, Driver, ReplicaContext, SelfMessage},
};

/// Most bytes per second that one shard copies, so that the source can keep up with its work.
const BYTES_PER_SECOND: f64 = 64e6;
/// Delay before a page of another replica's data is requested again, after a failure or while memory is short.
const FETCH_RETRY_DELAY: Duration = Duration::from_millis(200);
/// Delay before a page is requested again if it could not be stored, because the disk is full or damaged.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

impl<D: Driver> Replica<D> {
    /// Returns a page of this replica's rows from key `from` on, for a replica that copies the shard. Fails unless log
    /// entry `index` is applied here.
    pub(super) fn rows(&self, index: u64, from: &Bytes) -> Result<Page> {
        let shard = self.shard.id;
        if self.repair.copy.is_some() || self.shard.store.table.applied() < index {
            return Err(Error::unavailable(format!(
                "shard {shard} on this node has not reached entry {index}"
            )));
        }
        let page = self.shard.store.table.page(from, self.options.page_bytes);
        page.map_err(|e| Error::internal(e.to_string()))
    }

    pub(super) fn begin_copy(&mut self, at: &ReplicaContext<'_, D>, copying: TableCopy, from: u64) {
        let (shard, index) = (self.shard.id, copying.index());
        if self.repair.copy.is_some() {
            warn!(%shard, "the copy of the shard starts again: its source no longer has the log entries written \
                since. If this repeats, check free disk space and cluster.lag_disk_bytes_max on the other nodes");
        }
        info!(%shard, index, from, "copying data from another node");
        self.feeds.clear();
        self.repair.copy = Some(RowCopy::new(copying, from));
        self.fetch(at);
    }

    /// Tells the source replica that the copy of its data is still running. A copy that repairs damage sends no such
    /// reports, since they would keep the leader from repeating a lost offer of a copy.
    pub(super) fn report_copy_progress(&mut self) {
        if let Some(copy) = self.repair.copy.as_ref().filter(|copy| copy.index() > 0) {
            let from = copy.from();
            self.log(LogAction::Fetching(from));
        }
    }

    /// Requests the next page of data from the replica that is being copied, or retries later if memory is short.
    pub(super) fn fetch(&mut self, at: &ReplicaContext<'_, D>) {
        if self.repair.copy.is_none() {
            return;
        }
        if self.shard.store.table.memory_bytes() > self.options.checkpoint_bytes.saturating_mul(2)
            || at.driver.fill(Pool::Tables) >= Fill::Full
        {
            self.checkpoint_if_due(at);
            return self.act(Action::After(FETCH_RETRY_DELAY, SelfMessage::Fetch));
        }
        self.repair.last_fetch += 1;
        let number = self.repair.last_fetch;
        if let Some(copy) = &mut self.repair.copy {
            let fetch = copy.fetch(&self.shard.store.table, number);
            self.act(Action::Fetch(fetch));
        }
    }

    /// Handles a fetched page of rows, or the error of its request. `others` are all other nodes that may have a
    /// replica.
    pub(super) fn take_rows(&mut self, number: u64, page: Result<Page>, others: &[u64]) {
        let shard = self.shard.id;
        let Some(copy) = &mut self.repair.copy else { return };
        match copy.take(&mut self.shard.store.table, number, page, others) {
            PageOutcome::Ignored => {}
            PageOutcome::Refused(from, error) => {
                info!(%shard, from, %error, "data cannot be copied from a node; trying another one");
                self.act(Action::After(FETCH_RETRY_DELAY, SelfMessage::Fetch));
            }
            PageOutcome::Unstored(error) => {
                error!(%shard, %error, "copied records cannot be stored; requesting them again");
                self.act(Action::SendToSelf(SelfMessage::Checkpoint));
                self.act(Action::After(STORE_RETRY_DELAY, SelfMessage::Fetch));
            }
            PageOutcome::More(bytes) => {
                let pause = Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND);
                self.act(Action::After(pause, SelfMessage::Fetch));
            }
            PageOutcome::All => {
                self.repair.restored_at = self.repair.restored_at.max(copy.index());
                self.act(Action::SendToSelf(SelfMessage::Checkpoint));
            }
        }
    }

    /// Ends the copy from another replica once all copied rows are on disk. Log replication continues from the copy's
    /// index.
    pub(super) fn end_copy(&mut self) {
        let (id, table) = (self.shard.id, &self.shard.store.table);
        let Some(copy) = self.repair.copy.take_if(|copy| copy.is_whole(table)) else { return };
        let index = copy.index();
        info!(shard = %id, index, bytes = copy.bytes(), "copied the data");
        if index > 0 {
            self.log(LogAction::Restored(index));
        }
        self.forget_damage();
    }
}
