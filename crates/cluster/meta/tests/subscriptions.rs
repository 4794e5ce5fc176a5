//! The rows of subscriptions.

#![allow(clippy::unwrap_used)]

use everspan_meta::{Change, Meta, SubscriptionChange};
use everspan_types::{
    NamespaceId, Time,
    golden::{MessageSamples, RecordKind},
    notification::{NotificationFormat, NotifyOn, ReceiverCredentials, Subscription},
};
use uuid::Uuid;

const SHOP: NamespaceId = NamespaceId(Uuid::from_u128(1));

fn add() -> SubscriptionChange {
    let url = "https://example.com/token".into();
    SubscriptionChange::Add(Box::new(Subscription {
        id: Uuid::from_u128(2),
        namespace: SHOP,
        name: "on-call".into(),
        origin: "https://example.com".into(),
        credentials: ReceiverCredentials { url, signing_key: [7; 32] },
        format: NotificationFormat::Slack,
        events: NotifyOn::ALL.into(),
        filter: "Tier = 1".into(),
        attribute_types: [("Tier".into(), "Int".into())].into(),
        cluster_id: Uuid::from_u128(3),
        created: Time::from_millis(4),
        creator: "ann".into(),
    }))
}

#[test]
fn purging_a_namespace_removes_its_subscriptions() {
    let mut meta = Meta::default();
    meta.ensure(SHOP, "shop").unwrap();
    let (key, _) = meta.change_subscriptions(add()).unwrap().ops.remove(0);
    assert!(!format!("{meta:?}").contains("/token"));
    meta.delete(SHOP, Time::ZERO).unwrap();
    assert!(meta.change_subscriptions(add()).is_err());
    assert!(meta.purge(SHOP, Time::ZERO).unwrap().ops.contains(&(key, None)));
    assert!(meta.snapshot().subscriptions.is_empty());
}

#[test]
fn golden_notification_subscription_encoding_is_unchanged() {
    let (mut meta, manifest_dir) = (Meta::default(), env!("CARGO_MANIFEST_DIR"));
    meta.ensure(SHOP, "shop").unwrap();
    let ops = meta.change_subscriptions(add()).unwrap().ops;
    let rows: Vec<_> = ops.into_iter().map(|(k, v)| (k.to_vec(), v.unwrap().to_vec())).collect();
    let found = |meta: Meta| meta.snapshot().subscription(SHOP, "on-call").unwrap();
    let kind = RecordKind { manifest_dir, name: "meta-subscriptions", version: rows[0].1[0] };
    kind.check(&found(meta), &rows, |rows| {
        let rows: Vec<_> = rows.iter().map(|(k, v)| (k.clone().into(), v.clone().into())).collect();
        Meta::load(&rows).map(found)
    });
    let remove = SubscriptionChange::Remove(SHOP, "on-call".into());
    let changes = [add(), remove, SubscriptionChange::TakeOver].map(Change::Subscriptions);
    MessageSamples::default().and(changes).check(manifest_dir, "subscription-changes");
}
