//! Sends a call to a local replica or to another node, with fair scheduling between namespaces: see [`crate::turns`].

use std::{pin::pin, sync::Arc, time::Duration};

use actix::Addr;
use everspan_clock::monotonic_time;
use everspan_types::Result;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    actors::{Caller, ShardActor},
    call::Request,
    node::client::time_left,
    replica::{
        attempts::refusal_of_attempt,
        message::{Input, ShardRequest, ShardResponse},
    },
    turns::{CallTimes, CallTurn, NewWork, TurnTicket, Turns, WorkerShares},
};

/// Longest time that a call counts as in progress for fair scheduling. Calls to a shard that cannot commit must not
/// hold up those to other shards.
const TURN_MAX: Duration = Duration::from_millis(50);
/// Longest time that new work counts as in progress while it waits in a mailbox. A busy thread must slow down
/// admissions, but a blocked one must not stop them.
const UNRECEIVED_TURN_MAX: Duration = Duration::from_secs(1);

/// Waits until fair scheduling admits the call, sends it, and waits for its answer. Returns none if the replica is
/// gone.
pub(super) async fn call_in_turn(
    turns: &Turns,
    shares: &Arc<WorkerShares>,
    addr: &Addr<ShardActor>,
    request: Request,
) -> Option<Result<ShardResponse>> {
    let is_new_work = request.is_new_work();
    let (namespace, is_of_worker) = (request.namespace, request.call.rpc().finishes_work());
    let turn = match take_turn(turns, shares, &request).await {
        Ok(turn) => turn,
        Err(refusal) => return Some(Err(refusal_of_attempt(&request, refusal))),
    };
    let (waits, (reply, mut answer)) = (request.call.waits(), oneshot::channel());
    let send = |ticket| {
        let caller = Caller::InTurn(reply, ticket).with_spans();
        addr.do_send(Input::Request(ShardRequest::Call(request), caller));
    };
    if waits {
        send(TurnTicket::UntilReceived(Some(Box::new(turn))));
        return answer.await.ok();
    }
    let (sent, times) = (monotonic_time(), Arc::<CallTimes>::default());
    send(TurnTicket::Timed(times.clone()));
    let mut early = timeout(TURN_MAX, &mut answer).await;
    while early.is_err()
        && is_new_work
        && !times.is_received()
        && monotonic_time() < sent + UNRECEIVED_TURN_MAX
    {
        early = timeout(TURN_MAX, &mut answer).await;
    }
    turn.end(sent, &times);
    let answer = match early {
        Ok(answer) => answer,
        Err(_) => answer.await,
    };
    if is_of_worker {
        shares.record_call(namespace, sent, &times);
    }
    answer.ok()
}

/// Sends a worker's call at once, and records how long it waits for threads. Returns none if the replica is gone.
pub(super) async fn call_timed(
    shares: &WorkerShares,
    addr: &Addr<ShardActor>,
    request: Request,
) -> Option<Result<ShardResponse>> {
    let (namespace, (reply, answer)) = (request.namespace, oneshot::channel());
    let (sent, times) = (monotonic_time(), Arc::<CallTimes>::default());
    let caller = Caller::InTurn(reply, TurnTicket::Timed(times.clone())).with_spans();
    addr.do_send(Input::Request(ShardRequest::Call(request), caller));
    let answer = answer.await.ok();
    shares.record_call(namespace, sent, &times);
    answer
}

async fn take_turn(
    turns: &Turns,
    shares: &Arc<WorkerShares>,
    request: &Request,
) -> Result<CallTurn> {
    let work =
        || NewWork::of(request.connection().unwrap_or_default(), time_left(request.deadline));
    let is_new_work = request.is_new_work();
    if is_new_work {
        shares.pace(request.namespace, work).await?;
    }
    turns.take(request.namespace, request.call.encoded_len(), is_new_work.then(work)).await
}

/// Waits until new work may be forwarded, and then awaits `forward`. Forwarding costs this node about as much as reading
/// the request, so a flood can overload it although the leaders keep up.
pub(super) async fn forward_in_turn<T>(
    turns: &Turns,
    shares: &Arc<WorkerShares>,
    request: &Request,
    forward: impl Future<Output = Result<T>>,
) -> Result<T> {
    let turn = take_turn(turns, shares, request).await?;
    let (sent, mut forward) = (monotonic_time(), pin!(forward));
    let early = timeout(TURN_MAX, &mut forward).await;
    turn.end_after(Duration::ZERO, monotonic_time().saturating_sub(sent));
    match early {
        Ok(answer) => answer,
        Err(_) => forward.await,
    }
}
