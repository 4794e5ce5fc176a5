//! Chooses the restore point that `--at` names, checks it, and explains why that fails.

use everspan_backup::restore_points::{Fault, FoundManifest, GAP_MIN, RestorePointError, Timeline};
use everspan_backup_format::{Manifest, RestorePlan};
use everspan_client::terminal::escape;
use everspan_types::{Time, duration::rough};

use super::{
    progress::{BackupProgress, inform},
    when::{self, LocalZone, When},
};

/// The most faults that a message names.
const FAULTS_SHOWN: usize = 10;

/// Finds restore points of one timeline for a person.
pub(super) struct RestorePointChoice<'a> {
    pub(super) timeline: &'a Timeline,
    pub(super) zone: &'a LocalZone,
    pub(super) is_json: bool,
}

/// The message for an error without a remedy.
pub(super) fn failure(timeline: &Timeline, error: &RestorePointError) -> String {
    let url = timeline.url();
    let text = match error {
        RestorePointError::Empty => {
            format!("{url} has no continuous backup: no restore point was found")
        }
        RestorePointError::Expired { number, oldest } => format!(
            "the cluster that writes {url} has deleted restore point {number} meanwhile, because it was older than \
             backup.keep. The oldest restore point is now {oldest}. Choose a later one; to keep an old one, raise \
             backup.keep or copy the backup storage first"
        ),
        other => format!("{url}: {other}"),
    };
    escape(&text).into_owned()
}

