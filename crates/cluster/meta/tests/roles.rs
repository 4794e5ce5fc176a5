//! Changes of the role, and the rows of a standby that follows.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_meta::{
    ApiKey, ClusterRole, Meta, OtherCluster, StandbyProgress, TimelineEpoch, with_explicit_slots,
};
use everspan_storage::Batch;
use everspan_types::{NamespaceId, ShardId, SlotMap, Time};
use uuid::Uuid;

/// Metadata, and the rows written for it.
#[derive(Default)]
struct Stored {
    meta: Meta,
    rows: BTreeMap<Bytes, Bytes>,
}

impl Stored {
    fn change(&mut self, change: impl FnOnce(&mut Meta) -> everspan_types::Result<Batch>) -> usize {
        let ops = change(&mut self.meta).unwrap().ops;
        let count = ops.len();
        for (key, value) in ops {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        let read = Meta::load(&Vec::from_iter(self.rows.clone())).unwrap();
        assert_eq!(format!("{:?}", read.snapshot()), format!("{:?}", self.meta.snapshot()));
        count
    }

    fn set_role(&mut self, after: ClusterRole) {
        let before = self.meta.snapshot().role.clone();
        self.change(|meta| meta.set_role(&before, after));
    }

    fn backed_up(&self) -> Vec<(Bytes, Bytes)> {
        self.rows.clone().into_iter().filter(|(key, _)| key != "j").collect()
    }

    fn follow(&mut self, follower: u64, primary: &Stored) -> usize {
        let own = self.backed_up();
        self.change(|meta| meta.replace_rows(follower, &primary.backed_up(), own))
    }

    fn keys(&self) -> Vec<String> {
        self.meta.snapshot().api_keys.keys().cloned().collect()
    }
}

fn id(number: u128) -> NamespaceId {
    NamespaceId(Uuid::from_u128(number))
}

fn key(id: &str, namespace: Option<NamespaceId>) -> ApiKey {
    ApiKey {
        id: id.into(),
        hash: [7; 32],
        namespace,
        role: "write".into(),
        description: String::new(),
        issuer: String::new(),
        created: Time::ZERO,
        expires: None,
    }
}

fn standby() -> ClusterRole {
    ClusterRole::Standby {
        timeline: None,
        applied: 0,
        taken_at: Time::ZERO,
        primary: OtherCluster::default(),
        progress: StandbyProgress::default(),
    }
}

#[test]
fn role_change_is_refused_for_a_stale_role_or_an_unfinished_restore() {
    let (mut meta, primary) = (Meta::default(), ClusterRole::default());
    assert!(!meta.snapshot().has_stored_role());
    meta.set_role(&primary, ClusterRole::Frozen).unwrap();
    assert!(meta.set_role(&primary, ClusterRole::Frozen).unwrap().is_empty());
    assert!(meta.set_role(&primary, standby()).is_err());
    meta.begin_restore(Uuid::nil(), BTreeMap::new()).unwrap();
    assert!(meta.set_role(&ClusterRole::Frozen, primary.clone()).is_err(), "it is unfinished");
    meta.end_restore(Uuid::nil(), &[]).unwrap();
    assert_eq!((&meta.snapshot().role, meta.snapshot().role_number), (&ClusterRole::Frozen, 1));
    meta.set_role(&ClusterRole::Frozen, primary).unwrap();
    assert_eq!(meta.snapshot().role_number, 2);
}

#[test]
fn standby_mirrors_primary_metadata_and_keeps_its_own_api_keys() {
    let (mut primary, mut other) = (Stored::default(), Stored::default());
    primary.change(|meta| meta.ensure(id(1), "default"));
    primary.change(|meta| meta.create_api_key(key("theirs", None)));
    other.change(|meta| meta.ensure(id(2), "default"));
    other.change(|meta| meta.ensure(id(3), "only-here"));
    other.change(|meta| meta.create_api_key(key("early", Some(id(2)))));
    assert!(other.meta.replace_rows(1, &[], Vec::new()).is_err(), "it is a primary");
    other.set_role(standby());
    other.follow(5, &primary);
    other.change(|meta| meta.create_api_key(key("late", None)));
    assert_eq!(other.follow(5, &primary), 0, "nothing differs");
    assert_eq!(other.meta.snapshot().by_id.keys().collect::<Vec<_>>(), [&id(1)]);
    assert_eq!(other.meta.snapshot().api_keys["early"].namespace, Some(id(1)));
    assert!(other.meta.revoke_api_key("theirs").is_err());
    assert!(other.meta.replace_rows(4, &[], Vec::new()).is_err(), "a deposed follower");
    primary.change(|meta| meta.revoke_api_key("theirs"));
    other.follow(6, &primary);
    assert_eq!(other.keys(), ["early", "late"]);

    // Once it has been the primary, its successor decides on all keys.
    let writes = Some(TimelineEpoch { timeline: Uuid::nil(), epoch: 2 });
    other.set_role(ClusterRole::Primary { writes });
    other.set_role(standby());
    other.follow(7, &primary);
    assert_eq!(other.backed_up(), primary.backed_up());
}

#[test]
fn backup_with_another_initial_shard_count_gets_an_explicit_hash_slot_map() {
    let rows = with_explicit_slots(Vec::new(), 4).unwrap();
    let map = Meta::load(&rows).unwrap().snapshot().slots.clone().unwrap();
    assert_eq!(map.by_shard(), SlotMap::initial(4).by_shard());
    assert!(map.version > 0 && map.slots(ShardId(5)).is_empty());
}

#[test]
fn recreating_a_shard_resets_the_standbys_applied_restore_point() {
    let mut standby = Stored::default();
    standby.change(|meta| meta.join(2, Uuid::from_u128(2), "two:1", None));
    standby.set_role(ClusterRole::Standby {
        timeline: Some(Uuid::from_u128(1)),
        applied: 7,
        taken_at: Time::from_millis(7),
        primary: OtherCluster::default(),
        progress: StandbyProgress::default(),
    });
    standby.change(|meta| meta.renew(Time::ZERO, 1, ShardId(1), &[1], &[2]));
    assert!(matches!(standby.meta.snapshot().role, ClusterRole::Standby { applied: 0, .. }));
}
