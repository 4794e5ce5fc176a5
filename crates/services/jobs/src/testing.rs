//! A fake API with canned responses, for the tests of jobs.

use std::collections::VecDeque;

use bytes::Bytes;
use everspan_rpcs::{Rpcs, Sender};
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;

/// An answer that a test has prepared, encoded.
type Answer = Result<Vec<u8>, Status>;

/// Expects calls of these RPCs in this order, and gives the prepared answers.
pub(crate) struct ScriptedRpcs(Mutex<VecDeque<(&'static str, Answer)>>);

impl ScriptedRpcs {
    pub(crate) fn new(answers: impl IntoIterator<Item = (&'static str, Answer)>) -> Self {
        Self(Mutex::new(answers.into_iter().collect()))
    }

    /// Number of answers that no call has taken.
    pub(crate) fn unused_answers(&self) -> usize {
        self.0.lock().len()
    }
}

/// A successful answer.
pub(crate) fn answer(message: &impl Message) -> Answer {
    Ok(message.encode_to_vec())
}

impl Rpcs for ScriptedRpcs {
    async fn check(&self, _: &str, _: &Sender) -> Result<(), Status> {
        Ok(())
    }

    async fn call_encoded(&self, rpc: &str, _: Bytes, _: &Sender) -> Result<Bytes, Status> {
        let next = self.0.lock().pop_front();
        let (name, answer) = next.unwrap_or_else(|| panic!("nobody expects a call of {rpc}"));
        assert!(rpc.ends_with(&format!("/{name}")), "{rpc} instead of {name}");
        answer.map(Bytes::from)
    }
}
