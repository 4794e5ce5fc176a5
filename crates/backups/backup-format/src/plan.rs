//! Which objects a restore point needs, and in which order.
//!
//! A [`Planner`] walks from a manifest back along `previous`. It keeps the names of the segments and a digest of the
//! shards' indices for each manifest, so a plan does not grow with manifests times shards. A [`RangeCheck`] then walks
//! forwards with the segments, and fails unless their parts hold each entry of each log once.

use everspan_base::ShardId;

use crate::{Manifest, SegmentPart, ShardPosition, ShardSnapshot};

/// Why manifests and segments do not add up to a restore point.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    #[error("shard {} has no snapshot in manifest {number}", shard.0)]
    NoSnapshot { number: u64, shard: ShardId },
    /// The follower needs all snapshots again.
    #[error("manifest {applied} is not an ancestor of manifest {number}")]
    NotAnAncestor { number: u64, applied: u64 },
    #[error("manifest {number} is inconsistent: {reason}")]
    Inconsistent { number: u64, reason: &'static str },
    #[error("manifest {number} is missing log entries of shard {}", shard.0)]
    Gap { number: u64, shard: ShardId },
    #[error(
        "manifest {number} has a log mismatch: the log of shard {} continues after entry {found}, but should \
         continue after entry {expected}",
        shard.0
    )]
    Disjoint { number: u64, shard: ShardId, expected: u64, found: u64 },
    #[error("the log segments of manifest {number} do not end at its restore point")]
    Incomplete { number: u64 },
}

impl PlanError {
    /// The manifest at fault.
    #[must_use]
    pub fn number(&self) -> u64 {
        match self {
            Self::NoSnapshot { number, .. }
            | Self::NotAnAncestor { number, .. }
            | Self::Inconsistent { number, .. }
            | Self::Gap { number, .. }
            | Self::Disjoint { number, .. }
            | Self::Incomplete { number } => *number,
        }
    }
}

/// What brings shards to a manifest: the snapshots of the refilled shards, and then the segments of each step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePlan {
    pub target: Manifest,
    /// The shards that begin empty and get their snapshot: all of them, except for a follower.
    pub refilled: Vec<ShardId>,
    /// The manifests that matter, oldest first.
    pub steps: Vec<PlanStep>,
    /// For each shard, the last manifest whose changes it does not need.
    after: Vec<u64>,
}

/// The changes of one manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanStep {
    pub number: u64,
    /// Empty if no shard needs them.
    pub segments: Vec<String>,
    /// The index after which a shard's parts begin, for each shard that enters the plan or another log here.
    starts: Vec<(ShardId, u64)>,
    /// Of the indices at the cut, of the shards that need this manifest.
    digest: u64,
}

impl RestorePlan {
    /// The snapshots of the refilled shards.
    pub fn snapshots(&self) -> impl Iterator<Item = (ShardId, &ShardSnapshot)> {
        let snapshot =
            |shard: &ShardId| Some((*shard, position(&self.target, *shard)?.snapshot.as_ref()?));
        self.refilled.iter().filter_map(snapshot)
    }

    /// The number of snapshot parts and segments.
    #[must_use]
    pub fn objects(&self) -> u64 {
        let parts: u64 = self.snapshots().map(|(_, snapshot)| u64::from(snapshot.parts)).sum();
        parts + self.steps.iter().map(|step| step.segments.len() as u64).sum::<u64>()
    }
}

impl Manifest {
    /// The lowest number of a manifest that a restore of this one reads; 0 if it goes back to the beginning.
    #[must_use]
    pub fn first_needed(&self) -> u64 {
        let snapshots = self.shards.iter().filter_map(|shard| shard.snapshot.as_ref());
        snapshots.map(|snapshot| snapshot.after).fold(self.number, u64::min)
    }
}

fn offset(shard: ShardId) -> usize {
    (shard.0 as usize).wrapping_sub(1)
}

fn position(manifest: &Manifest, shard: ShardId) -> Option<&ShardPosition> {
    manifest.shards.get(offset(shard))
}

