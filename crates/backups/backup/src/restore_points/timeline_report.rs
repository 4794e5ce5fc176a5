//! Builds an overview of a timeline. It bisects, so it reads only about one in a hundred manifests of a busy cluster.

use std::time::Duration;

use everspan_backup_format::{Manifest, Writer, names};
use everspan_objects::StoreError;
use everspan_types::Time;
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    error::{Fault, RestorePointError},
    search::shares_a_gap,
    timeline::{REQUESTS_MAX, Timeline},
};

/// If two consecutive manifests are further apart in time than this, the backup has a gap between them. An idle cluster
/// writes one every five minutes.
pub const GAP_MIN: Duration = Duration::from_secs(6 * 60);

/// Consecutive manifests of one writer with no gap in time. Either all of them are restore points, or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    pub first: u64,
    pub last: u64,
    pub from: Time,
    pub to: Time,
    pub epoch: u64,
    pub writer: Writer,
    pub are_restore_points: bool,
}

/// A range of manifests that cannot be read for the same reason, usually a missing encryption key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedRange {
    pub first: u64,
    pub last: u64,
    /// The number of the last manifest that cannot be restored without one in this unreadable range. It equals `last`
    /// if no later manifest depends on the range.
    pub needed_until: u64,
    /// The error from reading the first manifest of the range.
    pub reason: String,
}

impl RefusedRange {
    /// The error text without the object's name, for comparing ranges.
    fn cause(&self) -> String {
        self.reason.replace(&names::manifest(self.first), "")
    }
}

/// The result of reading one manifest while bisecting the backup for a report.
enum Sample {
    Read(Box<Manifest>),
    Refused(RefusedRange),
}

impl Sample {
    fn number(&self) -> u64 {
        match self {
            Self::Read(manifest) => manifest.number,
            Self::Refused(range) => range.first,
        }
    }

    /// True if the two sampled manifests are so alike that the report need not read those between them.
    fn is_like(&self, later: &Self) -> bool {
        match (self, later) {
            (Self::Read(first), Self::Read(last)) => is_uniform(first, last),
            (Self::Refused(first), Self::Refused(last)) => first.cause() == last.cause(),
            _ => false,
        }
    }
}

/// An overview of a backup's usable and unreadable manifests.
#[derive(Clone, Debug, Default)]
pub struct TimelineReport {
    /// The ranges of usable manifests, oldest first. They omit manifests that depend on an unreadable one in `refused`.
    pub stretches: Vec<Stretch>,
    /// All missing manifests, and the damaged ones among those that the report read.
    pub unreadable: Vec<Fault>,
    /// The ranges of manifests that cannot be read, usually for lack of their key. Oldest first.
    pub refused: Vec<RefusedRange>,
}

impl TimelineReport {
    /// True if a range of unreadable manifests begins between the manifest numbers `after` and `before`, both
    /// exclusive.
    #[must_use]
    pub fn has_refused_between(&self, after: u64, before: u64) -> bool {
        self.refused.iter().any(|range| after < range.first && range.first < before)
    }

    fn add_stretch(&mut self, next: Stretch) {
        let end = self.stretches.last().map_or(0, |last| last.last);
        let is_interrupted = self.has_refused_between(end, next.first);
        match self.stretches.last_mut() {
            Some(last)
                if !is_interrupted
                    && (last.epoch, last.are_restore_points)
                        == (next.epoch, next.are_restore_points)
                    && next.from.since(last.to) <= GAP_MIN =>
            {
                (last.last, last.to, last.writer) = (next.last, next.to, next.writer);
            }
            _ => self.stretches.push(next),
        }
    }
}

/// Builds a `Stretch` (a range of consecutive manifests) that has only this manifest.
fn stretch_of(manifest: &Manifest) -> Stretch {
    let Manifest { number, taken_at, epoch, .. } = *manifest;
    let (writer, are_restore_points) = (manifest.writer.clone(), manifest.is_restore_point());
    Stretch {
        first: number,
        last: number,
        from: taken_at,
        to: taken_at,
        epoch,
        writer,
        are_restore_points,
    }
}

/// True if the two manifests and all between them can be reported as one range: they have the same epoch and no gap in
/// time, and either all or none are restore points.
fn is_uniform(first: &Manifest, last: &Manifest) -> bool {
    let kept_its_snapshots = || {
        let is_continuous = last.shards.iter().all(|s| s.continuous_since <= first.number);
        first.is_restore_point()
            && last.is_restore_point()
            && first.shards.len() == last.shards.len()
            && is_continuous
    };
    first.epoch == last.epoch
        && last.taken_at.since(first.taken_at) <= GAP_MIN
        && (kept_its_snapshots() || shares_a_gap(first, last))
}