impl RestorePointChoice<'_> {
    fn failure(&self, error: RestorePointError) -> String {
        failure(self.timeline, &error)
    }

    fn label(&self, manifest: &Manifest) -> String {
        format!("{} of {}", manifest.number, self.zone.show(manifest.taken_at))
    }

    /// The restore point that `at` names.
    pub(super) async fn choose(&self, at: Option<&str>) -> Result<Manifest, String> {
        let now = everspan_clock::now();
        let when = at.map(|at| when::parse(at, now, self.zone)).transpose()?;
        let FoundManifest { manifest, unreadable } = self.find(when, now).await?;
        if !unreadable.is_empty() {
            return Err(self.offer(&unreadable, Some(manifest)).await);
        }
        match when {
            Some(When::Number(_)) => {}
            Some(When::Time(time) | When::LocalTime(time)) => {
                self.warn_of_gap(&manifest, time).await?
            }
            None => self.warn_of_gap(&manifest, now).await?,
        }
        Ok(manifest)
    }

    /// The plan of a restore point, after a check of all its objects, and their size.
    pub(super) async fn verified_plan(
        &self,
        manifest: Manifest,
    ) -> Result<(RestorePlan, u64), String> {
        let error = match self.check(manifest.clone()).await {
            Ok(checked) => return Ok(checked),
            Err(error) => self.timeline.explain(manifest.number, error).await,
        };
        let RestorePointError::Fault(fault) = error else { return Err(self.failure(error)) };
        let earlier = self.timeline.restore_point_without(&manifest, &fault).await;
        let offer = self.offer(&[fault], earlier.map_err(|e| self.failure(e))?).await;
        Err(format!("restore point {} is not complete: {offer}", self.label(&manifest)))
    }

    async fn check(&self, manifest: Manifest) -> Result<(RestorePlan, u64), RestorePointError> {
        let mut progress = BackupProgress::new(self.is_json);
        let links = manifest.number - manifest.first_needed();
        if links > 1_000 && !self.is_json {
            inform(&format!("reading {links} manifests"));
        }
        let plan = self.timeline.plan(manifest, None).await?;
        let all = plan.objects();
        let print = |read| progress.print(|| format!("{read} of {all} objects checked"));
        let bytes = self.timeline.check(&plan, print).await?;
        Ok((plan, bytes))
    }

    async fn find(&self, when: Option<When>, now: Time) -> Result<FoundManifest, String> {
        let (found, problem) = match when {
            None => {
                let problem =
                    "the backup has no restore point yet: its first snapshots are not copied";
                (self.timeline.newest_restore_point().await, problem.to_owned())
            }
            Some(When::Number(number)) => {
                let found = self.timeline.restore_point_up_to(number).await;
                let problem = format!("there is no restore point {number}");
                let newest = self.timeline.newest_number().await.map_err(|e| self.failure(e))?;
                match &found {
                    Ok(found) if found.manifest.number == number => {}
                    Ok(found) if !found.unreadable.is_empty() && newest >= Some(number) => {}
                    Ok(_) => return Err(self.out_of_range(&problem).await),
                    Err(_) => {}
                }
                (found, problem)
            }
            Some(When::Time(time) | When::LocalTime(time)) => {
                let shown = self.zone.show(time);
                if matches!(when, Some(When::LocalTime(_))) {
                    inform(&format!(
                        "--at has no time zone, so it is this machine's local time: {shown}"
                    ));
                }
                if time > now {
                    return Err(self.out_of_range(&format!("{shown} is in the future")).await);
                }
                (
                    self.timeline.restore_point_at(time).await,
                    format!("{shown} is before the oldest restore point"),
                )
            }
        };
        match found {
            Err(RestorePointError::NoRestorePoint { unreadable }) if unreadable.is_empty() => {
                Err(if when.is_some() { self.out_of_range(&problem).await } else { problem })
            }
            Err(RestorePointError::NoRestorePoint { unreadable }) => {
                Err(self.offer(&unreadable, None).await)
            }
            other => other.map_err(|e| self.failure(e)),
        }
    }

    async fn out_of_range(&self, problem: &str) -> String {
        match (
            self.timeline.oldest_restore_point().await,
            self.timeline.newest_restore_point().await,
        ) {
            (Ok(oldest), Ok(newest)) => format!(
                "{problem}. The backup has restore points from {} to {}; `everspan backup list` shows them",
                self.label(&oldest.manifest),
                self.label(&newest.manifest)
            ),
            (Err(error), _) | (_, Err(error)) => format!("{problem}. {}", self.failure(error)),
        }
    }

    /// Warns if the cluster may have changed for long between the restore point and the time asked for.
    async fn warn_of_gap(&self, restore_point: &Manifest, time: Time) -> Result<(), String> {
        let next = match self.timeline.try_manifest(restore_point.number + 1).await {
            Err(RestorePointError::Fault(_)) => None,
            other => other.map_err(|e| self.failure(e))?,
        };
        let early = time.since(restore_point.taken_at);
        let reason = match next {
            Some(next) if !next.is_restore_point() => "it needed new snapshots",
            Some(next) if next.epoch != restore_point.epoch && early.as_secs() > 15 => {
                "another cluster took it over"
            }
            Some(_) if early > GAP_MIN => "nothing reached the backup storage",
            None if early > GAP_MIN => "nothing has reached the backup storage since",
            _ => return Ok(()),
        };
        inform(&format!(
            "warning: the backup has a gap after restore point {}: {reason}. The restore point lacks all changes \
             of the {} until {}",
            self.label(restore_point),
            rough(early),
            self.zone.show(time)
        ));
        Ok(())
    }

    /// Names the faults, and offers the newest whole restore point at or before `earlier`.
    async fn offer(&self, faults: &[Fault], earlier: Option<Manifest>) -> String {
        let whole = match earlier {
            Some(earlier) => {
                if !self.is_json {
                    inform("found damage; checking earlier restore points");
                }
                self.timeline.newest_whole(earlier).await
            }
            None => Ok(None),
        };
        let more = whole.iter().flatten().flat_map(|(_, more)| more);
        let all: Vec<String> =
            faults.iter().chain(more).map(|f| escape(&f.to_string()).into()).collect();
        let mut text = all[..all.len().min(FAULTS_SHOWN)].join("\n");
        if all.len() > FAULTS_SHOWN {
            text += &format!("\nand {} more", all.len() - FAULTS_SHOWN);
        }
        let remedy = match whole {
            Ok(Some((plan, _))) => format!(
                "The newest complete restore point before that is {}:\n  {}",
                self.label(&plan.target),
                command_at(plan.target.number)
            ),
            Ok(None) => "No complete restore point was found before that.".into(),
            Err(error) => {
                format!("The search for a complete restore point failed: {}", self.failure(error))
            }
        };
        format!("{text}\n{remedy}")
    }
}

/// This process's command line for a shell, with another `--at` and without the API key.
pub(super) fn command_at(number: u64) -> String {
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut line = Vec::new();
    while let Some(word) = words.next() {
        let flag = word.split('=').next().unwrap_or_default();
        if flag != "--at" && flag != "--api-key" {
            let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=@,+".contains(c);
            let is_plain = !word.is_empty() && word.chars().all(is_plain);
            line.push(if is_plain { word } else { format!("'{}'", word.replace('\'', r"'\''")) });
            continue;
        }
        if flag == word {
            words.next();
        }
        if flag == "--api-key" {
            line.push("--api-key \"$TEMPORAL_API_KEY\"".into());
        }
    }
    format!("{} --at {number}", line.join(" "))
}
