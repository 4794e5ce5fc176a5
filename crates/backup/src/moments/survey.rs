//! An overview of a timeline. It bisects, so it reads about one manifest in a hundred of a busy cluster.

use std::time::Duration;

use everspan_timeline::{Manifest, Writer, names};
use everspan_types::Time;
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    error::{Fault, MomentError},
    search::shares_a_gap,
    timeline::{REQUESTS_MAX, Timeline},
};

/// A longer time between two manifests is a gap. An idle cluster writes one every five minutes.
pub const GAP_MIN: Duration = Duration::from_secs(6 * 60);

/// Manifests of one writer that follow one another without a gap, and of which all or none are moments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stretch {
    pub first: u64,
    pub last: u64,
    pub from: Time,
    pub to: Time,
    pub epoch: u64,
    pub writer: Writer,
    pub are_moments: bool,
}

/// What a timeline holds.
#[derive(Clone, Debug)]
pub struct TimelineSurvey {
    /// Oldest first.
    pub stretches: Vec<Stretch>,
    /// All missing manifests, and the damaged ones among those that the survey read.
    pub unreadable: Vec<Fault>,
}

/// What the survey keeps of a manifest.
fn stretch_of(manifest: &Manifest) -> Stretch {
    let Manifest { number, taken_at, epoch, .. } = *manifest;
    let (writer, are_moments) = (manifest.writer.clone(), manifest.is_moment());
    Stretch {
        first: number,
        last: number,
        from: taken_at,
        to: taken_at,
        epoch,
        writer,
        are_moments,
    }
}

/// True if the two manifests and all between them belong to one stretch.
fn is_uniform(first: &Manifest, last: &Manifest) -> bool {
    let kept_its_bases = || {
        let is_continuous = last.shards.iter().all(|s| s.continuous_since <= first.number);
        first.is_moment()
            && last.is_moment()
            && first.shards.len() == last.shards.len()
            && is_continuous
    };
    first.epoch == last.epoch
        && last.taken_at.since(first.taken_at) <= GAP_MIN
        && (kept_its_bases() || shares_a_gap(first, last))
}

impl Timeline {
    /// Surveys the manifests that expiry keeps. It reads no segments or bases.
    ///
    /// # Errors
    /// [`MomentError::Empty`], [`MomentError::Store`].
    pub async fn survey(&self) -> Result<TimelineSurvey, MomentError> {
        let (oldest, newest) = self.kept_range().await?;
        let groups = (oldest / names::GROUP..=newest / names::GROUP).map(|at| at * names::GROUP);
        let group =
            |at: u64| self.survey_group(at.max(oldest), (at + names::GROUP - 1).min(newest));
        let mut groups = stream::iter(groups).map(group).buffered(REQUESTS_MAX);
        let mut survey = TimelineSurvey { stretches: Vec::new(), unreadable: Vec::new() };
        while let Some(group) = groups.try_next().await? {
            survey.unreadable.extend(group.unreadable);
            for next in group.stretches {
                join(&mut survey.stretches, next);
            }
        }
        Ok(survey)
    }

    async fn survey_group(&self, low: u64, high: u64) -> Result<TimelineSurvey, MomentError> {
        let mut numbers = self.numbers(&names::group(names::MANIFESTS, low)).await?;
        numbers.retain(|number| (low..=high).contains(number));
        let (mut stretches, mut unreadable) = (Vec::new(), Vec::new());
        let mut expected = low;
        for number in numbers.iter().copied().chain([high + 1]) {
            if number > expected {
                let missing = Fault::missing(names::manifest(number - 1));
                unreadable.push(Fault { more: number - expected - 1, ..missing });
            }
            expected = number + 1;
        }
        // `done` is the last manifest in `stretches`. `ahead` holds later ones, the next at its end.
        let (mut done, mut ahead): (Option<Manifest>, Vec<Manifest>) = (None, Vec::new());
        loop {
            let from =
                done.as_ref().map_or(0, |done| numbers.partition_point(|n| *n <= done.number));
            let to =
                ahead.last().map_or(numbers.len(), |m| numbers.partition_point(|n| *n < m.number));
            let is_known = done.as_ref().zip(ahead.last()).is_some_and(|(a, b)| is_uniform(a, b));
            if from == to || is_known {
                let Some(next) = ahead.pop() else { break };
                join(&mut stretches, stretch_of(&next));
                done = Some(next);
                continue;
            }
            let at = match (&done, ahead.is_empty()) {
                (None, _) => from,
                (_, true) => to - 1,
                _ => usize::midpoint(from, to),
            };
            match self.manifest(numbers[at]).await {
                Ok(manifest) => ahead.push(manifest),
                Err(MomentError::Fault(fault)) => {
                    unreadable.push(fault);
                    numbers.remove(at);
                }
                Err(error) => return Err(error),
            }
        }
        unreadable.sort_by_key(Fault::number);
        Ok(TimelineSurvey { stretches, unreadable })
    }
}

fn join(stretches: &mut Vec<Stretch>, next: Stretch) {
    match stretches.last_mut() {
        Some(last)
            if (last.epoch, last.are_moments) == (next.epoch, next.are_moments)
                && next.from.since(last.to) <= GAP_MIN =>
        {
            (last.last, last.to, last.writer) = (next.last, next.to, next.writer);
        }
        _ => stretches.push(next),
    }
}