/// A digest of the indices of those shards that need manifest `number`.
fn digest(after: &[u64], number: u64, index: impl Fn(usize) -> u64) -> u64 {
    let needed = after.iter().enumerate().filter(|(_, after)| **after < number);
    needed.fold(0, |digest: u64, (at, _)| {
        let mixed = (digest ^ index(at)).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9).rotate_left(31)
    })
}

fn validate(manifest: &Manifest) -> Result<(), PlanError> {
    let number = manifest.number;
    let fail = |reason| Err(PlanError::Inconsistent { number, reason });
    if manifest.previous >= number {
        return fail("it does not refer to an earlier manifest as its predecessor");
    }
    if manifest.shards.iter().enumerate().any(|(at, shard)| offset(shard.shard) != at) {
        return fail("its shards are not in order");
    }
    if manifest
        .shards
        .iter()
        .filter_map(|s| s.snapshot.as_ref())
        .any(|snapshot| snapshot.after > number)
    {
        return fail("a snapshot is newer than the manifest");
    }
    Ok(())
}

/// Makes a [`RestorePlan`] from the target's ancestors: [`add`](Self::add) each manifest that
/// [`next_needed`](Self::next_needed) asks for.
#[derive(Debug)]
pub struct Planner {
    /// Its steps are newest first.
    plan: RestorePlan,
    /// The follower's manifest, if a shard goes on from it.
    applied: Option<u64>,
    /// The oldest manifest so far.
    current: Manifest,
}

impl Planner {
    /// Plans the way to `target`: for empty shards, or for a follower that has `applied` an earlier manifest.
    ///
    /// # Errors
    /// If a shard needs a snapshot that the target lacks, or the follower is ahead of the target.
    pub fn new(target: Manifest, applied: Option<u64>) -> Result<Self, PlanError> {
        validate(&target)?;
        let number = target.number;
        let applied = applied.filter(|applied| *applied > 0);
        if let Some(applied) = applied.filter(|applied| *applied > number) {
            return Err(PlanError::NotAnAncestor { number, applied });
        }
        let (mut after, mut refilled) = (Vec::new(), Vec::new());
        for shard in &target.shards {
            let kept = applied.filter(|applied| shard.continuous_since <= *applied);
            match (kept, &shard.snapshot) {
                (Some(applied), _) => after.push(applied),
                (None, Some(snapshot)) => {
                    after.push(snapshot.after);
                    refilled.push(shard.shard);
                }
                (None, None) => return Err(PlanError::NoSnapshot { number, shard: shard.shard }),
            }
        }
        let applied = applied.filter(|_| refilled.len() < after.len());
        let plan = RestorePlan { target: target.clone(), refilled, steps: Vec::new(), after };
        Ok(Self { plan, applied, current: target })
    }

    /// No manifest below this number is needed, unless a take-over skipped this one.
    #[must_use]
    pub fn lowest(&self) -> u64 {
        self.plan.after.iter().copied().fold(self.plan.target.number, u64::min)
    }

    /// The number of the next manifest to add; None if the plan has all.
    #[must_use]
    pub fn next_needed(&self) -> Option<u64> {
        Some(self.current.previous).filter(|n| *n > 0 && self.current.number > self.lowest())
    }

    /// Adds the next needed manifest.
    ///
    /// # Errors
    /// If it does not fit the later ones, or the walk passes the follower's manifest.
    pub fn add(&mut self, previous: Manifest) -> Result<(), PlanError> {
        validate(&previous)?;
        let fail = |reason| Err(PlanError::Inconsistent { number: previous.number, reason });
        if Some(previous.number) != self.next_needed() {
            return fail("its content does not match its file name");
        }
        if previous.timeline != self.current.timeline {
            return fail("it belongs to a different backup history");
        }
        self.add_step(Some(&previous))?;
        self.current = previous;
        Ok(())
    }

    /// The plan.
    ///
    /// # Errors
    /// If a manifest is still needed, or the first of the timeline lacks changes.
    pub fn finish(mut self) -> Result<RestorePlan, PlanError> {
        if let Some(number) = self.next_needed() {
            return Err(PlanError::Inconsistent {
                number,
                reason: "the restore needs it, but it was not loaded",
            });
        }
        if self.current.number > self.lowest() {
            self.add_step(None)?;
        }
        self.plan.steps.reverse();
        Ok(self.plan)
    }

