//! Runs the decisions of standbys in a model of two or three clusters and one store.
//!
//! Each cluster has several would-be metadata leaders. Any of them may act on an old role, stall before any request,
//! crash, or miss a reply. Each request takes effect at once, at whatever time its leader gets to it.

#![allow(clippy::unwrap_used)]

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use everspan_backup::standby::{
    NextStep, Observation, PromoteOrder, StandbyRecord, StoreHead, Succession, SwitchOverOrder,
    after_applying, before_applying, decide, take_over, withdrawal,
};
use everspan_backup_format::{
    LogPosition, Manifest, ManifestKind, ShardPosition, ShardSnapshot, Writer,
};
use everspan_meta::{Applying, ClusterRole, OtherCluster, StandbyProgress, TimelineEpoch};
use everspan_types::{ShardId, Time, golden::RecordKind};
use uuid::Uuid;

const SEEDS: u64 = 150;
const STEPS: usize = 4_000;
const LEADERS: usize = 3;
const TIMELINE: Uuid = Uuid::from_u128(99);
const INTERVAL: Duration = Duration::from_secs(5);

/// For each of two shards, the IDs of the acknowledged calls that it holds.
type Rows = [BTreeSet<u64>; 2];

/// A planted bug: a safeguard that the model omits, to show that its checks would catch that.
#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    OfferWithAnyNumber,
    ShardsTakeAnyFollower,
}

#[derive(Clone)]
enum Request {
    /// Reads the store, and decides.
    Observe(ClusterRole),
    SetRole(ClusterRole, ClusterRole),
    /// The coordinator takes a cut. A switchover offer also specifies its manifest number.
    Cut(ManifestKind, Option<u64>),
    Create(Manifest, Rows),
    BeginFollower,
    Fence(usize),
    Tear {
        from: u64,
        next: Applying,
    },
    Wipe(usize),
    Add(usize, BTreeSet<u64>),
    Finish(Manifest),
}

#[derive(Default)]
struct Leader {
    requests: VecDeque<Request>,
    known_role: Option<ClusterRole>,
    follower: Option<u64>,
    stalled_until: usize,
}

#[derive(Default)]
struct Cluster {
    role: ClusterRole,
    rows: Rows,
    fences: [u64; 2],
    followers: u64,
    leaders: [Leader; LEADERS],
}

struct Model {
    random: u64,
    now: Time,
    bug: Bug,
    has_promotions: bool,
    /// The backup storage. Index N - 1 holds manifest N, and the rows that restoring it yields.
    store: Vec<(Manifest, Rows)>,
    clusters: Vec<Cluster>,
    acknowledged: Rows,
    /// How often each role transition occurred.
    changes: BTreeMap<(&'static str, &'static str), u64>,
}

fn id(cluster: usize) -> Uuid {
    Uuid::from_u128(cluster as u128 + 1)
}

fn writer(cluster: usize) -> Writer {
    let (name, address, version) = Default::default();
    Writer { cluster_id: id(cluster), name, address, version }
}

fn first_manifest(taken_at: Time) -> Manifest {
    let shard = |shard| ShardPosition {
        shard: ShardId(shard),
        index: 0,
        fingerprint: 0,
        continuous_since: 1,
        snapshot: Some(ShardSnapshot {
            name: String::new(),
            parts: 0,
            bytes: 0,
            began_at: taken_at,
            after: 1,
        }),
        changed_bytes: 0,
    };
    Manifest {
        timeline: TIMELINE,
        number: 1,
        previous: 0,
        epoch: 1,
        writer: writer(0),
        kind: ManifestKind::Cut,
        taken_at,
        protocol: 12,
        founded_shards: 2,
        meta: String::new(),
        shards: vec![shard(1), shard(2)],
        segments: Vec::new(),
    }
}

