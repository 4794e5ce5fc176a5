#![allow(clippy::unwrap_used)]

use everspan_proto::workflowservice::RegisterNamespaceRequest;
use everspan_storage::MemStore;
use everspan_types::{LimitKind, NamespaceId, Time};

use super::*;
use crate::{DeploymentName, DeploymentOrder};

type CallerId = u32;

/// A metadata replica under test, with its database and the side effects that the test has not handled yet.
struct TestReplica {
    replica: Replica<CallerId>,
    store: Arc<MemStore>,
    at: NodeStatus,
}

impl TestReplica {
    fn new(me: u64) -> Self {
        let store = Arc::new(MemStore::default());
        let options = MetaReplicaOptions {
            me,
            initial_members: vec![1, 2, 3],
            is_alone: false,
            cluster_id: Uuid::from_u128(7),
            is_system: |_| false,
        };
        let at = NodeStatus { stalled: None, has_others: true };
        let table = Table::open(ShardId(0), store.clone()).unwrap();
        let mut this = Self { replica: Replica::open(table, options, &at).unwrap(), store, at };
        this.replica.begin();
        this
    }

    /// Handles an input. Writes checkpoints at once and returns the other side effects.
    fn take(&mut self, input: Input<CallerId>) -> Vec<MetaAction<CallerId>> {
        let (mut inputs, mut left) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            for action in self.replica.handle(&self.at, input) {
                match action {
                    MetaAction::Checkpoint(checkpoint) => {
                        let is_written = checkpoint.write(&*self.store, 10).is_ok();
                        inputs.push_back(Input::CheckpointDone(is_written));
                    }
                    other => left.push(other),
                }
            }
        }
        left
    }

    /// Makes the replica the leader in this term, and founds the cluster.
    fn lead(&mut self, term: u64) {
        let actions = self.take(Input::LogEvents(vec![LogEvent::Leader { term }]));
        let (seq, data) = find_proposal(&actions).unwrap();
        self.commit(1, seq, data);
    }

    fn commit(&mut self, index: u64, seq: u64, data: Bytes) -> Vec<MetaAction<CallerId>> {
        self.take(Input::LogEvents(vec![LogEvent::Committed {
            index,
            term: 1,
            seq: Some(seq),
            data,
        }]))
    }
}

fn find_proposal(actions: &[MetaAction<CallerId>]) -> Option<(u64, Bytes)> {
    actions.iter().find_map(|action| match action {
        MetaAction::Log(LogAction::Propose { seq, data, .. }) => Some((*seq, data.clone())),
        _ => None,
    })
}

fn answers(actions: Vec<MetaAction<CallerId>>) -> Vec<(CallerId, Result<MetaReply>)> {
    let answer = |action| match action {
        MetaAction::Answer(caller, answer) => Some((caller, answer)),
        _ => None,
    };
    actions.into_iter().filter_map(answer).collect()
}

fn namespace(name: &str, caller: CallerId) -> Input<CallerId> {
    let id = NamespaceId(Uuid::from_u128(u128::from(caller)));
    Input::Request(MetaRequest::Change(Change::Ensure(id, name.to_owned())), caller)
}

#[test]
fn change_waits_until_the_previous_entry_is_committed() {
    let mut node = TestReplica::new(1);
    node.lead(1);
    let (seq, data) = find_proposal(&node.take(namespace("a", 1))).unwrap();
    assert!(node.take(namespace("b", 2)).is_empty(), "the second waits");
    let actions = node.commit(2, seq, data);
    let (seq, data) = find_proposal(&actions).unwrap();
    assert_eq!(answers(actions), [(1, Ok(MetaReply::Committed(2)))]);
    assert_eq!(answers(node.commit(3, seq, data)), [(2, Ok(MetaReply::Committed(3)))]);
    // A change without effect needs no entry.
    let again = Input::Request(MetaRequest::Change(Change::Found(Uuid::from_u128(9))), 3);
    assert_eq!(answers(node.take(again)), [(3, Ok(MetaReply::Committed(3)))]);
}

