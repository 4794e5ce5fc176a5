//! The response to a poll for workflow tasks, with a history that needs no decoding.

use bytes::{Buf, BufMut, Bytes};
use everspan_proto::{history::History, workflowservice::PollWorkflowTaskQueueResponse};
use prost::{
    DecodeError, Message,
    encoding::{self, DecodeContext, WireType},
};

/// Number of the field `history` in the response.
const HISTORY: u32 = 8;

/// A workflow task for a worker. Shards store events encoded, and most tasks pass them on unchanged. Its
/// encoding is that of a [`PollWorkflowTaskQueueResponse`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct PolledWorkflowTask {
    /// All other fields, and the history if `events` is empty.
    pub response: PollWorkflowTaskQueueResponse,
    /// An encoded `temporal.api.history.v1.History`.
    pub events: Bytes,
}

impl PolledWorkflowTask {
    /// The response with a decoded history.
    ///
    /// # Errors
    /// If the events are damaged.
    pub fn decode_events(self) -> Result<PollWorkflowTaskQueueResponse, DecodeError> {
        let Self { mut response, events } = self;
        if !events.is_empty() {
            response.history.get_or_insert_default().merge(events)?;
        }
        Ok(response)
    }
}

impl From<PollWorkflowTaskQueueResponse> for PolledWorkflowTask {
    fn from(response: PollWorkflowTaskQueueResponse) -> Self {
        Self { response, events: Bytes::new() }
    }
}

impl Message for PolledWorkflowTask {
    fn encode_raw(&self, buffer: &mut impl BufMut) {
        self.response.encode_raw(buffer);
        if !self.events.is_empty() {
            encoding::bytes::encode(HISTORY, &self.events, buffer);
        }
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        buffer: &mut impl Buf,
        cx: DecodeContext,
    ) -> Result<(), DecodeError> {
        if tag != HISTORY {
            return self.response.merge_field(tag, wire_type, buffer, cx);
        }
        // A node that got the task from another one only passes the events on.
        let mut events = Bytes::new();
        encoding::bytes::merge(wire_type, &mut events, buffer, cx)?;
        if !self.events.is_empty() {
            events = [&self.events[..], &events].concat().into();
        }
        self.response.history = events.is_empty().then(History::default);
        self.events = events;
        Ok(())
    }

    fn encoded_len(&self) -> usize {
        let events = match self.events.is_empty() {
            true => 0,
            false => encoding::bytes::encoded_len(HISTORY, &self.events),
        };
        self.response.encoded_len() + events
    }

    fn clear(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use everspan_proto::history::HistoryEvent;

    use super::*;

    #[test]
    fn polled_task_encodes_as_ordinary_poll_response() {
        let event = |event_id| HistoryEvent { event_id, ..HistoryEvent::default() };
        let history = |ids: &[i64]| History { events: ids.iter().copied().map(event).collect() };
        let response = PollWorkflowTaskQueueResponse { attempt: 3, ..Default::default() };
        // Stored batches of events are concatenated.
        let events = [history(&[1, 2]).encode_to_vec(), history(&[3]).encode_to_vec()].concat();
        let task = PolledWorkflowTask { response: response.clone(), events: events.into() };
        let expected =
            PollWorkflowTaskQueueResponse { history: Some(history(&[1, 2, 3])), ..response };
        let encoded = task.encode_to_vec();
        assert_eq!(encoded.len(), task.encoded_len());
        assert_eq!(PollWorkflowTaskQueueResponse::decode(&encoded[..]).unwrap(), expected);
        let decoded = PolledWorkflowTask::decode(&encoded[..]).unwrap();
        assert_eq!(decoded, task);
        assert_eq!(task.decode_events().unwrap(), expected);
        assert_eq!(decoded.decode_events().unwrap(), expected);
    }

    #[test]
    fn empty_and_absent_history_stay_distinct_after_round_trip() {
        for history in [None, Some(History::default())] {
            let response = PollWorkflowTaskQueueResponse { history, ..Default::default() };
            let encoded = response.encode_to_vec();
            let task = PolledWorkflowTask::decode(&encoded[..]).unwrap();
            assert_eq!(task.encode_to_vec(), encoded);
            assert_eq!(task.decode_events().unwrap(), response);
        }
    }
}