fn ensure(holds: bool, what: &'static str) -> Result<(), &'static str> {
    holds.then_some(()).ok_or(what)
}

impl Model {
    fn new(seed: u64, has_promotions: bool, bug: Bug) -> Self {
        let now = Time::from_millis(1_000_000);
        let primary =
            ClusterRole::Primary { writes: Some(TimelineEpoch { timeline: TIMELINE, epoch: 1 }) };
        let standby = ClusterRole::Standby {
            timeline: None,
            applied: 0,
            taken_at: Time::ZERO,
            primary: OtherCluster::default(),
            progress: StandbyProgress::default(),
        };
        let roles =
            [primary, standby.clone(), standby].into_iter().take(2 + usize::from(seed % 2 == 1));
        Self {
            random: seed,
            now,
            bug,
            has_promotions,
            store: vec![(first_manifest(now), Rows::default())],
            clusters: roles.map(|role| Cluster { role, ..Cluster::default() }).collect(),
            acknowledged: Rows::default(),
            changes: BTreeMap::new(),
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % bound as u64).unwrap()
    }

    fn stored_manifest(&self, number: u64) -> &(Manifest, Rows) {
        &self.store[usize::try_from(number).unwrap() - 1]
    }

    fn head(&self) -> StoreHead {
        let newest = self.store.last().unwrap().0.clone();
        StoreHead { number: newest.number, newest, fault: String::new() }
    }

    fn run(&mut self) -> Result<(), &'static str> {
        for step in 0..STEPS {
            self.now = self.now + Duration::from_millis(20);
            let (cluster, leader) = (self.below(self.clusters.len()), self.below(LEADERS));
            match self.below(200) {
                0..20 => self.call(cluster, step as u64),
                20..24 => self.switch_over(cluster)?,
                24 if self.has_promotions && self.below(4) == 0 => self.promote(cluster)?,
                25..31 => {
                    self.clusters[cluster].leaders[leader].stalled_until = step + self.below(500)
                }
                31..34 => {
                    // A crash, or a lost reply: the request that is on its way still arrives.
                    let leader = &mut self.clusters[cluster].leaders[leader];
                    leader.requests.truncate(1);
                    leader.known_role = None;
                    if leader.requests.iter().all(|request| !matches!(request, Request::Observe(_)))
                    {
                        leader.requests.push_back(Request::BeginFollower);
                        leader.requests.extend([Request::Fence(0), Request::Fence(1)]);
                    }
                }
                _ if self.clusters[cluster].leaders[leader].stalled_until > step => {}
                _ => {
                    let is_deposed = self.below(4) == 0;
                    self.advance(cluster, leader, is_deposed)?;
                }
            }
            self.check()?;
        }
        self.settle()
    }

    /// Delivers all delayed requests, lets one leader of each cluster run undisturbed, and checks the final state.
    fn settle(&mut self) -> Result<(), &'static str> {
        for round in 0..600 {
            self.now = self.now + Duration::from_millis(200);
            for cluster in 0..self.clusters.len() {
                for leader in 1..LEADERS {
                    if !self.clusters[cluster].leaders[leader].requests.is_empty() {
                        self.advance(cluster, leader, false)?;
                    }
                }
                // The standbys catch up once the primary is idle.
                if round < 500 || !self.clusters[cluster].role.is_primary() {
                    self.advance(cluster, 0, false)?;
                }
                self.check()?;
            }
        }
        let (newest, rows) = self.store.last().unwrap();
        let mut primaries = 0;
        for (at, cluster) in self.clusters.iter().enumerate() {
            match &cluster.role {
                ClusterRole::Primary { .. } => {
                    primaries += 1;
                    ensure(newest.writer.cluster_id == id(at), "a primary is not the writer")?;
                    ensure(cluster.rows == *rows, "the store lacks rows of the primary")?;
                }
                ClusterRole::Standby { applied, .. } => {
                    ensure(*applied == newest.number, "a standby does not catch up")?;
                }
                ClusterRole::Fenced { .. } => {}
                _ => return Err("a hand-over does not end"),
            }
        }
        ensure(primaries == 1, "the clusters end without exactly one primary")
    }

    fn check(&self) -> Result<(), &'static str> {
        for cluster in &self.clusters {
            match &cluster.role {
                ClusterRole::Standby { applied: applied @ 1.., progress, .. }
                    if progress.applying.is_none() =>
                {
                    ensure(
                        cluster.rows == self.stored_manifest(*applied).1,
                        "a standby has other rows",
                    )?;
                }
                _ if self.has_promotions => {}
                ClusterRole::Primary { .. } => {
                    ensure(cluster.rows == self.acknowledged, "a switch-over has lost a call")?;
                }
                ClusterRole::Fenced { .. } => return Err("a switch-over has fenced a cluster"),
                _ => {}
            }
        }
        let primaries = self.clusters.iter().filter(|cluster| cluster.role.is_primary()).count();
        ensure(self.has_promotions || primaries <= 1, "two clusters take changes")
    }

    fn call(&mut self, cluster: usize, call: u64) {
        let shard = self.below(2);
        if self.clusters[cluster].role.is_primary() {
            self.clusters[cluster].rows[shard].insert(call);
            self.acknowledged[shard].insert(call);
        }
    }

    fn switch_over(&mut self, cluster: usize) -> Result<(), &'static str> {
        let other = self.below(self.clusters.len());
        let ClusterRole::Standby { timeline, applied, taken_at, .. } = self.clusters[other].role
        else {
            return Ok(());
        };
        let record = StandbyRecord {
            cluster: OtherCluster { cluster_id: id(other), ..OtherCluster::default() },
            timeline,
            applied,
            taken_at,
            problem: String::new(),
            needs_snapshots_from: 0,
            written_at: self.now,
        };
        let timeout = Duration::from_millis(self.below(8_000) as u64);
        let order = SwitchOverOrder { now: self.now, interval: INTERVAL, to: "", timeout };
        match order.begin(&self.clusters[cluster].role, &self.head(), &[record]) {
            Ok(role) => self.set_role(cluster, role),
            Err(_) => Ok(()),
        }
    }

    fn promote(&mut self, cluster: usize) -> Result<(), &'static str> {
        let order = PromoteOrder { now: self.now, accepts_loss: true };
        match order.begin(&self.clusters[cluster].role, &self.head()) {
            Ok(role) => self.set_role(cluster, role),
            Err(_) => Ok(()),
        }
    }

    fn set_role(&mut self, at: usize, role: ClusterRole) -> Result<(), &'static str> {
        let before = std::mem::replace(&mut self.clusters[at].role, role.clone());
        *self.changes.entry((before.name(), role.name())).or_default() += 1;
        ensure(!matches!(before, ClusterRole::Fenced { .. }), "a fenced cluster has a new role")?;
        if let (ClusterRole::Standby { .. }, ClusterRole::Primary { writes }) = (before, role) {
            let epoch = writes.unwrap().epoch;
            let (first, rows) =
                self.store.iter().find(|(manifest, _)| manifest.epoch == epoch).unwrap();
            ensure(first.writer.cluster_id == id(at), "a primary has the epoch of another")?;
            ensure(
                self.clusters[at].rows == *rows,
                "a new primary has other rows than its take-over",
            )?;
        }
        Ok(())
    }

    /// Carries out a leader's next request.
    fn advance(&mut self, at: usize, leader: usize, is_deposed: bool) -> Result<(), &'static str> {
        let mut own = std::mem::take(&mut self.clusters[at].leaders[leader]);
        if let Some(request) = own.requests.pop_front() {
            if !self.carry_out(at, &mut own, request)? {
                own = Leader { known_role: own.known_role, ..Leader::default() };
            }
        } else {
            let known = own.known_role.take().filter(|_| is_deposed);
            let role = known.unwrap_or_else(|| self.clusters[at].role.clone());
            own.requests.push_back(Request::Observe(role.clone()));
            own.known_role = Some(role);
        }
        self.clusters[at].leaders[leader] = own;
        Ok(())
    }

    /// Executes one request of a leader. Returns false if it is refused.
    fn carry_out(
        &mut self,
        at: usize,
        own: &mut Leader,
        request: Request,
    ) -> Result<bool, &'static str> {
        let (follower, takes_any) =
            (own.follower.unwrap_or(0), self.bug == Bug::ShardsTakeAnyFollower);
        let cluster = &mut self.clusters[at];
        let is_standby = matches!(cluster.role, ClusterRole::Standby { .. });
        let next_role = match request {
            Request::Observe(role) => {
                own.requests = self.observe(at, &role, own.follower.is_some());
                return Ok(true);
            }
            Request::Cut(kind, number) => {
                own.requests.extend(self.cut(at, kind, number));
                return Ok(true);
            }
            Request::Create(manifest, rows) => return self.create(manifest, rows),
            Request::BeginFollower => {
                cluster.followers += 1;
                own.follower = Some(cluster.followers);
                return Ok(is_standby);
            }
            Request::Fence(shard) | Request::Wipe(shard) | Request::Add(shard, _) => {
                if cluster.role.is_primary() || (follower < cluster.fences[shard] && !takes_any) {
                    return Ok(false);
                }
                cluster.fences[shard] = follower;
                match request {
                    Request::Wipe(_) => cluster.rows[shard].clear(),
                    Request::Add(_, rows) => cluster.rows[shard].extend(rows),
                    _ => {}
                }
                return Ok(true);
            }
            Request::SetRole(before, after) => (cluster.role == before).then_some(after),
            Request::Tear { from, next } => before_applying(&cluster.role, follower, next).filter(
                |role| matches!(role, ClusterRole::Standby { applied, .. } if *applied == from),
            ),
            Request::Finish(manifest) => after_applying(&cluster.role, follower, &manifest),
        };
        next_role.map_or(Ok(false), |role| self.set_role(at, role).map(|()| true))
    }

    fn create(&mut self, manifest: Manifest, rows: Rows) -> Result<bool, &'static str> {
        let newest = &self.store.last().unwrap().0;
        if manifest.number <= newest.number {
            return Ok(false);
        }
        ensure(manifest.number == newest.number + 1, "a number is skipped")?;
        ensure(manifest.taken_at >= newest.taken_at, "time goes back")?;
        match manifest.kind {
            ManifestKind::TakeOver => ensure(manifest.epoch > newest.epoch, "an epoch is reused")?,
            _ => ensure(
                (manifest.epoch, &manifest.writer) == (newest.epoch, &newest.writer),
                "two clusters write one epoch",
            )?,
        }
        self.store.push((manifest, rows));
        Ok(true)
    }

    /// Models the coordinator's cut. It writes a manifest only if its own cluster wrote the newest one.
    fn cut(&self, at: usize, kind: ManifestKind, number: Option<u64>) -> Option<Request> {
        let (newest, cluster) = (&self.store.last().unwrap().0, &self.clusters[at]);
        let is_next = number.is_none_or(|number| number == newest.number + 1);
        let may =
            newest.writer.cluster_id == id(at) && (is_next || self.bug == Bug::OfferWithAnyNumber);
        let manifest = Manifest { kind, taken_at: self.now, ..withdrawal(newest) };
        may.then(|| Request::Create(manifest, cluster.rows.clone()))
    }

    fn observe(&mut self, at: usize, role: &ClusterRole, has_follower: bool) -> VecDeque<Request> {
        let (head, is_silent) = (self.head(), self.below(20) == 0);
        let mut succession = Succession::default();
        if let ClusterRole::Primary { writes: Some(writes) }
        | ClusterRole::HandingOver { writes, .. } = role
        {
            let mut later = self.store.iter().map(|(manifest, _)| manifest);
            succession.take_over = later.find(|manifest| manifest.epoch > writes.epoch).cloned();
            succession.previous =
                succession.take_over.as_ref().map(|m| self.stored_manifest(m.previous).0.clone());
        }
        let seen = Observation {
            now: self.now,
            me: id(at),
            protocol: 12,
            role,
            take_over_at: None,
            head: (!is_silent).then_some(&head),
            restore_point: (!is_silent).then_some(&head.newest),
            succession: &succession,
        };
        let request = match (decide(&seen), role) {
            (NextStep::Wait, ClusterRole::Primary { .. }) if self.below(4) == 0 => {
                Request::Cut(ManifestKind::Cut, None)
            }
            (NextStep::Wait, _) => return VecDeque::new(),
            (NextStep::SetRole(next), _) => Request::SetRole(role.clone(), next),
            (NextStep::Offer { to, number }, ClusterRole::HandingOver { until, .. }) => {
                Request::Cut(ManifestKind::HandOver { to, until: *until }, Some(number))
            }
            (NextStep::Offer { .. }, _) => panic!("{role:?} offers the timeline"),
            (NextStep::Withdraw, _) => Request::Create(
                withdrawal(&head.newest),
                self.stored_manifest(head.number).1.clone(),
            ),
            (NextStep::TakeOver(claim), ClusterRole::Standby { applied, .. }) => {
                let (applied, rows) = self.stored_manifest(*applied);
                let logs = [LogPosition::default(); 2];
                Request::Create(
                    take_over(applied, claim, writer(at), self.now, &logs),
                    rows.clone(),
                )
            }
            (NextStep::Follow, ClusterRole::Standby { applied, progress, .. }) => {
                return self.follow(*applied, progress.applying, head.number, has_follower);
            }
            (step, _) => panic!("{step:?} for {role:?}"),
        };
        [request].into()
    }

    fn follow(
        &mut self,
        from: u64,
        torn: Option<Applying>,
        newest: u64,
        has_follower: bool,
    ) -> VecDeque<Request> {
        let manifest = torn.filter(|torn| !torn.is_refill).map_or(newest, |torn| torn.manifest);
        let mut ancestor = manifest;
        while ancestor > from {
            ancestor = self.stored_manifest(ancestor).0.previous;
        }
        // Expiry or a damaged object may force a refill at any time.
        let is_refill = from == 0
            || ancestor != from
            || torn.is_some_and(|torn| torn.is_refill)
            || self.below(8) == 0;
        let mut requests = VecDeque::new();
        if !has_follower {
            requests.extend([Request::BeginFollower, Request::Fence(0), Request::Fence(1)]);
        }
        requests.push_back(Request::Tear { from, next: Applying { manifest, is_refill } });
        let (target, rows) = self.stored_manifest(manifest);
        for (shard, rows) in rows.iter().enumerate() {
            if is_refill {
                requests.extend([Request::Wipe(shard), Request::Add(shard, rows.clone())]);
            } else {
                let new = rows - &self.stored_manifest(from).1[shard];
                requests.extend((!new.is_empty()).then_some(Request::Add(shard, new)));
            }
        }
        requests.push_back(Request::Finish(target.clone()));
        requests
    }
}

