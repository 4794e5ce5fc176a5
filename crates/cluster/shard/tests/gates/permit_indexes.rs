//! Cohorts, loans and orphaned attempts at gates.

use super::*;

/// A workflow's declaration. Its chain is its number.
pub(super) fn declaration(
    number: u64,
    cohort: u64,
    ancestors: &[u64],
    intent: PermitIntent,
) -> GateCall {
    let (request, chain, ancestors) = (request(number), Some(number), ancestors.to_vec());
    GateCall::Declare(Box::new(Declaration {
        request,
        intent,
        cohort,
        chain,
        ancestors,
        wants_notice: false,
        is_reset: false,
    }))
}

#[test]
fn waiters_held_back_by_a_yielded_permit_get_permits_when_limit_is_raised_or_removed() {
    let mut gated = Gated::with_permits(1);
    for (number, cohort) in [(1, 1), (2, 1), (3, 1), (4, 2)] {
        gated.call("a", &declaration(number, cohort, &[], PermitIntent::Wait));
    }
    gated.call("a", &declaration(1, 1, &[], PermitIntent::Yield));
    assert_eq!(gated.grants, [1, 4]);
    gated.set(2, Some(2));
    assert_eq!(gated.grants, [1, 4, 2]);
    gated.set(3, None);
    assert_eq!((gated.rows(b'g').len(), gated.grants), (0, vec![1, 4, 2, 3]));
}

#[test]
fn child_shares_parents_concurrency_permit_only_once_limit_is_above_zero() {
    let mut gated = Gated::with_permits(0);
    gated.call("a", &declaration(1, 1, &[], PermitIntent::Hold));
    gated.call("a", &declaration(2, 2, &[1], PermitIntent::Wait));
    assert!(gated.grants.is_empty());
    gated.set(2, Some(1));
    assert_eq!((gated.totals(), gated.grants), ((1, 1, 0), vec![2]));
}

#[test]
fn permit_release_fails_and_raises_alarm_if_stored_counters_of_limit_are_missing() {
    let mut gated = Gated::with_permits(1);
    gated.request("a", request(1));
    let (totals, _) = gated.rows(b'g').remove(0);
    gated.commit(Outcome {
        batch: Batch { ops: vec![(totals.into(), None)] },
        ..Outcome::default()
    });
    gated.shard.gates.load(&gated.shard.store.table).unwrap();
    let release = GateCall::Release(permit(1));
    assert!(
        gated
            .shard
            .gates
            .receive(
                &gated.shard.store,
                &mut gated.shard.messages,
                &mut gated.shard.alarm,
                NOW,
                NAMESPACE,
                &gate("a"),
                &release
            )
            .is_err()
    );
    assert!(gated.shard.alarm.take().unwrap().contains("the sums of a limit"));
}

#[test]
fn golden_concurrency_permit_index_encoding_is_unchanged() {
    use PermitIntent::{Hold, Requeue, Standby, Wait, Yield};
    let kind = |name| RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version: 1 };
    let calls = [
        declaration(1, 1, &[], Wait),
        declaration(2, 1, &[], Wait),
        declaration(1, 1, &[], Yield),
        declaration(1, 1, &[], Standby),
        declaration(3, 2, &[], Hold),
        declaration(4, 3, &[3], Wait),
        declaration(5, 3, &[3], Wait),
        declaration(4, 3, &[3], Requeue),
    ];
    let mut gated = Gated::with_permits(1);
    calls.iter().for_each(|call| gated.call("a", call));
    kind("gate-roster").check(&vec![5, 2], &gated.rows(b'g'), |rows: &Rows| {
        let mut read = Gated::with_permits(1);
        let ops = rows.iter().map(|(key, value)| (key.clone().into(), Some(value.clone().into())));
        read.commit(Outcome { batch: Batch { ops: ops.collect() }, ..Outcome::default() });
        read.shard.gates.load(&read.shard.store.table)?;
        [4, 3, 5, 1].into_iter().for_each(|number| read.release("a", number));
        Ok::<_, everspan_types::Error>(read.grants)
    });

    let relay = Box::new(everspan_execution::gate::ReleaseRelay {
        workflow_id: "order".into(),
        run_id: permit(1).run_id,
        stops: vec![(gate("a"), Some(1)), (gate("b"), None)],
        recipient: Some("next".into()),
        is_from_owner: true,
    });
    let bodies = calls.into_iter().map(|call| Body::ToGate { gate: gate("a"), call }).chain([
        Body::ToGate { gate: gate("a"), call: GateCall::Relay(relay.clone()) },
        Body::Relay(relay),
        Body::Hurry { gate: gate("a"), number: 1 },
        Body::Queued { gate: gate("a"), number: 1 },
        Body::Lineage {
            ancestors: vec![everspan_execution::gate::fingerprint(b"chain")],
            first_run_id: "first".into(),
        },
        Body::Ticket { request_id: "start".into(), time: NOW, is_first: true },
        Body::CheckPermit { gate: gate("a"), number: 1, is_after_loss: true },
        Body::TraceLineage {
            parent_workflow_id: "parent".into(),
            ancestors: vec![7],
            asked: permit(1).run_id,
            first_run_id: "first".into(),
        },
    ]);
    let plain = Message::review_permits(NAMESPACE, "order", permit(1).run_id);
    let messages: Vec<_> = bodies.map(|body| Message { body, ..plain.clone() }).collect();
    let rows: Rows = messages.iter().map(|message| (Vec::new(), message.to_bytes())).collect();
    kind("permit-declarations").check(&messages, &rows, |rows| {
        rows.iter().map(|(_, raw)| Message::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
    });
}