/// Changes share a log entry because an entry and its sync cost more than a change. A refusal is returned only after
/// the change that causes it is committed.
#[test]
fn queued_changes_are_batched_into_one_log_entry() {
    let mut node = TestReplica::new(1);
    node.lead(1);
    let (seq, data) = find_proposal(&node.take(namespace("a", 1))).unwrap();
    let register = |name: &str, caller: CallerId| {
        let id = NamespaceId(Uuid::from_u128(u128::from(caller)));
        let request = RegisterNamespaceRequest {
            namespace: name.to_owned(),
            workflow_execution_retention_period: Some(prost_types::Duration {
                seconds: 86_400,
                nanos: 0,
            }),
            ..Default::default()
        };
        Input::Request(MetaRequest::Change(Change::Register(id, Box::new(request), 100)), caller)
    };
    for input in [register("b", 2), register("b", 3), register("c", 4)] {
        assert!(node.take(input).is_empty());
    }
    node.take(Input::Request(MetaRequest::Change(Change::Cut), 5));
    let actions = node.commit(2, seq, data);
    let (seq, data) = find_proposal(&actions).unwrap();
    assert_eq!(answers(actions).len(), 1);
    let actions = node.commit(3, seq, data);
    let (seq, data) = find_proposal(&actions).unwrap();
    let replies = answers(actions);
    assert!(
        matches!(
            &replies[..],
            [
                (2, Ok(MetaReply::Committed(3))),
                (3, Err(Error::NamespaceAlreadyExists(_))),
                (4, Ok(MetaReply::Committed(3)))
            ]
        ),
        "{replies:?}"
    );
    // The number of a cut is the index of its entry.
    assert_eq!(answers(node.commit(4, seq, data)), [(5, Ok(MetaReply::Committed(4)))]);
    let names = node.replica.meta.snapshot().by_name.keys().cloned().collect::<Vec<_>>();
    assert_eq!(names, ["a", "b", "c"]);
}

/// A follower that applies entries one by one must reach the same state as a replica that loads the whole database.
#[test]
fn follower_state_matches_the_leader_after_each_change() {
    let (mut leader, mut follower) = (TestReplica::new(1), TestReplica::new(2));
    leader.lead(1);
    let id = |n: u128| NamespaceId(Uuid::from_u128(n));
    let limits = |limit| vec![(LimitKind::Starts, limit)];
    let deployment = DeploymentName { namespace: id(1), name: "orders".into() };
    let polled = |queue: &str| DeploymentOrder::Register("1.0".into(), (queue.into(), 1));
    let changes = [
        Change::Ensure(id(1), "a".into()),
        Change::Ensure(id(2), "b".into()),
        Change::AddAttributes("a".into(), [("Color".to_owned(), 2)].into()),
        Change::SetLimits(id(1), limits(Some(5))),
        Change::Deploy(Time::from_millis(1), deployment.clone(), polled("q")),
        Change::Deploy(Time::from_millis(2), deployment, polled("r")),
        Change::Delete(id(2), Time::ZERO),
        Change::Ensure(id(3), "b".into()),
        Change::SetLimits(id(1), limits(None)),
        Change::Purge(id(2), Time::from_millis(9)),
    ];
    for (index, change) in (2..).zip(changes) {
        let actions = leader.take(Input::Request(MetaRequest::Change(change), 1));
        let (seq, data) = find_proposal(&actions).unwrap();
        leader.commit(index, seq, data.clone());
        let event = LogEvent::Committed { index, term: 1, seq: None, data };
        follower.take(Input::LogEvents(vec![event]));
        let has = |replica: &Replica<CallerId>| {
            let found = replica.meta.snapshot().clone();
            format!("{:?}", Snapshot { cluster_id: Uuid::nil(), ..found })
        };
        assert_eq!(has(&follower.replica), has(&leader.replica), "entry {index}");
        let read = read(follower.replica.table()).ok().unwrap();
        assert_eq!(
            format!("{:?}", read.snapshot()),
            format!("{:?}", follower.replica.meta.snapshot())
        );
    }
}

