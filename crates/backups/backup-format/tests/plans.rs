//! Plans over random timelines: with gaps, new snapshots, added shards, and take-overs that skip manifests.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use bytes::Bytes;
use everspan_backup_format::{
    Manifest, ManifestKind, PlanError, Planner, RangeCheck, RestorePlan, SegmentPart,
    ShardPosition, ShardSnapshot, Writer,
};
use everspan_base::{ShardId, Time};
use proptest::{prelude::*, test_runner::RngSeed};
use uuid::Uuid;

/// A shard's rows are the numbers of all its changes, in order. A part holds one.
type Rows = Vec<u64>;

#[derive(Clone, Debug)]
enum Event {
    Changes(Vec<usize>),
    Gap(usize),
    NewSnapshot(usize),
    AddShard,
    /// A standby goes on from this many manifests back.
    TakeOver(usize),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        12 => prop::collection::vec(0..8_usize, 0..5).prop_map(Event::Changes),
        1 => (0..8_usize).prop_map(Event::Gap),
        5 => (0..8_usize).prop_map(Event::NewSnapshot),
        1 => Just(Event::AddShard),
        1 => (0..3_usize).prop_map(Event::TakeOver),
    ];
    prop::collection::vec(event, 1..40)
}

#[derive(Default)]
struct Model {
    manifests: BTreeMap<u64, Manifest>,
    truth: BTreeMap<u64, Vec<Rows>>,
    snapshots: BTreeMap<String, Rows>,
    segments: BTreeMap<String, Vec<SegmentPart>>,
}

impl Model {
    fn of(events: &[Event]) -> Self {
        let writer = Writer {
            cluster_id: Uuid::nil(),
            name: String::new(),
            address: String::new(),
            version: String::new(),
        };
        let mut next = Manifest {
            timeline: Uuid::nil(),
            number: 0,
            previous: 0,
            epoch: 1,
            writer,
            kind: ManifestKind::Cut,
            taken_at: Time::ZERO,
            protocol: 12,
            founded_shards: 1,
            meta: String::new(),
            shards: Vec::new(),
            segments: Vec::new(),
        };
        let (mut model, mut rows, mut change) = (Self::default(), Vec::<Rows>::new(), 0_u64);
        for (number, event) in (1..).zip([Event::AddShard, Event::AddShard].iter().chain(events)) {
            (next.number, next.previous, next.segments) = (number, number - 1, Vec::new());
            let count = rows.len();
            let snapshot = |name: String, parts, after| {
                Some(ShardSnapshot { name, parts, bytes: 0, began_at: Time::ZERO, after })
            };
            let mut changed = Vec::new();
            match event {
                Event::Changes(shards) => changed.extend(shards.iter().map(|at| at % count)),
                Event::Gap(at) => {
                    change += 1;
                    rows[at % count].push(change);
                    let shard = &mut next.shards[at % count];
                    (shard.index, shard.continuous_since, shard.snapshot) =
                        (change % 7, number, None);
                }
                Event::NewSnapshot(at) => {
                    model.snapshots.insert(number.to_string(), rows[at % count].clone());
                    next.shards[at % count].snapshot = snapshot(number.to_string(), 1, number - 1);
                    changed.push(at % count);
                }
                Event::AddShard => {
                    rows.push(Rows::new());
                    next.shards.push(ShardPosition {
                        shard: ShardId(u32::try_from(count).unwrap() + 1),
                        index: 0,
                        fingerprint: 0,
                        continuous_since: number - 1,
                        snapshot: snapshot(String::new(), 0, number - 1),
                        changed_bytes: 0,
                    });
                    changed.push(count);
                }
                Event::TakeOver(back) => {
                    let previous = (number - 1).saturating_sub(*back as u64).max(1);
                    let (kind, epoch) = (ManifestKind::TakeOver, next.epoch + 1);
                    let applied = model.manifests[&previous].clone();
                    next = Manifest { number, previous, epoch, kind, segments: vec![], ..applied };
                    next.shards.iter_mut().for_each(|shard| shard.index = shard.index * 3 % 11);
                    rows = model.truth[&previous].clone();
                }
            }
            for pair in changed.chunks(2) {
                let name = format!("{number}-{}", next.segments.len());
                for at in pair {
                    change += 1;
                    rows[*at].push(change);
                    let ShardPosition { shard, index, .. } = &mut next.shards[*at];
                    let after = *index;
                    *index += 1 + change % 3;
                    let rows = Bytes::from(change.to_be_bytes().to_vec());
                    let part = SegmentPart { shard: *shard, after, last: *index, rows };
                    model.segments.entry(name.clone()).or_default().push(part);
                }
                next.segments.push(name);
            }
            model.manifests.insert(number, next.clone());
            model.truth.insert(number, rows.clone());
        }
        model
    }

