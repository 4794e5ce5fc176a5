//! Sends a call to a local replica, with fair scheduling between namespaces: see [`crate::turns`].

use std::{sync::Arc, time::Duration};

use actix::Addr;
use everspan_clock::monotonic_time;
use everspan_types::Result;
use tokio::{sync::oneshot, time::timeout};

use crate::{
    actors::{Caller, ShardActor},
    call::Request,
    replica::{
        attempts::refusal_of_attempt,
        message::{Input, ShardRequest, ShardResponse},
    },
    turns::{CallTimes, TurnTicket, Turns},
};

/// Longest time that a call counts as in progress for fair scheduling. Calls to a shard that cannot commit must not
/// hold up those to other shards.
const TURN_MAX: Duration = Duration::from_millis(50);

/// Waits until fair scheduling admits the call, sends it, and waits for its answer. Returns none if the replica is
/// gone.
pub(super) async fn call_in_turn(
    turns: &Turns,
    addr: &Addr<ShardActor>,
    request: Request,
) -> Option<Result<ShardResponse>> {
    let turn = match turns.take(request.namespace, request.call.encoded_len()).await {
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
    } else {
        let (sent, times) = (monotonic_time(), Arc::<CallTimes>::default());
        send(TurnTicket::Timed(times.clone()));
        let early = timeout(TURN_MAX, &mut answer).await;
        turn.end(sent, &times);
        if let Ok(answer) = early {
            return answer.ok();
        }
    }
    answer.await.ok()
}