impl Timeline {
    /// Builds an overview of the unexpired manifests. It reads no segments or snapshots.
    ///
    /// # Errors
    /// [`RestorePointError::Empty`]; [`RestorePointError::Store`], also if some manifests are refused and none is
    /// readable.
    pub async fn report(&self) -> Result<TimelineReport, RestorePointError> {
        let (oldest, newest) = self.kept_range().await?;
        let groups = (oldest / names::GROUP..=newest / names::GROUP).map(|at| at * names::GROUP);
        let group =
            |at: u64| self.report_on_group(at.max(oldest), (at + names::GROUP - 1).min(newest));
        let mut groups = stream::iter(groups).map(group).buffered(REQUESTS_MAX);
        let mut report = TimelineReport::default();
        while let Some(group) = groups.try_next().await? {
            report.unreadable.extend(group.unreadable);
            report.refused.extend(group.refused);
            group.stretches.into_iter().for_each(|next| report.add_stretch(next));
        }
        let TimelineReport { stretches, refused, .. } = &mut report;
        refused.dedup_by(|next, range| {
            let is_between = |s: &Stretch| (range.last..next.first).contains(&s.first);
            let is_same = range.cause() == next.cause() && !stretches.iter().any(is_between);
            if is_same {
                (range.last, range.needed_until) = (next.last, next.last);
            }
            is_same
        });
        if let Some(range) = refused.last().filter(|_| stretches.is_empty()) {
            return Err(RestorePointError::Store(StoreError::Invalid(range.reason.clone())));
        }
        let mut high = newest;
        for range in refused.iter_mut().rev() {
            self.remove_dependents(range, high, stretches).await?;
            high = range.first.saturating_sub(1);
        }
        Ok(report)
    }

    /// Removes from `stretches` the manifests up to `high` that are readable, but depend on snapshots started within or
    /// before the unreadable `range`.
    async fn remove_dependents(
        &self,
        range: &mut RefusedRange,
        high: u64,
        stretches: &mut Vec<Stretch>,
    ) -> Result<(), RestorePointError> {
        let end = range.last;
        // A refused manifest that the report has skipped must not fail it.
        let found = match self.last_where(end + 1, high, |m| m.first_needed() <= end).await {
            Err(RestorePointError::Store(StoreError::Invalid(_))) => None,
            other => other?.0,
        };
        let Some(Manifest { number, .. }) = found else { return Ok(()) };
        range.needed_until = number;
        stretches.retain(|stretch| stretch.first <= end || stretch.last > number);
        let cut = stretches.iter_mut().find(|s| (end + 1..=number).contains(&s.first));
        let Some(cut) = cut else { return Ok(()) };
        // The manifests that wait for the new snapshots are no restore points, and the samples may have missed them.
        let mut low = number + 1;
        if cut.are_restore_points {
            let (waiting, _) = self.last_where(low, cut.last, |m| !m.is_restore_point()).await?;
            low = waiting.map_or(low, |waiting| waiting.number + 1);
        }
        if let Some(next) = self.first_readable(low, cut.last, &mut Vec::new()).await? {
            (cut.first, cut.from) = (next.number, next.taken_at);
        }
        Ok(())
    }

    async fn report_on_group(
        &self,
        low: u64,
        high: u64,
    ) -> Result<TimelineReport, RestorePointError> {
        let mut numbers = self.numbers(&names::group(names::MANIFESTS, low)).await?;
        numbers.retain(|number| (low..=high).contains(number));
        let mut report = TimelineReport::default();
        let mut expected = low;
        for number in numbers.iter().copied().chain([high + 1]) {
            if number > expected {
                let missing = Fault::missing(names::manifest(number - 1));
                report.unreadable.push(Fault { more: number - expected - 1, ..missing });
            }
            expected = number + 1;
        }
        // `done` is the last manifest in `report`. `ahead` holds later ones, the next at its end.
        let (mut done, mut ahead): (Option<Sample>, Vec<Sample>) = (None, Vec::new());
        loop {
            let from =
                done.as_ref().map_or(0, |done| numbers.partition_point(|n| *n <= done.number()));
            let to = ahead
                .last()
                .map_or(numbers.len(), |m| numbers.partition_point(|n| *n < m.number()));
            let is_known = done.as_ref().zip(ahead.last()).is_some_and(|(a, b)| a.is_like(b));
            if from == to || is_known {
                let Some(next) = ahead.pop() else { break };
                match &next {
                    Sample::Read(manifest) => report.add_stretch(stretch_of(manifest)),
                    Sample::Refused(range) => report.refused.push(range.clone()),
                }
                done = Some(next);
                continue;
            }
            let at = match (&done, ahead.is_empty()) {
                (None, _) => from,
                (_, true) => to - 1,
                _ => usize::midpoint(from, to),
            };
            match self.manifest(numbers[at]).await {
                Ok(manifest) => ahead.push(Sample::Read(Box::new(manifest))),
                Err(RestorePointError::Store(StoreError::Invalid(reason))) => {
                    let first = numbers[at];
                    let range = RefusedRange { first, last: first, needed_until: first, reason };
                    ahead.push(Sample::Refused(range));
                }
                Err(RestorePointError::Fault(fault)) => {
                    report.unreadable.push(fault);
                    numbers.remove(at);
                }
                Err(error) => return Err(error),
            }
        }
        report.unreadable.sort_by_key(Fault::number);
        Ok(report)
    }
}
