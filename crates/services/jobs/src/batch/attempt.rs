//! What all of a job's calls share: their request IDs, and the meaning of their results.

use everspan_meta::{BatchOrder, BatchTarget};
use everspan_proto::workflowservice::start_batch_operation_request::Operation;
use tonic::{Code, Status};

use super::job::AttemptOutcome;

/// Maps the result of a call to the outcome for the job.
pub(super) fn outcome(answer: &Result<(), Status>) -> AttemptOutcome {
    match answer.as_ref().map_err(Status::code) {
        // The execution is closed or deleted, which counts as success, as in the Temporal server.
        Ok(()) | Err(Code::NotFound) => AttemptOutcome::Done,
        Err(Code::Unavailable | Code::ResourceExhausted | Code::DeadlineExceeded) => {
            AttemptOutcome::Later
        }
        Err(_) => AttemptOutcome::Failed,
    }
}

/// True if a termination or a signal found its workflow closed.
pub(super) fn was_closed(order: &BatchOrder, answer: &Result<(), Status>) -> bool {
    use Operation::{SignalOperation, TerminationOperation};
    matches!(order.request.operation, Some(TerminationOperation(_) | SignalOperation(_)))
        && answer.as_ref().is_err_and(|status| status.code() == Code::NotFound)
}

/// Request ID for a job and an execution, which makes retries idempotent. It is a 128-bit FNV-1a hash. All releases
/// must compute the same one.
pub(super) fn request_id(order: &BatchOrder, target: &BatchTarget) -> String {
    let parts = [order.id.as_bytes(), target.workflow_id.as_bytes(), target.run_id.as_bytes()];
    let bytes = parts.iter().flat_map(|part| part.iter().copied().chain([0]));
    let hash = bytes.fold(0x6c62_272e_07bb_0142_62b8_2175_6295_c58d_u128, |hash, byte| {
        (hash ^ u128::from(byte)).wrapping_mul(0x0000_0000_0100_0000_0000_0000_0000_013b)
    });
    uuid::Builder::from_custom_bytes(hash.to_be_bytes()).into_uuid().to_string()
}

#[cfg(test)]
mod tests {
    use everspan_types::Time;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn batch_request_id_is_stable_per_job_and_target() {
        let order = |id| BatchOrder {
            id: Uuid::from_u128(id),
            start_time: Time::ZERO,
            request: Box::default(),
        };
        let target = |workflow_id: &str, run_id: &str| BatchTarget {
            workflow_id: workflow_id.into(),
            run_id: run_id.into(),
        };
        let id = request_id(&order(1), &target("a", "b"));
        assert_eq!(id, "e09e33b1-77dc-8901-9df8-20ca6aed4ac5");
        assert_ne!(id, request_id(&order(2), &target("a", "b")));
        assert_ne!(id, request_id(&order(1), &target("ab", "")));
    }
}
