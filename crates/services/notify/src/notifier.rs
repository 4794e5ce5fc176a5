//! Decides whether the cluster may send, and makes one request.

use std::time::{Duration, Instant};

use everspan_meta::MetaHandle;
use everspan_outbound::{Error as HttpError, HttpClient, retry_after};
use everspan_shard::Shards;
use everspan_types::{
    Error, Result,
    link_template::LinkTemplates,
    notification::{
        DeliveryRecord, Notification, NotificationFormat, NotificationSubject, Subscription,
    },
};
use http::StatusCode;
use url::Url;

use crate::{links::PageLinks, metrics, slack, webhook};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

/// A node's access to notifications. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Notifier {
    pub meta: MetaHandle,
    pub shards: Shards,
    pub client: HttpClient,
    /// Where browsers reach the HTTP port, for links.
    pub page_url: Option<Url>,
    /// How long a task waits before its queue counts as without workers.
    pub unpolled_task_wait_max: Duration,
}

pub(crate) struct PostOutcome {
    pub(crate) record: DeliveryRecord,
    /// The pause that the receiver asked for, or zero.
    pub(crate) retry_after: Duration,
    /// See [`is_receiver_alive`].
    pub(crate) is_alive: bool,
    /// True if the receiver found the body invalid or too large.
    pub(crate) is_rejected: bool,
}

pub(crate) fn is_gone(record: &DeliveryRecord) -> bool {
    record.outcome.starts_with("HTTP 410")
}

/// True if the receiver has responded with 410 Gone, and has accepted nothing since. `journal` is oldest first.
pub(crate) fn is_disabled(journal: &[DeliveryRecord]) -> bool {
    journal.iter().rev().take_while(|record| !record.is_accepted).any(is_gone)
}

/// True if the receiver has accepted the event, or objects only to its content. It may well accept the next one.
fn is_receiver_alive(status: StatusCode) -> bool {
    status.is_success() || matches!(status.as_u16(), 400 | 409 | 413 | 422)
}

impl Notifier {
    /// Why this cluster sends nothing for a subscription now.
    pub(crate) fn pause_reason(&self, subscription: &Subscription) -> Option<String> {
        let snapshot = self.meta.snapshot();
        let mode = snapshot.mode_at(everspan_clock::unskipped_time);
        let rules = snapshot.mode_of(subscription.namespace).rules();
        if !mode.takes_changes() {
            Some(snapshot.reason(mode).unwrap_or_default())
        } else if snapshot.is_restored_copy(subscription) {
            Some(
                "this cluster is a restored copy, and sends only after `everspan cluster promote`"
                    .into(),
            )
        } else if !rules.exists || !rules.advances {
            Some("the namespace is deleted".into())
        } else {
            None
        }
    }

    /// Posts one event, or many to Slack. It fails only if it may not send.
    pub(crate) async fn post(
        &self,
        subscription: &Subscription,
        events: Vec<&Notification>,
    ) -> Result<PostOutcome> {
        if let Some(reason) = self.pause_reason(subscription) {
            return Err(Error::FailedPrecondition(reason));
        }
        let first = *events.first().ok_or_else(|| Error::internal("a message without events"))?;
        let url = Url::parse(&subscription.credentials.url)
            .map_err(|e| Error::internal(e.to_string()))?;
        let links = PageLinks {
            page_url: self.page_url.clone(),
            namespace: self.namespace_name(subscription),
            templates: self.link_templates(subscription),
        };
        let body = match subscription.format {
            NotificationFormat::Webhook => webhook::body(subscription, &links, first),
            NotificationFormat::Slack => slack::body(subscription, &links, &events),
        };
        // Receivers compare the time with their own clocks, which skip nothing.
        let (time, began) = (everspan_clock::unskipped_time(), Instant::now());
        let headers = webhook::headers(subscription, first.id, time, &body);
        let response =
            self.client.post(&url, headers, body.into(), RESPONSE_BYTES_MAX, REQUEST_TIMEOUT).await;
        let record = DeliveryRecord {
            id: first.id,
            time,
            event_type: webhook::event_type(first),
            events: events.len() as u64,
            duration_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
            is_accepted: response.as_ref().is_ok_and(|response| response.status().is_success()),
            // Never the body: it may repeat the URL, or come from a service that the tenant cannot reach.
            outcome: match &response {
                Ok(response) => format!("HTTP {}", response.status()),
                Err(HttpError::Refused(_)) => "nexus.allowed_addresses does not allow it".into(),
                Err(error) => error.to_string(),
            },
        };
        metrics::count(if record.is_accepted { "delivered" } else { "failed" }, record.events);
        for event in events {
            if let (true, NotificationSubject::Gap(gap)) = (record.is_accepted, &event.subject) {
                metrics::count("dropped", gap.count);
            }
        }
        let is_alive = response.as_ref().is_ok_and(|response| is_receiver_alive(response.status()));
        let is_rejected =
            response.as_ref().is_ok_and(|r| matches!(r.status().as_u16(), 400 | 413 | 422));
        let retry_after = response.map(|r| retry_after(r.headers())).unwrap_or_default();
        Ok(PostOutcome { record, retry_after, is_alive, is_rejected })
    }

    fn link_templates(&self, subscription: &Subscription) -> LinkTemplates {
        let snapshot = self.meta.snapshot();
        let namespace = snapshot.by_id.get(&subscription.namespace);
        namespace.map(|found| LinkTemplates::from_data(&found.data)).unwrap_or_default()
    }

    pub(crate) fn namespace_name(&self, subscription: &Subscription) -> String {
        let snapshot = self.meta.snapshot();
        snapshot
            .by_id
            .get(&subscription.namespace)
            .map(|found| found.name.clone())
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notification_receiver_that_rejects_an_event_still_counts_as_reachable() {
        let is_alive = |code| StatusCode::from_u16(code).is_ok_and(is_receiver_alive);
        assert!([200, 204, 400, 409, 413, 422].into_iter().all(is_alive));
        assert!(![302, 401, 404, 429, 500, 503].into_iter().any(is_alive));
    }
}
