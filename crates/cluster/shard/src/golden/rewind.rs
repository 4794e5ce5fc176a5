//! Golden tests of the rows about rewinds (rollbacks of a shard), and about the checks and requests that are repeated
//! after them.

use everspan_broker::CacheId;
use everspan_execution::{
    State,
    message::{Body, Message},
    waits::check_message,
};
use everspan_types::{EnvelopeError, Poller, Time, golden::Rows};

use super::{NAMESPACE, RUN, kind};
use crate::rows::{
    keys,
    request::RequestKey,
    rewind::{CleanCaches, Rewind, SweepCause},
    shard_message::ShardMessage,
};

#[test]
fn golden_rewind_row_encoding_is_unchanged() {
    let rewind = Rewind { until: Time::from_millis(9), recorded_at: Time::from_millis(7) };
    let poller = Poller { identity: "worker".into(), queue: "q".into(), ..Poller::default() };
    let mut clean = CleanCaches::default();
    clean.add(rewind, CacheId::of(&poller));
    clean.add(rewind, CacheId::of(&Poller { worker_instance_key: "key".into(), ..poller }));
    let rows: Rows = vec![
        (keys::REWIND.to_vec(), rewind.to_bytes()),
        (keys::run_row(RUN, &State::clean_caches_row()), clean.to_bytes()),
    ];
    kind("rewind-rows", 1).check(&(rewind, clean), &rows, |rows| {
        Ok::<_, EnvelopeError>((
            Rewind::from_bytes(&rows[0].1)?,
            CleanCaches::from_bytes(&rows[1].1)?,
        ))
    });
}

#[test]
fn golden_wait_check_row_encoding_is_unchanged() {
    let check = check_message(State::default().at_event(5), true);
    let messages = [
        check.body.clone(),
        Body::CheckChild { first_run_id: Some(RUN), start_request_id: "start".into() },
        Body::CheckOperation { request_id: "operation".into(), linked_run_id: Some(RUN) },
        Body::Missing { has_started: true },
    ]
    .map(|body| ShardMessage::Message(Message { body, ..check.clone() }));
    let shard_messages = [
        &messages[..],
        &[ShardMessage::CheckWaits, ShardMessage::Unreadable, ShardMessage::LossNoted][..],
    ]
    .concat();
    let mut rows: Rows = vec![
        (keys::WAIT_SWEEP.to_vec(), SweepCause::OwnLoss.to_bytes()),
        (keys::parked_message(3), check.to_bytes()),
    ];
    rows.extend(shard_messages.iter().map(|message| (Vec::new(), message.to_bytes())));
    kind("wait-rows", 1).check(&(SweepCause::OwnLoss, check, shard_messages), &rows, |rows| {
        let shard_messages = rows[2..].iter().map(|(_, raw)| ShardMessage::from_bytes(raw));
        Ok::<_, EnvelopeError>((
            SweepCause::from_bytes(&rows[0].1)?,
            Message::from_bytes(&rows[1].1)?,
            shard_messages.collect::<Result<Vec<_>, _>>()?,
        ))
    });
}

#[test]
fn golden_request_index_encoding_is_unchanged() {
    let run = crate::run_key::RunKey { namespace: NAMESPACE, workflow_id: "order", run_id: RUN };
    let kinds = [RequestKey::Start, RequestKey::Reset, RequestKey::Change, RequestKey::Update];
    let rows: Rows = kinds.iter().map(|key| (key("id".into()).row(run), Vec::new())).collect();
    kind("request-index", 1).check(&Some(RUN), &rows, |rows| {
        Ok::<_, EnvelopeError>(crate::rows::request::parse_run(&rows[0].0))
    });
}
