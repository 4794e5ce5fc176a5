//! Answers requests of other nodes to this node's replicas.

use std::time::Duration;

use bytes::Bytes;
use everspan_broker::StartError;
use everspan_clock::now;
use everspan_peers::RawAnswer;
use everspan_types::{Error, Offer, Poller, Result, StartedTask, wire};

use crate::{
    actors::Caller,
    node::{
        client::Shards,
        wire::{ShardQuestion, answer_bytes},
    },
    replica::message::{Input, ShardRequest},
    summaries::{queue_sums::BacklogSurvey, stuck::StuckFacts},
};

/// Longest wait for the log's thread, whose disk may hang. The requesting node waits a little longer.
const NOTE_WAIT: Duration = Duration::from_millis(800);

impl Shards {
    /// The task that a poll through another node's broker took from a shard with a replica here, and how long ago.
    pub(crate) async fn locally_started_task(&self, poll: &str) -> Option<(Duration, Offer)> {
        let note = self.log().find_note(Bytes::copy_from_slice(poll.as_bytes()));
        let note = tokio::time::timeout(NOTE_WAIT, note).await.ok().flatten();
        let followed = note.and_then(|(age, offer)| Some((age, wire::from_bytes(&offer).ok()?)));
        let led = self.taken_tasks().lock().get(now(), poll);
        led.into_iter().chain(followed).min_by_key(|(age, _)| *age)
    }

    /// Answers a request from another node.
    ///
    /// # Errors
    /// If the bytes are not a valid request.
    pub async fn answer(&self, question: Bytes) -> RawAnswer {
        let question: ShardQuestion = wire::from_bytes(&question)?;
        Ok(match question {
            ShardQuestion::Start { offer, poller } => self.start_for(offer, poller).await,
            ShardQuestion::StartBy { offer, poller, sdk } => {
                self.start_for(offer, Poller { sdk, ..poller }).await
            }
            ShardQuestion::StartAs { offer, poller, sdk, principal } => {
                let principal = Some(principal.into());
                self.start_for(offer, Poller { sdk, principal, ..poller }).await
            }
            ShardQuestion::StartControlled { offer, poller } => {
                self.start_for(offer, (*poller).into()).await
            }
            ShardQuestion::Taken { poll } => {
                wire::to_bytes(&Ok::<_, Error>(self.locally_started_task(&poll).await))
            }
            ShardQuestion::Standings => {
                wire::to_bytes(&Ok::<_, Error>(self.local_statuses().await))
            }
            ShardQuestion::Loads => wire::to_bytes(&Ok::<_, Error>(self.local_loads())),
            ShardQuestion::Sizes => wire::to_bytes(&Ok::<_, Error>(self.local_sizes())),
            ShardQuestion::Usage { place } => {
                wire::to_bytes(&Ok::<_, Error>(self.tally().since(place)))
            }
            ShardQuestion::UsageChanged { node } => {
                self.on_usage_changed(node).await;
                wire::to_bytes(&Ok::<_, Error>(()))
            }
            ShardQuestion::HandOver { shard, to } => {
                wire::to_bytes(&self.hand_over_one(shard, to).await)
            }
            ShardQuestion::StickyUnavailable { offer } => {
                if let Some(addr) = self.addr(offer.shard) {
                    addr.do_send(Input::Request(
                        ShardRequest::StickyUnavailable(offer),
                        Caller::Detached,
                    ));
                }
                wire::to_bytes(&Ok::<_, Error>(()))
            }
            ShardQuestion::Stuck { shard, namespace } => {
                let facts =
                    self.request_local::<StuckFacts>(shard, ShardRequest::Stuck(namespace)).await;
                wire::to_bytes(&facts.map(|facts| facts.into_survey().report))
            }
            ShardQuestion::SurveyStuck { shard, namespace } => {
                let facts =
                    self.request_local::<StuckFacts>(shard, ShardRequest::Stuck(namespace)).await;
                wire::to_bytes(&facts.map(StuckFacts::into_survey))
            }
            ShardQuestion::StuckOverlaps { shard, namespace } => {
                let facts =
                    self.request_local::<StuckFacts>(shard, ShardRequest::Stuck(namespace)).await;
                wire::to_bytes(&facts.map(|mut facts| {
                    let overlaps = facts.overlaps.take();
                    (facts, overlaps)
                }))
            }
            ShardQuestion::StuckErrors { shard, namespace } => {
                let facts =
                    self.request_local::<StuckFacts>(shard, ShardRequest::Stuck(namespace)).await;
                wire::to_bytes(&facts.map(StuckFacts::into_sent))
            }
            ShardQuestion::Backlogs { shard, namespace } => {
                let survey = self
                    .request_local::<BacklogSurvey>(shard, ShardRequest::Backlogs(Some(namespace)))
                    .await;
                wire::to_bytes(&survey.map(|survey| survey.queues))
            }
            ShardQuestion::MergedList { shards, namespace, query, after, limit } => {
                let limit = usize::try_from(limit).unwrap_or(usize::MAX);
                let page = self.list_local(&shards, namespace, query.into(), after, limit);
                wire::to_bytes(&Box::pin(page).await)
            }
            ShardQuestion::SortedMergedList { shards, list } => {
                let call = list.call();
                let page =
                    self.list_local(&shards, call.namespace, call.query, call.after, call.limit);
                wire::to_bytes(&Box::pin(page).await)
            }
            ShardQuestion::SurveyLogs { kept } => {
                wire::to_bytes(&Ok::<_, Error>(self.survey_local(kept).await))
            }
            ShardQuestion::Hold { steps } => {
                wire::to_bytes(&Ok::<_, Error>(self.hold_local(steps).await))
            }
            ShardQuestion::LogRows { shard, after, last } => {
                let me = self.routes().peers().me();
                wire::to_bytes(&Box::pin(self.read_rows_on(me, shard, after, last)).await)
            }
            question => {
                let answer = match question.into_request(now()) {
                    Ok((shard, what)) => self.answer_of(shard, what).await,
                    Err(error) => Err(error),
                };
                answer_bytes(answer)
            }
        })
    }

    /// Starts a task for a poll through another node's broker.
    async fn start_for(&self, offer: Offer, poller: Poller) -> Bytes {
        let (shard, poll) = (offer.shard, poller.request_id.clone());
        // Recorded before the commit, since the requesting node may fail at any moment.
        self.taken_tasks().lock().add(now(), poll.clone(), offer.clone());
        let started: Result<std::result::Result<StartedTask, StartError>> =
            self.request_local(shard, ShardRequest::Start { offer, poller }).await;
        if matches!(started, Ok(Err(StartError::Stale | StartError::Elsewhere(_)))) {
            self.taken_tasks().lock().forget(&poll);
        }
        wire::to_bytes(&self.routes().started(shard, started))
    }
}
