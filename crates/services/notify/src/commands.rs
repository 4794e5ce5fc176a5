//! Adds, lists and tests subscriptions, for the admin service. No error and no list repeats a URL.

use std::collections::BTreeSet;

use everspan_admin_api as admin;
use everspan_clock::now;
use everspan_meta::{Namespace, SubscriptionChange, type_name};
use everspan_outbound::{HttpTarget, PolicyError};
use everspan_proto::enums::IndexedValueType;
use everspan_types::{
    Error, NamespaceId, Result,
    notification::{
        DeliveryRecord, Notification, NotificationFormat, NotificationSubject, NotifyOn,
        ReceiverCredentials, Subscription,
    },
};
use futures::future::join_all;
use ring::rand::{SecureRandom, SystemRandom};
use url::Url;
use uuid::Uuid;

use crate::{
    filter,
    notifier::{Notifier, is_disabled},
    queues::{self, SubscriptionQueueReport},
    webhook::{self, rfc3339},
};

const URL_BYTES_MAX: usize = 2_048;
const FILTER_BYTES_MAX: usize = 1_024;
const NAME_BYTES_MAX: usize = 64;
const DISABLED: &str = "the receiver responded with 410 Gone; a successful test resumes delivery";

fn events(names: &[String]) -> Result<BTreeSet<NotifyOn>> {
    let found = names.iter().map(|name| NotifyOn::ALL.into_iter().find(|on| on.name() == name));
    found.collect::<Option<BTreeSet<_>>>().filter(|all| !all.is_empty()).ok_or_else(|| {
        let known = NotifyOn::ALL.map(NotifyOn::name).join(", ");
        Error::invalid(format!("choose one or more of these events: {known}"))
    })
}

fn format(name: &str, url: &Url) -> Result<NotificationFormat> {
    match (name, url.host_str()) {
        ("slack", _) | ("", Some("hooks.slack.com")) => Ok(NotificationFormat::Slack),
        ("webhook" | "", _) => Ok(NotificationFormat::Webhook),
        _ => Err(Error::invalid("the format is webhook or slack")),
    }
}

fn check_name(name: &str) -> Result<()> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if name.len() > NAME_BYTES_MAX || name.starts_with('-') || !name.chars().all(is_allowed) {
        return Err(Error::invalid(format!(
            "a name has up to {NAME_BYTES_MAX} letters, digits, - and _, and does not begin with -"
        )));
    }
    Ok(())
}

fn check_filter(subscription: &Subscription) -> Result<()> {
    let query = filter::parse(subscription, &subscription.filter)?;
    if query.now().is_some() {
        return Err(Error::invalid("the filter of a subscription cannot have NOW()"));
    }
    if let Some(on) =
        subscription.events.iter().find(|on| !query.may_match(filter::status_of(**on)))
    {
        return Err(Error::invalid(format!(
            "the filter never matches a {} workflow: leave out that event, or change the filter",
            on.name()
        )));
    }
    filter::parse(subscription, &filter::narrow_to_subscription(subscription, "WorkflowId != ''"))
        .map(drop)
        .map_err(|_| Error::invalid("the filter must be a condition, without GROUP BY or ORDER BY"))
}

fn delivery(record: DeliveryRecord) -> admin::NotificationDelivery {
    let DeliveryRecord { id, time, event_type, events, duration_ms, is_accepted, outcome } = record;
    let (id, time) = (webhook::message_id(id), rfc3339(time));
    admin::NotificationDelivery { id, time, event_type, events, duration_ms, is_accepted, outcome }
}

impl Notifier {
    fn allowed_url(&self, text: &str) -> Result<Url> {
        if text.len() > URL_BYTES_MAX {
            return Err(Error::invalid(format!("the URL is longer than {URL_BYTES_MAX} bytes")));
        }
        let malformed = || Error::invalid("the URL must be like https://example.com/path");
        let url = Url::parse(text).map_err(|_| malformed())?;
        let target = HttpTarget::of(&url).map_err(|_| malformed())?.to_string();
        match self.client.policy().check_url(&url) {
            Ok(_) => Ok(url),
            Err(special @ PolicyError::Special(_)) => Err(Error::invalid(special.to_string())),
            Err(_) => Err(Error::invalid(format!(
                "the server may not call this address: its operator must add \"{}\" to nexus.allowed_addresses \
                 (EVERSPAN_NEXUS_ALLOWED_ADDRESSES)",
                target.trim_start_matches("https://")
            ))),
        }
    }

