//! A hook that observes the calls that the server answers, for chaos tests.

use std::{fmt::Debug, time::Duration};

use everspan_types::rpc::Rpc;
use tonic::Code;

/// A client's call, at the moment at which its answer leaves.
#[derive(Clone, Copy, Debug)]
pub struct AnsweredCall<'a> {
    pub rpc: &'static Rpc,
    /// The encoded request.
    pub request: &'a [u8],
    /// The encoded response, or the code of the error.
    pub answer: Result<&'a [u8], Code>,
    /// True if the call may have waited for something to happen, as a long poll does.
    pub waits: bool,
    /// Time from the call's arrival.
    pub took: Duration,
}

/// Observes answered calls. It must not block: the answer is sent afterwards.
pub trait CallObserver: Debug + Send + Sync + 'static {
    /// Records a call.
    fn answered(&self, call: &AnsweredCall<'_>);

    /// True if it counts the tasks of an answered call as delivered. The server then must not offer them again.
    fn counts_tasks(&self) -> bool {
        false
    }
}
