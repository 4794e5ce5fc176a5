//! Decodes first events whose `continued_failure` has more causes than any client can decode. Releases up to 0.6.0
//! stored such events.

use bytes::{Buf, Bytes};
use everspan_execution::convert::{CAUSES_MAX, cut_causes};
use everspan_proto::history::{HistoryEvent, history_event::Attributes};
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, bytes as bytes_field, decode_key, skip_field},
};

/// The protobuf field numbers that lead from a workflow's start event to its attributes, and on to `continued_failure`.
const FAILURE_PATH: [u32; 2] = [6, 12];
const CAUSE: u32 = 4;

/// Decodes a history event, and drops the causes of its `continued_failure` that are nested too deeply for clients.
pub(super) fn decode_event(raw: Bytes) -> Result<HistoryEvent, DecodeError> {
    let mut event = HistoryEvent::decode(raw.clone()).or_else(|_| {
        let path = [&FAILURE_PATH[..], &[CAUSE; CAUSES_MAX + 1]].concat();
        HistoryEvent::decode(without_field(raw, &path)?.as_slice())
    })?;
    if let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = &mut event.attributes {
        cut_causes(a.continued_failure.as_mut());
    }
    Ok(event)
}

/// Copies an encoded message, except for the nested field at the end of `path`.
fn without_field(mut rest: Bytes, path: &[u32]) -> Result<Vec<u8>, DecodeError> {
    let mut copy = Vec::new();
    while rest.has_remaining() {
        let field = rest.clone();
        let (number, kind) = decode_key(&mut rest)?;
        if path.first() != Some(&number) || kind != WireType::LengthDelimited {
            skip_field(kind, number, &mut rest, DecodeContext::default())?;
            copy.extend_from_slice(&field[..field.len() - rest.len()]);
            continue;
        }
        let mut inner = Bytes::new();
        bytes_field::merge(kind, &mut inner, &mut rest, DecodeContext::default())?;
        if path.len() > 1 {
            bytes_field::encode(number, &without_field(inner, &path[1..])?, &mut copy);
        }
    }
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use everspan_proto::{failure::Failure, history::WorkflowExecutionStartedEventAttributes};

    use super::*;

    fn started_event(causes: usize) -> HistoryEvent {
        let failure = |cause| Failure { message: "no".into(), cause, ..Failure::default() };
        let attributes = WorkflowExecutionStartedEventAttributes {
            continued_failure: Some(
                (0..causes).fold(failure(None), |cause, _| failure(Some(cause.into()))),
            ),
            identity: "kept".into(),
            ..Default::default()
        };
        let attributes =
            Some(Attributes::WorkflowExecutionStartedEventAttributes(attributes.into()));
        HistoryEvent { event_id: 1, attributes, ..HistoryEvent::default() }
    }

    #[test]
    fn decoding_deep_failure_drops_only_causes_beyond_the_limit() {
        for causes in [0, CAUSES_MAX, 96, 99] {
            let decoded = decode_event(started_event(causes).encode_to_vec().into());
            assert_eq!(decoded, Ok(started_event(causes.min(CAUSES_MAX))), "{causes}");
        }
        assert!(decode_event(Bytes::from_static(&[0x32, 9, 1])).is_err());
    }
}
