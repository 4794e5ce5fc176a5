//! Copies another replica's rows to this one. This is necessary if the log no longer has the entries that it
//! needs, or if rows are damaged on disk. The state is published only after all rows are here.

use std::{mem, time::Duration};

use bytes::Bytes;
use everspan_replication::LogAction;
use everspan_storage::{Error as StoreError, Page, PageOutcome, RowCopy, TableCopy};
use everspan_types::{Error, Result};
use tracing::{error, info, warn};

use crate::replica::{MetaAction, MetaSelfMessage, NodeStatus, RETRY_DELAY, Replica, read};

/// Size of one page of metadata records that is sent to another replica, in bytes.
const PAGE_BYTES: usize = 512 << 10;
/// Delay before a page of copied metadata is retried, if a full or damaged disk could not store it.
const STORE_RETRY_DELAY: Duration = Duration::from_secs(2);

impl<C> Replica<C> {
    /// Reads a page of metadata records for a replica that copies them from this one.
    pub(super) fn page(&mut self, at: &NodeStatus, index: u64, from: &Bytes) -> Result<Page> {
        if self.copy.is_some() || self.table.applied() < index {
            return Err(Error::unavailable(format!(
                "the metadata Raft group on this node has not reached entry {index}"
            )));
        }
        if !at.has_others {
            self.check_known_damage()?;
        }
        let page = self.table.page(from, PAGE_BYTES);
        page.map_err(|error| self.handle_read_error(at, &error))
    }

    /// Converts a read error to the error for the caller. If a row is damaged and other nodes exist, it also starts a
    /// copy from another replica.
    pub(super) fn handle_read_error(&mut self, at: &NodeStatus, error: &StoreError) -> Error {
        if let StoreError::Corrupt(row) = error
            && at.has_others
        {
            self.copy_over_damage(row);
        }
        Error::unavailable(format!("the metadata Raft group's records: {error}"))
    }

    /// Starts to replace this replica's damaged metadata with a copy from another replica.
    pub(super) fn copy_over_damage(&mut self, row: &str) {
        if !mem::replace(&mut self.is_damaged, true) {
            error!(
                row,
                "a record of the metadata Raft group is damaged; see docs/operations/repair.md"
            );
            self.log(LogAction::SetDamaged(true));
        }
        if self.copy.is_none() {
            self.copy = Some(RowCopy::new(TableCopy::over_damage(), self.leader));
            // Rows may get damaged again and again, so limit the cost.
            self.act(MetaAction::After(RETRY_DELAY, MetaSelfMessage::Fetch));
        }
    }

    /// Starts to copy the metadata from the node `from`, because the log no longer has the entries that this replica
    /// lacks.
    pub(super) fn begin_copy(&mut self, index: u64, term: u64, from: u64) {
        info!(index, from, "copying the metadata Raft group's data from another node");
        self.copy = Some(RowCopy::new(TableCopy::new(index, term), from));
        self.fetch();
    }

    /// Requests the next page of the metadata that is being copied from another replica. Ignores the replies to earlier
    /// requests.
    pub(super) fn fetch(&mut self) {
        let Some(copy) = self.copy.as_mut().filter(|copy| !copy.is_done()) else { return };
        self.last_fetch += 1;
        let (fetch, index, from) =
            (copy.fetch(&self.table, self.last_fetch), copy.index(), copy.from());
        if index > 0 {
            self.log(LogAction::Fetching(from));
        }
        self.act(MetaAction::Fetch(fetch));
    }

    /// Stores a page of metadata received from another replica. The last page ends the copy.
    pub(super) fn take_page(
        &mut self,
        at: &NodeStatus,
        number: u64,
        page: Result<Page>,
        others: &[u64],
    ) -> Result<()> {
        let Some(copy) = &mut self.copy else { return Ok(()) };
        match copy.take(&mut self.table, number, page, others) {
            PageOutcome::Ignored => {}
            PageOutcome::Refused(from, error) => {
                if from != 0 {
                    info!(from, %error, "the metadata Raft group's records cannot be copied from a node; trying \
                        another one");
                }
                self.act(MetaAction::After(RETRY_DELAY, MetaSelfMessage::Fetch));
            }
            PageOutcome::Unstored(error) => {
                error!(%error, "copied records cannot be stored; requesting them again");
                self.checkpoint();
                self.act(MetaAction::After(STORE_RETRY_DELAY, MetaSelfMessage::Fetch));
            }
            PageOutcome::More(_) => self.fetch(),
            PageOutcome::All => {
                self.restored_at = self.restored_at.max(copy.index());
                self.write_copy();
                return self.end_copy(at);
            }
        }
        Ok(())
    }

    /// Starts a checkpoint of the metadata that was copied from another replica. The replica resumes following the log
    /// only once the copy is on disk.
    fn write_copy(&mut self) {
        if let Some(copy) = self.copy.as_ref().filter(|copy| copy.index() > 0) {
            let from = copy.from();
            self.log(LogAction::Fetching(from));
        }
        self.checkpoint();
        self.act(MetaAction::After(RETRY_DELAY, MetaSelfMessage::EndCopy));
    }

    /// Finishes copying the metadata from another replica if the copy is on disk by now. Otherwise retries the
    /// checkpoint that writes it.
    pub(super) fn end_copy_later(&mut self, at: &NodeStatus) -> Result<()> {
        self.end_copy(at)?;
        if !self.copy.as_ref().is_some_and(RowCopy::is_done) {
            return Ok(());
        }
        if !self.is_writing {
            warn!("the metadata Raft group's records are incomplete on disk; checking again");
        }
        // Only the copied rows may name the leader's node, and the rest of the copy may have to come from
        // there.
        if let Ok(meta) = read(&self.table) {
            self.act(MetaAction::Know(meta.snapshot().members.clone()));
        }
        self.write_copy();
        Ok(())
    }

    /// Finishes copying the metadata from another replica if the copy is completely on disk, and resumes following the
    /// log from the copy's index.
    pub(super) fn end_copy(&mut self, at: &NodeStatus) -> Result<()> {
        let table = &self.table;
        let Some(copy) = self.copy.take_if(|copy| copy.is_whole(table)) else { return Ok(()) };
        if mem::take(&mut self.is_damaged) {
            if let Err(error) = self.table.forget_damage() {
                warn!(%error, "damaged records were repaired, but the repair cannot be recorded");
            }
            info!("all damaged records of the metadata Raft group are repaired");
            self.log(LogAction::SetDamaged(false));
        }
        // Reads of the state that came due during the copy waited only for its end.
        self.is_stale = false;
        if self.term().is_none() {
            self.reread(at)?;
        }
        let index = copy.index();
        if index > 0 {
            self.log(LogAction::Restored(index));
        }
        info!(index, "copied the metadata Raft group's data");
        Ok(())
    }
}
