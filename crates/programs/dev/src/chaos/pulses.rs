//! Continuous probe calls, which measure how long callers wait during a fault.
//!
//! They are signals to workflows without a worker, in a namespace of their own. Each commits a change. The final check
//! verifies every acknowledged one, like the calls of users.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use everspan_chaos::Suffering;
use everspan_proto::{
    common::{WorkflowExecution, WorkflowType},
    taskqueue::TaskQueue,
    workflowservice::{DeleteWorkflowExecutionRequest, SignalWithStartWorkflowExecutionRequest},
};
use parking_lot::Mutex;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
use uuid::Uuid;

use crate::clients::{ANSWER_TIMEOUT, NodeClient};

/// The namespace of the pulses.
pub(crate) const NAMESPACE: &str = "everspan-chaos";
/// Pause between two calls to a node.
const CALL_INTERVAL: Duration = Duration::from_millis(100);
/// Pause before a failed call is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Workflows at a time, so that all shards are called.
const WORKFLOWS: u64 = 16;
/// Signals to a workflow before the next one takes its place.
const SIGNALS_MAX: u64 = 1_000;

/// The pulses to all nodes. They end when this value is dropped.
pub(crate) struct Pulses {
    log: Arc<Mutex<PulseLog>>,
    tasks: Vec<JoinHandle<()>>,
}

/// What the pulses found.
#[derive(Debug, Default)]
struct PulseLog {
    /// Since when each node can be expected to answer; `None` while it is broken.
    healthy: BTreeMap<u64, Option<Instant>>,
    longest: Duration,
    /// Since when it is measured.
    suffering: Option<(Instant, Suffering)>,
    workflows: BTreeSet<String>,
}

impl PulseLog {
    /// Records the outcome of a call; false if it must be retried.
    fn is_over(&mut self, node: u64, began: Instant, is_answered: bool) -> bool {
        let healthy = self.healthy.get(&node);
        // A broken node owes no answer, nor does one that was broken when the call began.
        if healthy.is_some_and(|since| since.is_none_or(|since| since > began)) {
            return true;
        }
        if let Some((since, suffering)) = &mut self.suffering {
            suffering.add(since.elapsed(), began.elapsed(), !is_answered);
        }
        if is_answered {
            self.longest = self.longest.max(began.elapsed());
        }
        is_answered
    }
}

impl Pulses {
    /// Starts to call the nodes.
    pub(crate) fn start(clients: &[NodeClient]) -> Self {
        let log = Arc::new(Mutex::new(PulseLog::default()));
        let series = Uuid::new_v4().simple().to_string();
        let beat = |client: &NodeClient| {
            let series = format!("pulse-{}-{}", &series[..8], client.node);
            tokio::spawn(beat(client.clone(), series, log.clone()))
        };
        Self { tasks: clients.iter().map(beat).collect(), log }
    }

    /// Begins to measure. Calls to the broken node do not count until [`Pulses::longest`] is called.
    pub(crate) fn measure(&self, broken: Option<u64>) {
        let mut log = self.log.lock();
        log.longest = Duration::ZERO;
        log.suffering = Some((Instant::now(), Suffering::default()));
        log.healthy.extend(broken.map(|node| (node, None)));
    }

    /// The longest wait since the measurement began. All nodes are whole again.
    pub(crate) fn longest(&self) -> Duration {
        let mut log = self.log.lock();
        let now = Instant::now();
        log.healthy.values_mut().for_each(|since| *since = since.or(Some(now)));
        log.longest
    }

    /// For how long callers have suffered since the measurement began.
    pub(crate) fn disruption_time(&self) -> Duration {
        self.log
            .lock()
            .suffering
            .as_ref()
            .map_or(Duration::ZERO, |(_, suffering)| suffering.total())
    }

    /// Ends the calls.
    pub(crate) fn stop(&self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }

    /// Deletes the workflows, once the check no longer needs them.
    pub(crate) async fn clear(&self, client: &NodeClient) {
        let workflows = std::mem::take(&mut self.log.lock().workflows);
        for workflow_id in workflows {
            let request = DeleteWorkflowExecutionRequest {
                namespace: NAMESPACE.into(),
                workflow_execution: Some(WorkflowExecution { workflow_id, run_id: String::new() }),
            };
            // What is left is in the way of nobody.
            let mut api = client.api.clone();
            let _ = timeout(ANSWER_TIMEOUT, api.delete_workflow_execution(request)).await;
        }
    }
}

impl Drop for Pulses {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Calls a node for ever.
async fn beat(client: NodeClient, series: String, log: Arc<Mutex<PulseLog>>) {
    for count in 0..=u64::MAX {
        let number = count / (WORKFLOWS * SIGNALS_MAX) * WORKFLOWS + count % WORKFLOWS;
        let workflow_id = format!("{series}-{number}");
        log.lock().workflows.insert(workflow_id.clone());
        let request = SignalWithStartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_id,
            workflow_type: Some(WorkflowType { name: "Pulse".into() }),
            task_queue: Some(TaskQueue { name: "nobody".into(), ..Default::default() }),
            signal_name: "pulse".into(),
            request_id: Uuid::new_v4().to_string(),
            ..Default::default()
        };
        let began = Instant::now();
        let mut api = client.api.clone();
        loop {
            let answer =
                timeout(ANSWER_TIMEOUT, api.signal_with_start_workflow_execution(request.clone()));
            let is_answered = matches!(answer.await, Ok(Ok(_)));
            if log.lock().is_over(client.node, began, is_answered) {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        sleep(CALL_INTERVAL).await;
    }
}
