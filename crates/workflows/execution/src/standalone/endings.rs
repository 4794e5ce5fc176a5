//! Cancellation and termination of standalone executions by clients. Both calls are idempotent.

use everspan_types::{Error, Result};

use crate::{state::standalone::EndRequest, transaction::Transaction};

impl Transaction<'_> {
    /// Records a cancel request. Returns false if it was recorded before.
    ///
    /// # Errors
    /// `closed` if the execution is closed, and `FAILED_PRECONDITION` after another cancel request.
    pub(super) fn record_cancel_request(&mut self, by: EndRequest, closed: Error) -> Result<bool> {
        let known = &self.state.endings().ok_or_else(|| self.state.not_found_error())?.cancel;
        match known {
            Some(known) if known.request_id == by.request_id => {
                self.is_soft = true;
                return Ok(false);
            }
            _ if !self.state.is_running() => return Err(closed),
            Some(known) => {
                return Err(Error::FailedPrecondition(format!(
                    "cancellation already requested with request ID {}",
                    known.request_id
                )));
            }
            None => {}
        }
        if let Some(endings) = self.state.endings_mut() {
            endings.cancel = Some(by);
        }
        Ok(true)
    }

    /// Terminates the execution at once, without involving a worker.
    ///
    /// # Errors
    /// `FAILED_PRECONDITION` if another request terminated it, and `closed` if it closed otherwise.
    pub(super) fn terminate_standalone(&mut self, by: EndRequest, closed: Error) -> Result<()> {
        let known = &self.state.endings().ok_or_else(|| self.state.not_found_error())?.terminate;
        match known {
            Some(known) if known.request_id == by.request_id => {
                self.is_soft = true;
                return Ok(());
            }
            Some(known) => {
                return Err(Error::FailedPrecondition(format!(
                    "already terminated with request ID {}",
                    known.request_id
                )));
            }
            None if !self.state.is_running() => return Err(closed),
            None => {}
        }
        self.write_terminated(&by.reason, None, &by.identity);
        if let Some(endings) = self.state.endings_mut() {
            endings.terminate = Some(by);
        }
        Ok(())
    }
}
