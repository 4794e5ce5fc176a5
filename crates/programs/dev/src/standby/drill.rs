//! Switches over and back while callers send signals, and checks on each new primary that it has every acknowledged
//! one exactly once.

use std::{cell::RefCell, collections::HashMap, net::SocketAddr, time::Duration};

use everspan_admin_api::{GetBackupStatusRequest, SwitchOverRequest};
use everspan_client::output::println;
use everspan_history::HistoryPager;
use everspan_proto::{
    common::{WorkflowExecution, WorkflowType},
    history::history_event::Attributes,
    taskqueue::TaskQueue,
    workflowservice::SignalWithStartWorkflowExecutionRequest,
};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};
use uuid::Uuid;

use super::{SITES, front::SiteAddresses};
use crate::clients::NodeClient;

const NAMESPACE: &str = "default";
/// Each caller signals a workflow of its own, so that all shards have work.
const CALLERS: usize = 8;
/// Pause between two calls of a caller, and before a retry.
const CALL_INTERVAL: Duration = Duration::from_millis(50);
/// Calls that each caller makes before the first switch-over, and after each.
const CALLS_BETWEEN: usize = 20;
/// Time limit for each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Why the drill failed.
#[derive(Debug, thiserror::Error)]
pub enum DrillError {
    #[error("{0}")]
    Connect(String),
    #[error("{what}: {}", status.message())]
    Call { what: &'static str, status: Box<Status> },
    #[error("{0} took more than {max} s", max = STEP_TIMEOUT.as_secs())]
    Late(&'static str),
    #[error("{site} lost {lost} acknowledged signals, and recorded {repeated} more than once")]
    Broken { site: &'static str, lost: usize, repeated: usize },
    #[error("it was interrupted")]
    Interrupted,
}

fn call_failed(what: &'static str) -> impl Fn(Status) -> DrillError {
    move |status| DrillError::Call { what, status: Box::new(status) }
}

async fn step<T>(
    what: &'static str,
    work: impl Future<Output = Result<T, DrillError>>,
) -> Result<T, DrillError> {
    timeout(STEP_TIMEOUT, work).await.map_err(|_| DrillError::Late(what))?
}

/// What the callers saw.
#[derive(Debug, Default)]
struct CallLog {
    /// Number of each caller's acknowledged signals. Their names count from 0.
    acknowledged: [usize; CALLERS],
    /// The longest time from the first try of a call to its acknowledgement.
    longest: Duration,
}

fn workflow_id(caller: usize) -> String {
    format!("drill-{caller}")
}

/// True if SDKs repeat a call after this error.
fn is_retried(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, Internal, ResourceExhausted, Unavailable, Unknown};
    matches!(
        status.code(),
        Unavailable | Unknown | Cancelled | Internal | Aborted | ResourceExhausted
    )
}

/// Sends signals until one fails for good.
async fn call(front: &NodeClient, caller: usize, log: &RefCell<CallLog>) -> Result<(), DrillError> {
    let mut api = front.api.clone();
    loop {
        let request = SignalWithStartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_id: workflow_id(caller),
            workflow_type: Some(WorkflowType { name: "Drill".into() }),
            task_queue: Some(TaskQueue { name: "nobody".into(), ..Default::default() }),
            signal_name: log.borrow().acknowledged[caller].to_string(),
            request_id: Uuid::new_v4().to_string(),
            ..Default::default()
        };
        let began = Instant::now();
        while let Err(status) = api.signal_with_start_workflow_execution(request.clone()).await {
            if !is_retried(&status) {
                return Err(call_failed("a signal")(status));
            }
            sleep(CALL_INTERVAL).await;
        }
        {
            let mut log = log.borrow_mut();
            log.acknowledged[caller] += 1;
            log.longest = log.longest.max(began.elapsed());
        }
        sleep(CALL_INTERVAL).await;
    }
}

/// Waits until each caller has made some more calls.
async fn await_calls(log: &RefCell<CallLog>) -> Result<(), DrillError> {
    let before = log.borrow().acknowledged;
    let is_done = || {
        let now = log.borrow().acknowledged;
        now.iter().zip(before).all(|(now, before)| *now >= before + CALLS_BETWEEN)
    };
    while !is_done() {
        sleep(CALL_INTERVAL).await;
    }
    Ok(())
}

/// Waits until the primary knows a standby that has a whole restore point.
async fn await_standby(primary: &NodeClient) -> Result<(), DrillError> {
    let mut admin = primary.admin.clone();
    loop {
        match admin.get_backup_status(GetBackupStatusRequest {}).await {
            Ok(status) if status.get_ref().standbys.iter().any(|s| s.manifest > 0) => return Ok(()),
            Err(status) if !is_retried(&status) => {
                return Err(call_failed("reading the backup status")(status));
            }
            _ => sleep(CALL_INTERVAL * 4).await,
        }
    }
}

/// How often a caller's workflow has each signal.
async fn signals(site: &NodeClient, caller: usize) -> Result<HashMap<String, usize>, DrillError> {
    let execution = WorkflowExecution { workflow_id: workflow_id(caller), run_id: String::new() };
    let (mut pager, mut counts) = (HistoryPager::new(NAMESPACE, execution, 0), HashMap::new());
    let call = |request| async move {
        site.api.clone().get_workflow_execution_history(request).await.map(|r| r.into_inner())
    };
    while !pager.is_done() {
        let page = match pager.forward(call).await {
            Err(status) if status.code() == Code::NotFound => break,
            page => page.map_err(call_failed("a history"))?,
        };
        for event in page.unwrap_or_default() {
            if let Some(Attributes::WorkflowExecutionSignaledEventAttributes(signal)) =
                event.attributes
            {
                *counts.entry(signal.signal_name).or_default() += 1;
            }
        }
    }
    Ok(counts)
}

/// Checks a site's histories, and returns the number of acknowledged signals.
async fn verify(
    (name, site): (&'static str, &NodeClient),
    acknowledged: [usize; CALLERS],
) -> Result<usize, DrillError> {
    let (mut lost, mut repeated) = (0, 0);
    for (caller, count) in acknowledged.into_iter().enumerate() {
        let found = signals(site, caller).await?;
        lost += (0..count).filter(|n| !found.contains_key(&n.to_string())).count();
        repeated += found.values().filter(|times| **times > 1).count();
    }
    if lost + repeated > 0 {
        return Err(DrillError::Broken { site: name, lost, repeated });
    }
    Ok(acknowledged.iter().sum())
}

async fn switch_twice(sites: &[NodeClient], log: &RefCell<CallLog>) -> Result<(), DrillError> {
    step("sending the first requests", await_calls(log)).await?;
    for (from, to) in [(0, 1), (1, 0)] {
        step("waiting for the standby", await_standby(&sites[from])).await?;
        log.borrow_mut().longest = Duration::ZERO;
        let mut admin = sites[from].admin.clone();
        let switch = async {
            let reply = admin.switch_over(SwitchOverRequest::default()).await;
            reply.map_err(call_failed("the switch-over"))
        };
        step("the switch-over", switch).await?;
        step("sending requests after the switchover", await_calls(log)).await?;
        let CallLog { acknowledged, longest } = *log.borrow();
        let count =
            step("verifying the signals", verify((SITES[to], &sites[to]), acknowledged)).await?;
        println(&format!(
            "  {} -> {}: clients waited {:.1} s at most. {} has all {count} acknowledged signals, each once.",
            SITES[from],
            SITES[to],
            longest.as_secs_f64(),
            SITES[to],
        ));
    }
    Ok(())
}

/// Runs the drill on new sites. The callers use `front`, the address that follows the primary.
pub(super) async fn run(front: SocketAddr, sites: &[SiteAddresses]) -> Result<(), DrillError> {
    let connect =
        async |address| NodeClient::connect(1, address, None).await.map_err(DrillError::Connect);
    let sites = try_join_all(sites.iter().map(|site| connect(site.grpc))).await?;
    println(&format!(
        "\nSwitchover drill: {CALLERS} clients send signals to {front}, while the primary hands over to its \
         standby and back.\n"
    ));
    let (front, log) = (connect(front).await?, RefCell::default());
    tokio::select! {
        outcome = switch_twice(&sites, &log) => outcome?,
        Err(error) = try_join_all((0..CALLERS).map(|caller| call(&front, caller, &log))) => return Err(error),
    }
    println("\nNothing was lost. The clients retried UNAVAILABLE, as SDKs do, and no call failed.");
    Ok(())
}