#[test]
fn golden_orphaned_activity_attempt_keeps_encoding_moves_between_shards_and_expires() {
    let (PermitId { run_id, number }, until) = (permit(1), Time::from_millis(2_000_000));
    let orphan = OrphanedAttempt {
        namespace: NAMESPACE,
        workflow_id: "order".into(),
        run_id,
        scheduled_event_id: 1,
        activity_id: "mail".into(),
        attempt: AttemptIdentity { number: 2, stamp: 7, is_moved: false },
        permits: vec![Permit { gate: gate("a"), number, request: None }],
        until,
        deadline: Time::from_millis(3_000_000),
    };
    let (mut one, mut out) = (Gated::with_permits(1), Outcome::default());
    one.shard.gates.put_orphan(&orphan, &mut out.batch);
    one.commit(out);
    let kind = RecordKind {
        manifest_dir: env!("CARGO_MANIFEST_DIR"),
        name: "orphaned-attempt",
        version: 1,
    };
    kind.check(&orphan, &one.rows(b'g'), |rows| everspan_types::decode(1, &rows[0].1));

    let mut two = Gated::new(2, &ShardMap::initial(1));
    one.give(&mut two, Slots::ALL);
    assert!(
        one.shard
            .gates
            .expire_orphans(&one.shard.store, &mut one.shard.messages, until)
            .unwrap()
            .is_none()
    );
    let grant = Message::grant(NAMESPACE, "order", gate("a"), permit(1));
    assert!(receive_without_run(&mut two.shard, &grant).batch.is_empty());
    assert!(
        two.shard
            .gates
            .expire_orphans(&two.shard.store, &mut two.shard.messages, NOW)
            .unwrap()
            .unwrap()
            .outcome
            .is_none()
    );
    let ops = two
        .shard
        .gates
        .expire_orphans(&two.shard.store, &mut two.shard.messages, until)
        .unwrap()
        .unwrap()
        .outcome
        .unwrap()
        .batch
        .ops;
    assert!(ops.contains(&(two.rows(b'g').remove(0).0.into(), None)));
    let (_, message) = ops.into_iter().find(|(key, _)| key.starts_with(b"o")).unwrap();
    let Ok(ShardMessage::Message(sent)) = ShardMessage::from_bytes(&message.unwrap()) else {
        panic!("no message")
    };
    assert_eq!(sent.body, Body::ToGate { gate: gate("a"), call: GateCall::Release(permit(1)) });
}

#[test]
fn golden_debounce_state_encoding_is_unchanged() {
    use everspan_execution::{State, gate::DebounceCandidate};
    let kind =
        |name, version| RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name, version };
    let run_id = permit(1).run_id;
    let candidate = DebounceCandidate { start_time: NOW, run_id, workflow_id: "order".into() };
    let (announce, withdraw) = (GateCall::Announce(candidate.clone()), GateCall::Withdraw(run_id));

    let mut gated = Gated::with_permits(1);
    gated.call("a", &announce);
    kind("gate-candidates", 1).check(&Rows::new(), &gated.rows(b'g'), |rows: &Rows| {
        let mut read = Gated::with_permits(1);
        let ops = rows.iter().map(|(key, value)| (key.clone().into(), Some(value.clone().into())));
        read.commit(Outcome { batch: Batch { ops: ops.collect() }, ..Outcome::default() });
        read.shard.gates.load(&read.shard.store.table)?;
        read.call("a", &withdraw);
        Ok::<_, everspan_types::Error>(read.rows(b'g'))
    });

    let messages = vec![
        Message::to_gate(NAMESPACE, "order", gate("a"), announce),
        Message::to_gate(NAMESPACE, "order", gate("a"), withdraw),
        Message::replace(NAMESPACE, gate("a"), candidate.clone(), candidate),
    ];
    let rows: Rows = messages.iter().map(|message| (Vec::new(), message.to_bytes())).collect();
    kind("debounce-messages", 1).check(&messages, &rows, |rows| {
        rows.iter().map(|(_, raw)| Message::from_bytes(raw)).collect::<Result<Vec<_>, _>>()
    });

    let mut state = State::default();
    *state.debounce_gates = vec![gate("a")];
    let rows: Rows = state.take_changed_rows().into_iter().map(|(k, v)| (k, v.unwrap())).collect();
    kind("debounce-gates", 2).check(&state, &rows, |rows| {
        State::from_rows(rows.iter().map(|(k, v)| (k.as_slice(), v.as_slice())))
    });
}