/// Runs the model with all seeds, and returns the total count of each role transition.
fn run_all(has_promotions: bool) -> BTreeMap<(&'static str, &'static str), u64> {
    let mut changes = BTreeMap::new();
    for seed in 0..SEEDS {
        let mut model = Model::new(seed, has_promotions, Bug::None);
        assert_eq!(model.run(), Ok(()), "seed {seed}");
        for (change, count) in model.changes {
            *changes.entry(change).or_default() += count;
        }
    }
    println!("{changes:?}");
    changes
}

#[test]
fn switch_overs_lose_nothing_and_end_with_one_primary() {
    let changes = run_all(false);
    assert!(changes[&("handing-over", "standby")] > SEEDS, "{changes:?}");
    assert!(changes[&("handing-over", "primary")] > SEEDS, "{changes:?}");
}

#[test]
fn promotions_fence_the_primary_and_no_epoch_has_two_writers() {
    let changes = run_all(true);
    assert!(changes[&("primary", "fenced")] > SEEDS / 4, "{changes:?}");
    assert!(changes[&("handing-over", "fenced")] > 0, "{changes:?}");
}

#[test]
fn standby_model_detects_planted_bugs() {
    for bug in [Bug::OfferWithAnyNumber, Bug::ShardsTakeAnyFollower] {
        assert!((0..SEEDS * 10).any(|seed| Model::new(seed, false, bug).run().is_err()));
    }
}