    /// Adds a subscription. Only this returns its secret.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT`, and those of [`everspan_meta::MetaHandle::change_subscriptions`].
    pub async fn add(
        &self,
        namespace: &Namespace,
        request: &admin::AddSubscriptionRequest,
        creator: &str,
    ) -> Result<admin::AddedSubscription> {
        let (url, filter) = (self.allowed_url(&request.url)?, request.filter.trim());
        if filter.len() > FILTER_BYTES_MAX {
            return Err(Error::invalid(format!(
                "the filter is longer than {FILTER_BYTES_MAX} bytes"
            )));
        }
        check_name(&request.name)?;
        let format = format(&request.format, &url)?;
        let mut signing_key = [0; 32];
        SystemRandom::new()
            .fill(&mut signing_key)
            .map_err(|_| Error::internal("no random numbers"))?;
        let old = self.meta.snapshot().subscription(namespace.id, &request.name).ok();
        let old = old.filter(|_| request.replace);
        // A Slack subscription has never shown its key.
        let signer = old.as_ref().filter(|old| old.format == NotificationFormat::Webhook);
        let signing_key = signer.map_or(signing_key, |old| old.credentials.signing_key);
        let attribute_types = namespace
            .attributes
            .iter()
            .filter(|(name, _)| filter.contains(name.as_str()))
            .filter_map(|(name, kind)| {
                Some((name.clone(), type_name(IndexedValueType::try_from(*kind).ok()?).to_owned()))
            })
            .collect();
        let new = Subscription {
            id: Uuid::new_v4(),
            namespace: namespace.id,
            name: if request.name.is_empty() { format.name() } else { &request.name }.to_owned(),
            origin: url.origin().ascii_serialization(),
            credentials: ReceiverCredentials { url: url.into(), signing_key },
            format,
            events: events(&request.events)?,
            filter: filter.to_owned(),
            attribute_types,
            cluster_id: self.meta.snapshot().cluster_id,
            created: now(),
            creator: creator.to_owned(),
        };
        check_filter(&new)?;
        let added = admin::AddedSubscription {
            subscription: Some(self.info(&new)),
            secret: if format == NotificationFormat::Webhook && signer.is_none() {
                webhook::secret(&new)
            } else {
                String::new()
            },
            has_links: self.page_url.is_some(),
        };
        if let Some(old) = old {
            let removal = SubscriptionChange::Remove(namespace.id, old.name.clone());
            self.meta.change_subscriptions(removal).await?;
        }
        self.meta.change_subscriptions(SubscriptionChange::Add(Box::new(new))).await?;
        Ok(added)
    }

    fn info(&self, subscription: &Subscription) -> admin::SubscriptionInfo {
        admin::SubscriptionInfo {
            name: subscription.name.clone(),
            origin: subscription.origin.clone(),
            format: subscription.format.name().to_owned(),
            events: subscription.events.iter().map(|on| on.name().to_owned()).collect(),
            filter: subscription.filter.clone(),
            created: rfc3339(subscription.created),
            creator: subscription.creator.clone(),
            pause_reason: self.pause_reason(subscription).unwrap_or_default(),
            ..Default::default()
        }
    }

    async fn status(
        &self,
        subscription: &Subscription,
        report: &SubscriptionQueueReport,
    ) -> admin::SubscriptionInfo {
        let mut info = self.info(subscription);
        info.is_incomplete = report.silent > 0;
        for (_, backlog) in report.backlogs.get(&subscription.id).into_iter().flatten() {
            info.waiting += backlog.waiting;
            info.dropped += backlog.dropped;
        }
        match queues::journal(&self.shards, subscription.id).await {
            Some(all) => {
                if info.pause_reason.is_empty() && is_disabled(&all) {
                    info.pause_reason = DISABLED.into();
                }
                info.deliveries = all.into_iter().rev().map(delivery).collect();
            }
            None => info.is_incomplete = true,
        }
        info
    }

    /// The subscriptions of a namespace, with their backlogs and last deliveries.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the meta group has no leader.
    pub async fn list(
        &self,
        namespace: NamespaceId,
        urls: &[admin::ExpectedUrl],
    ) -> Result<admin::SubscriptionList> {
        let snapshot = self.meta.snapshot_if_led().await?;
        if snapshot.subscriptions_of(namespace).next().is_none() {
            return Ok(admin::SubscriptionList::default());
        }
        let report = queues::collect_report(&self.shards, false).await;
        let requests: Vec<_> =
            snapshot.subscriptions_of(namespace).map(|one| self.status(one, &report)).collect();
        let is_same = |expected: &admin::ExpectedUrl| {
            let stored = snapshot.subscription(namespace, &expected.name).ok();
            let url = Url::parse(&expected.url).ok();
            stored.zip(url).is_some_and(|(stored, url)| stored.credentials.url == url.as_str())
        };
        let url_matches = urls.iter().map(is_same).collect();
        Ok(admin::SubscriptionList { subscriptions: join_all(requests).await, url_matches })
    }

    /// Sends a test event from this node, once.
    ///
    /// # Errors
    /// `NOT_FOUND`, or `FAILED_PRECONDITION` if this cluster sends nothing for the subscription.
    pub async fn test(
        &self,
        namespace: NamespaceId,
        name: &str,
    ) -> Result<admin::NotificationDelivery> {
        let subscription = self.meta.snapshot_if_led().await?.subscription(namespace, name)?;
        let event =
            Notification { id: Uuid::new_v4(), time: now(), subject: NotificationSubject::Test };
        let record = self.post(&subscription, vec![&event]).await?.record;
        queues::record(&self.shards, subscription.id, vec![record.clone()]).await;
        Ok(delivery(record))
    }

    /// Makes a restored cluster send for the subscriptions of its backup. Returns true if it had such.
    ///
    /// # Errors
    /// Those of [`everspan_meta::MetaHandle::change_subscriptions`].
    pub async fn take_over(&self) -> Result<bool> {
        let snapshot = self.meta.snapshot().clone();
        let has_copies = snapshot.subscriptions.values().any(|one| snapshot.is_restored_copy(one));
        if has_copies {
            self.meta.change_subscriptions(SubscriptionChange::TakeOver).await?;
        }
        Ok(has_copies)
    }
}
