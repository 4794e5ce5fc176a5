//! Lets a node serve one reset of a large history at a time. Each holds its whole stored history in memory.

use std::{pin::pin, time::Duration};

use everspan_memory::{Claim, Fill, Pool, budget};
use everspan_meta::Namespace;
use everspan_proto::workflowservice as api;
use everspan_shard::RESET_BYTES_MAX;
use everspan_types::{PerNamespace, Result};
use tokio::{
    sync::Mutex,
    time::{sleep, timeout},
};

use super::{CallContext, Frontend};
use crate::memory::refusal;

/// A history is large from one part in this many of the budget.
const BUDGET_PARTS: usize = 128;
/// Longest wait for a checkpoint of the previous reset's rows. Other calls may keep the tables full for ever.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(2);
const CHECKPOINT_POLL: Duration = Duration::from_millis(10);
/// Time after which the next reset begins anyway, since this one's shard may have no leader.
const TURN_MAX: Duration = Duration::from_secs(5);

static NODE_TURN: Mutex<()> = Mutex::const_new(());
/// Only the first reset of each namespace waits for [`NODE_TURN`], so the namespaces take turns.
static NAMESPACE_TURNS: PerNamespace<Mutex<()>> = PerNamespace::new(Mutex::default);

impl Frontend {
    /// Sends a reset to its shard.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` if its turn does not come in half of the call's time, and those of the shard.
    pub(super) async fn reset_in_turn(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        workflow_id: &str,
        r: api::ResetWorkflowExecutionRequest,
    ) -> Result<api::ResetWorkflowExecutionResponse> {
        let bytes = self.base_history_bytes(cx, namespace, workflow_id, &r).await;
        let mut reset = pin!(async {
            let _memory = budget().force(Claim::new(Pool::Calls, bytes));
            self.send_request(cx, namespace, workflow_id, r).await
        });
        if bytes >= budget().limit() / BUDGET_PARTS {
            let own = NAMESPACE_TURNS.of(namespace.id);
            let turn = async { (own.lock().await, NODE_TURN.lock().await) };
            let _turn = timeout(cx.wait() / 2, turn).await.map_err(|_| refusal())?;
            let _ = timeout(CHECKPOINT_WAIT_MAX.min(cx.wait() / 2), await_checkpoint()).await;
            if let Ok(response) = timeout(TURN_MAX, &mut reset).await {
                return response;
            }
        }
        reset.await
    }

    /// 0 if the shard does not say. The reset itself then reports the error.
    async fn base_history_bytes(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        workflow_id: &str,
        r: &api::ResetWorkflowExecutionRequest,
    ) -> usize {
        let read = || async move {
            let describe = api::DescribeWorkflowExecutionRequest {
                namespace: r.namespace.clone(),
                execution: r.workflow_execution.clone(),
            };
            let run = self.send_request(cx, namespace, workflow_id, describe).await?;
            Ok(run.workflow_execution_info.map_or(0, |info| info.history_size_bytes))
        };
        // With its memo, a description may be as large as a page.
        let bytes =
            timeout(cx.wait() / 2, cx.memory.read((namespace.id, Some(cx.wait())), read)).await;
        bytes
            .ok()
            .and_then(|bytes| usize::try_from(bytes.ok()?).ok())
            .unwrap_or(0)
            .min(RESET_BYTES_MAX)
    }
}

async fn await_checkpoint() {
    while budget().fill(Pool::Tables) >= Fill::Full {
        sleep(CHECKPOINT_POLL).await;
    }
}
