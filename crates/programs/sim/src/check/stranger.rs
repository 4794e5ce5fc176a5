//! Checks that a second tenant cannot reach a run by guessing IDs or tokens.

use everspan_types::Error;

use crate::record::{Issuer, Observations};

/// A guess finds nothing, if the shard can answer at all.
pub(crate) fn check(record: &Observations, wrong: &mut Vec<String>) {
    for op in record.ops.iter().filter(|op| op.issuer == Issuer::Stranger) {
        for left in &op.left {
            let reveals_nothing = matches!(
                left.result,
                Err(Error::NotFound(_)
                    | Error::Unavailable(_)
                    | Error::OutcomeUnknown
                    | Error::Moved { .. }
                    | Error::ResourceExhausted { .. })
            );
            if !reveals_nothing {
                let (name, rpc, answer) = (&op.name, op.request.call.name(), left.result.as_ref());
                wrong.push(format!("{name} ({rpc}) reached a run of others: {:?}", answer.err()));
            }
        }
    }
}