    /// Adds the step from `previous` to the current manifest.
    fn add_step(&mut self, previous: Option<&Manifest>) -> Result<(), PlanError> {
        let Self { plan, applied, current } = self;
        let (number, before) = (current.number, current.previous);
        if let Some(applied) = applied.filter(|applied| before < *applied && *applied < number) {
            return Err(PlanError::NotAnAncestor { number: plan.target.number, applied });
        }
        let is_same_log = previous.is_some_and(|previous| previous.epoch == current.epoch);
        let (mut starts, mut has_changes) = (Vec::new(), false);
        for (at, last) in plan.target.shards.iter().enumerate() {
            let (shard, after) = (last.shard, plan.after[at]);
            if after >= number {
                continue;
            }
            let was = previous.and_then(|previous| position(previous, shard));
            let Some(now) = position(current, shard) else {
                if was.is_some() {
                    return Err(PlanError::Inconsistent {
                        number,
                        reason: "a shard is missing from it",
                    });
                }
                continue;
            };
            let is_first = before <= after;
            let start = match was {
                Some(_) if now.continuous_since > before => {
                    return Err(PlanError::Gap { number, shard });
                }
                Some(was) if is_same_log => was.index,
                // A promoted standby has the same rows at another index.
                Some(_) => now.index,
                None => 0,
            };
            if is_first || was.is_none_or(|was| was.index != start) {
                starts.push((shard, start));
            }
            has_changes |= now.index != start;
        }
        if has_changes || !starts.is_empty() {
            let index = |at: usize| current.shards.get(at).map_or(0, |shard| shard.index);
            let digest = digest(&plan.after, number, index);
            let segments = if has_changes { current.segments.clone() } else { Vec::new() };
            plan.steps.push(PlanStep { number, segments, starts, digest });
        }
        Ok(())
    }
}

/// Selects the parts of a plan's segments, and checks that their ranges join up. For each step in order, call
/// [`begin`](Self::begin), [`admit`](Self::admit) for each part, and [`end`](Self::end).
#[derive(Debug)]
pub struct RangeCheck {
    after: Vec<u64>,
    /// The last entry so far, of each shard.
    indices: Vec<u64>,
    number: u64,
    digest: u64,
}

impl RangeCheck {
    /// The check before the first step.
    #[must_use]
    pub fn new(plan: &RestorePlan) -> Self {
        let indices = vec![0; plan.after.len()];
        Self { after: plan.after.clone(), indices, number: 0, digest: 0 }
    }

    /// Begins a step.
    pub fn begin(&mut self, step: &PlanStep) {
        (self.number, self.digest) = (step.number, step.digest);
        for (shard, start) in &step.starts {
            if let Some(index) = self.indices.get_mut(offset(*shard)) {
                *index = *start;
            }
        }
    }

    /// True if the part's shard needs it, and false if the shard has these changes already.
    ///
    /// # Errors
    /// If the part does not begin where the last one ended.
    pub fn admit(&mut self, part: &SegmentPart) -> Result<bool, PlanError> {
        let (number, shard, at) = (self.number, part.shard, offset(part.shard));
        let (Some(after), Some(index)) = (self.after.get(at), self.indices.get_mut(at)) else {
            return Err(PlanError::Inconsistent {
                number,
                reason: "a log segment refers to an unknown shard",
            });
        };
        if *after >= number {
            return Ok(false);
        }
        if part.after != *index || part.last < part.after {
            return Err(PlanError::Disjoint { number, shard, expected: *index, found: part.after });
        }
        *index = part.last;
        Ok(true)
    }

    /// Ends a step.
    ///
    /// # Errors
    /// If a shard is not at the manifest's index.
    pub fn end(&self) -> Result<(), PlanError> {
        if digest(&self.after, self.number, |at| self.indices[at]) == self.digest {
            Ok(())
        } else {
            Err(PlanError::Incomplete { number: self.number })
        }
    }
}
