use uuid::Uuid;

use super::*;

const KEY: TaskKey = (RunId(Uuid::nil()), SentTask { activity: Some(5), stamp: 77 });
const FIRST: ResponseId = ResponseId { node: 2, number: 10 };

fn started() -> UnconfirmedTasks {
    let mut tasks = UnconfirmedTasks::default();
    tasks.put(KEY, TaskCarrier { response: FIRST, is_repeated: false }, &mut Batch::default());
    tasks
}

/// Asks at this second, and returns whether the task is lost, and if so whether it is certainly unsent.
fn round(tasks: &mut UnconfirmedTasks, second: u64, answer: &[ResponseState]) -> Option<bool> {
    let now = Duration::from_secs(second);
    let (node, _) = tasks.ask(now).pop()?;
    tasks.on_answer(now, node, answer).pop().and_then(|key| tasks.is_unsent(key))
}

fn ended(stamps: &[u32]) -> [ResponseState; 1] {
    [ResponseState::Ended(stamps.into())]
}

#[test]
fn sent_task_loses_its_row_in_the_next_commit() {
    let (mut tasks, mut batch) = (started(), Batch::default());
    assert_eq!(round(&mut tasks, 0, &ended(&[3, 77])), None);
    tasks.take_deletions(&mut batch);
    let [(key, None)] = &batch.ops[..] else { panic!("{batch:?}") };
    assert_eq!(sent_task::parse_key(key), Some(KEY));
    assert!(tasks.is_empty());
}

#[test]
fn task_is_unsent_if_its_response_ended_with_another_or_none() {
    for sent in [&[][..], &[3]] {
        assert_eq!(round(&mut started(), 0, &ended(sent)), Some(true));
    }
}

#[test]
fn task_is_in_doubt_after_eight_seconds_without_knowledge() {
    for answer in [&[][..], &[ResponseState::Unknown]] {
        let mut tasks = started();
        let rounds = [1, 8, 9].map(|second| round(&mut tasks, second, answer));
        assert_eq!(rounds, [None, None, Some(false)]);
        assert_eq!(round(&mut tasks, 14, &ended(&[])), Some(true), "the node is back");
    }
}

#[test]
fn response_that_is_still_being_written_raises_no_doubt() {
    let mut tasks = started();
    assert_eq!(round(&mut tasks, 0, &[]), None);
    assert_eq!(round(&mut tasks, 60, &[ResponseState::Open]), None);
    assert_eq!(round(&mut tasks, 61, &[]), None);
}

#[test]
fn task_in_two_responses_is_never_certainly_unsent() {
    for second in [Some(ResponseId { node: 3, number: 1 }), None] {
        let mut tasks = started();
        tasks.ask(Duration::ZERO);
        tasks.response = second;
        tasks.record_repeat(KEY, &mut Batch::default());
        assert_eq!(tasks.on_answer(Duration::ZERO, FIRST.node, &ended(&[])), []);
        assert_eq!(round(&mut tasks, 1, &ended(&[])), None);
        assert_eq!(round(&mut tasks, 9, &ended(&[])), Some(false));
    }
}