#[test]
fn standby_stops_following_newer_protocol_until_upgraded() {
    let mut model = Model::new(0, false, Bug::None);
    model.settle().unwrap();
    let newest = Manifest { protocol: 13, ..withdrawal(&model.head().newest) };
    let head = StoreHead { number: newest.number, newest, fault: String::new() };
    let step = |role: &ClusterRole, protocol| {
        let (head, restore_point, succession) =
            (Some(&head), Some(&head.newest), &Succession::default());
        decide(&Observation {
            now: model.now,
            me: id(1),
            protocol,
            role,
            take_over_at: None,
            head,
            restore_point,
            succession,
        })
    };
    let NextStep::SetRole(behind) = step(&model.clusters[1].role, 12) else { panic!() };
    assert_eq!(step(&behind, 12), NextStep::Wait);
    assert_eq!(step(&behind, 13), NextStep::Follow);

    let now = model.now + Duration::from_secs(60);
    let promote = |accepts_loss| PromoteOrder { now, accepts_loss }.begin(&behind, &head);
    assert!(promote(false).unwrap_err().to_string().contains("upgrade the standby first"));
    let NextStep::SetRole(refused) = step(&promote(true).unwrap(), 12) else { panic!() };
    let NextStep::SetRole(claimed) = step(&refused, 12) else { panic!() };
    assert!(
        matches!(step(&claimed, 12), NextStep::TakeOver(claim) if claim.number == head.number + 1)
    );
}