#[test]
fn deposed_leader_fails_pending_changes_and_redirects_new_ones() {
    let mut node = TestReplica::new(1);
    node.lead(1);
    let (_, data) = find_proposal(&node.take(namespace("a", 1))).unwrap();
    let replies = answers(node.take(Input::LogEvents(vec![LogEvent::Lost])));
    assert!(matches!(&replies[..], [(1, Err(Error::Unavailable(_)))]), "{replies:?}");
    node.take(Input::LogEvents(vec![LogEvent::Follows { leader: 2 }]));
    let replies = answers(node.take(namespace("b", 2)));
    assert_eq!(replies, [(2, Err(Error::Moved { shard: ShardId(0), leader: 2 }))]);
    // The entry was committed after all, as the next leader reports.
    let event = LogEvent::Committed { index: 2, term: 2, seq: None, data };
    let actions = node.take(Input::LogEvents(vec![event]));
    let shown = actions.iter().find_map(|action| match action {
        MetaAction::Publish(snapshot, applied) => {
            Some((snapshot.by_name.contains_key("a"), *applied))
        }
        _ => None,
    });
    assert_eq!(shown, Some((true, 2)));
}

#[test]
fn refused_proposal_is_redirected_unless_the_disk_is_full() {
    let mut node = TestReplica::new(1);
    node.lead(1);
    let (seq, _) = find_proposal(&node.take(namespace("a", 1))).unwrap();
    let refused = || LogEvent::Refused { seq, reason: "raft: proposal dropped".into() };
    let replies = answers(node.take(Input::LogEvents(vec![refused()])));
    assert_eq!(replies, [(1, Err(Error::Moved { shard: ShardId(0), leader: 0 }))]);

    // If the disk is full, another leader does not help. The caller gets the error of the disk.
    node.take(Input::LogEvents(vec![LogEvent::Lost, LogEvent::Leader { term: 2 }]));
    find_proposal(&node.take(namespace("b", 2))).unwrap();
    node.at.stalled = Some("the disk is full".into());
    let replies = answers(node.take(Input::LogEvents(vec![refused()])));
    assert!(matches!(&replies[..], [(2, Err(Error::Unavailable(_)))]), "{replies:?}");
}

#[test]
fn lagging_replica_copies_metadata_from_another_replica() {
    let (mut source, mut node) = (TestReplica::new(1), TestReplica::new(2));
    source.lead(1);
    let (seq, data) = find_proposal(&source.take(namespace("a", 1))).unwrap();
    source.commit(2, seq, data);
    let mut actions =
        node.take(Input::LogEvents(vec![LogEvent::Behind { index: 2, term: 1, from: 1 }]));
    let fetch = actions.drain(..).find_map(|action| match action {
        MetaAction::Fetch(fetch) => Some(fetch),
        _ => None,
    });
    let Fetch { node: from, index, from: row, number } = fetch.unwrap();
    assert_eq!((from, index), (1, 2));
    // Other replicas cannot copy from one that is copying.
    let replies = answers(node.take(Input::Request(MetaRequest::Rows(0, Bytes::new()), 5)));
    assert!(matches!(&replies[..], [(5, Err(Error::Unavailable(_)))]), "{replies:?}");
    let replies = answers(source.take(Input::Request(MetaRequest::Rows(index, row), 6)));
    let [(6, Ok(MetaReply::Rows(page)))] = &replies[..] else { panic!("{replies:?}") };
    let page = Ok(page.clone());
    let actions = node.take(Input::Fetched { number, page, others: vec![1, 3] });
    assert!(
        actions.iter().any(|a| matches!(a, MetaAction::Log(LogAction::Restored(2)))),
        "{actions:?}"
    );
    assert!(!node.replica.is_copying());
    assert!(node.replica.meta.snapshot().by_name.contains_key("a"));
}
