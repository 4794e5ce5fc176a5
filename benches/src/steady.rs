//! Runs one-activity workflows on nodes that a test breaks. It retries everything, and prints each response. It
//! measures nothing: `tests/chaos` compares its output with the histories.

use std::{
    io::Write,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use clap::Args;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::{
    Result,
    load::{self, Load, Scenario, Shared},
};

/// Timeout of a call, after which it is retried.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval of keep-alive pings to a node, and their timeout.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Options of `steady`.
#[derive(Debug, Args)]
pub(crate) struct Steady {
    /// gRPC addresses of the nodes; each gets callers and workers
    #[arg(long = "address", value_name = "HOST:PORT", required = true)]
    addresses: Vec<SocketAddr>,
    /// Time between two starts on a node, in milliseconds
    #[arg(long, default_value_t = 100)]
    pause: u64,
    /// Number of polls for workflow tasks on each node, and also for activities
    #[arg(long, default_value_t = 2)]
    pollers: usize,
}

impl Steady {
    /// Starts workflows until standard input ends, then keeps working until it is killed, so that all
    /// workflows can end. Prints `WORKFLOW-ID RUN-ID` for each start, or the reason for its refusal, and
    /// `end` after the last.
    pub(crate) async fn run(&self) -> Result {
        let shared =
            Arc::new(Shared::new(Load { size: 100, insists: true, ..Load::of(Scenario::Echo) }));
        let (mut workers, mut callers) = (JoinSet::new(), JoinSet::new());
        let is_over = Arc::new(AtomicBool::new(false));
        for (node, address) in self.addresses.iter().enumerate() {
            // A node may vanish without closing its connections.
            let endpoint = Endpoint::from_shared(format!("http://{address}"))?
                .tcp_nodelay(true)
                .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
                .keep_alive_timeout(KEEP_ALIVE_INTERVAL);
            let client = endpoint.connect_lazy();
            for _ in 0..self.pollers {
                workers.spawn(load::work_on_workflows(shared.clone(), client.clone()));
                workers.spawn(load::work_on_activities(shared.clone(), client.clone()));
            }
            let pause = Duration::from_millis(self.pause);
            callers.spawn(call(shared.clone(), client, node, pause, is_over.clone()));
        }
        tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()))
            .await??;
        is_over.store(true, Ordering::Relaxed);
        while let Some(called) = callers.join_next().await {
            called??;
        }
        say("end")?;
        while workers.join_next().await.is_some() {}
        Ok(())
    }
}

/// Starts workflows through one node, one after the other.
async fn call(
    shared: Arc<Shared>,
    client: Channel,
    node: usize,
    pause: Duration,
    is_over: Arc<AtomicBool>,
) -> Result {
    for number in 0_u64.. {
        if is_over.load(Ordering::Relaxed) {
            break;
        }
        let id = format!("{}-{node}-{number}", shared.name);
        let start = shared.start_of(id.clone());
        let told = load::insist(&shared.load, &client, start, Some(CALL_TIMEOUT));
        match told.await {
            Ok(told) => say(&format!("{id} {}", told.run_id))?,
            Err(status) => say(&format!("{id} {status}"))?,
        }
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

/// Prints a line and flushes it.
fn say(line: &str) -> Result {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}