#[test]
fn standby_withdraws_take_over_when_hand_over_offer_expires() {
    let mut model = Model::new(0, false, Bug::None);
    model.settle().unwrap();
    let (mut head, until) = (model.head(), model.now + INTERVAL);
    head.newest.kind = ManifestKind::HandOver { to: id(1), until };
    let step = |role: &ClusterRole, now| {
        let (head, restore_point, succession) =
            (Some(&head), Some(&head.newest), &Succession::default());
        decide(&Observation {
            now,
            me: id(1),
            protocol: 12,
            role,
            take_over_at: None,
            head,
            restore_point,
            succession,
        })
    };
    let NextStep::SetRole(claimed) = step(&model.clusters[1].role, model.now) else { panic!() };
    assert!(matches!(step(&claimed, model.now), NextStep::TakeOver(_)));
    assert_eq!(step(&claimed, until), NextStep::Withdraw);
}

#[test]
fn golden_standby_record_encoding_is_unchanged() {
    let record = StandbyRecord {
        cluster: OtherCluster {
            cluster_id: id(1),
            name: "west".into(),
            address: "west:7233".into(),
        },
        timeline: Some(TIMELINE),
        applied: 41,
        taken_at: Time::from_millis(1_000),
        problem: "object meta/1 is missing".into(),
        needs_snapshots_from: 43,
        written_at: Time::from_millis(2_000),
    };
    let kind = RecordKind { manifest_dir: env!("CARGO_MANIFEST_DIR"), name: "standby", version: 1 };
    let rows = vec![(Vec::new(), record.to_bytes())];
    kind.check(&record, &rows, |rows| StandbyRecord::from_bytes(&rows[0].1));
}