    fn plan(&self, target: u64, applied: Option<u64>) -> Result<RestorePlan, PlanError> {
        let mut planner = Planner::new(self.manifests[&target].clone(), applied)?;
        while let Some(number) = planner.next_needed() {
            planner.add(self.manifests[&number].clone())?;
        }
        planner.finish()
    }

    fn apply(&self, plan: &RestorePlan, mut shards: Vec<Rows>) -> Result<Vec<Rows>, PlanError> {
        shards.resize(plan.target.shards.len(), Rows::new());
        for (shard, snapshot) in plan.snapshots() {
            shards[shard.0 as usize - 1] =
                self.snapshots.get(&snapshot.name).cloned().unwrap_or_default();
        }
        let mut ranges = RangeCheck::new(plan);
        for step in &plan.steps {
            ranges.begin(step);
            for part in step.segments.iter().flat_map(|name| &self.segments[name]) {
                if ranges.admit(part)? {
                    let change = u64::from_be_bytes(part.rows[..].try_into().unwrap());
                    shards[part.shard.0 as usize - 1].push(change);
                }
            }
            ranges.end()?;
        }
        Ok(shards)
    }

    fn descends(&self, mut number: u64, ancestor: u64) -> bool {
        while number > ancestor {
            number = self.manifests[&number].previous;
        }
        number == ancestor
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn restore_plan_applies_each_change_exactly_once(events in events()) {
        let model = Model::of(&events);
        for (number, manifest) in &model.manifests {
            match model.plan(*number, None) {
                Ok(plan) => {
                    prop_assert_eq!(&model.apply(&plan, Vec::new())?, &model.truth[number]);
                    prop_assert!(plan.steps.iter().all(|s| s.number > manifest.first_needed()));
                }
                Err(PlanError::NoSnapshot { .. }) => prop_assert!(!manifest.is_restore_point()),
                Err(other) => prop_assert!(false, "{other}"),
            }
        }
    }

    #[test]
    fn standby_plan_uses_snapshots_only_after_log_gaps(events in events()) {
        let model = Model::of(&events);
        for (&number, manifest) in &model.manifests {
            for applied in 1..=number {
                let gaps = || manifest.shards.iter().filter(|s| s.continuous_since > applied);
                match model.plan(number, Some(applied)) {
                    Ok(plan) => {
                        let rows = model.apply(&plan, model.truth[&applied].clone())?;
                        prop_assert_eq!(&rows, &model.truth[&number]);
                        prop_assert_eq!(plan.refilled, gaps().map(|s| s.shard).collect::<Vec<_>>());
                    }
                    Err(PlanError::NoSnapshot { .. }) => prop_assert!(gaps().any(|s| s.snapshot.is_none())),
                    Err(PlanError::NotAnAncestor { .. }) => prop_assert!(!model.descends(number, applied)),
                    Err(other) => prop_assert!(false, "{other}"),
                }
            }
        }
    }

    #[test]
    fn lost_duplicated_or_reordered_segment_parts_never_restore_wrong_rows(
        events in events(),
        (first, second) in any::<(usize, usize)>(),
        damage in 0..4,
    ) {
        let mut model = Model::of(&events);
        let names: Vec<String> = model.segments.keys().cloned().collect();
        let one = &names[first % names.len()];
        let parts = model.segments.get_mut(one).unwrap();
        match damage {
            0 => drop(parts.remove(second % parts.len())),
            1 => parts.push(parts[0].clone()),
            2 => parts.reverse(),
            _ => model.manifests.values_mut().for_each(|m| m.segments.retain(|name| name != one)),
        }
        for number in model.manifests.keys() {
            if let Ok(rows) = model.plan(*number, None).and_then(|plan| model.apply(&plan, Vec::new())) {
                prop_assert_eq!(&rows, &model.truth[number]);
            }
        }
    }
}

#[test]
fn planner_rejects_inconsistent_manifests() {
    let events = [Event::Changes(vec![0]), Event::Changes(vec![1])];
    let damages: [fn(&mut Manifest); 5] = [
        |manifest| manifest.timeline = Uuid::max(),
        |manifest| manifest.previous = manifest.number,
        |manifest| manifest.shards.reverse(),
        |manifest| manifest.shards.truncate(1),
        |manifest| manifest.shards[0].continuous_since = manifest.number,
    ];
    for damage in damages {
        let mut model = Model::of(&events);
        damage(model.manifests.get_mut(&3).unwrap());
        assert_eq!(model.plan(4, None).unwrap_err().number(), 3);
    }
}
