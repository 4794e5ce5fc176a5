//! `everspan backup list`.
//!
//! It samples manifests and reads no data, so it does not prove that a restore works. Over six minutes without a
//! manifest count as a gap.

use std::path::PathBuf;

use clap::Args;
use everspan_backup::restore_points::{GAP_MIN, RefusedRange, Stretch};
use everspan_client::{
    output::{cells, table},
    terminal::escape,
};
use everspan_types::{Time, duration::rough};
use serde::Serialize;

use super::{
    choice,
    source::{self, Origin, cluster_name},
    when::{self, LocalZone},
};
use crate::output::OutputFlags;
use crate::store_args::StoreArgs;

/// Flags of `everspan backup list` and `reencrypt`.
#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// URL or directory of the continuous backup [default: backup.to of --config]
    #[arg(long, value_name = "URL")]
    pub(super) from: Option<PathBuf>,
    #[command(flatten)]
    pub(super) store: StoreArgs,
}

#[derive(Serialize)]
struct BackupListing {
    from: String,
    /// None if the settings allow objects of both kinds.
    encrypted: Option<bool>,
    newest_age_seconds: Option<u64>,
    ranges: Vec<ListedRange>,
    gaps: Vec<ListedGap>,
    unreadable: Vec<String>,
    refused: Vec<ListedRefusal>,
}

/// Restore points that do not restore with these keys and flags.
#[derive(Serialize)]
struct ListedRefusal {
    first: u64,
    last: u64,
    reason: String,
}

impl ListedRefusal {
    fn of(range: &RefusedRange) -> Self {
        Self { first: range.first, last: range.needed_until, reason: range.reason.clone() }
    }

    fn warning(&self) -> String {
        let Self { first, last, reason } = self;
        format!("warning: restore points {first}-{last} cannot be restored: {}\n", escape(reason))
    }
}

/// Restore points of one writer without a gap.
#[derive(Serialize)]
struct ListedRange {
    first: u64,
    last: u64,
    from: String,
    to: String,
    epoch: u64,
    cluster: String,
    cluster_id: String,
    address: String,
    version: String,
}

/// A time without restore points.
#[derive(Serialize)]
struct ListedGap {
    from: String,
    /// None if it has not ended.
    to: Option<String>,
    seconds: u64,
    reason: &'static str,
}

impl BackupListing {
    fn add_gap(
        &mut self,
        rows: &mut Vec<Vec<String>>,
        from: Time,
        to: Option<Time>,
        has_manifests: bool,
    ) {
        let lasted = to.unwrap_or_else(everspan_clock::now).since(from);
        let reason = if has_manifests {
            "new snapshots were needed"
        } else {
            "nothing reached the backup storage"
        };
        if has_manifests || lasted > GAP_MIN {
            let (end, what) =
                (to.map_or("now".into(), when::utc), format!("{}: {reason}", rough(lasted)));
            rows.push(cells(["gap", &when::utc(from), &end, "", &what]));
            let (from, to) = (when::rfc3339(from), to.map(when::rfc3339));
            self.gaps.push(ListedGap { from, to, seconds: lasted.as_secs(), reason });
        }
    }

    fn add_range(&mut self, rows: &mut Vec<Vec<String>>, stretch: &Stretch) {
        let Stretch { first, last, from, to, epoch, writer, .. } = stretch.clone();
        let by = format!("{} at {}", cluster_name(&writer.name), writer.address);
        let numbers = format!("{first}-{last}");
        rows.push(cells([&numbers, &when::utc(from), &when::utc(to), &epoch.to_string(), &by]));
        self.ranges.push(ListedRange {
            first,
            last,
            from: when::rfc3339(from),
            to: when::rfc3339(to),
            epoch,
            cluster: writer.name,
            cluster_id: writer.cluster_id.to_string(),
            address: writer.address,
            version: writer.version,
        });
    }
}

pub(super) async fn run(args: &ListArgs, output: OutputFlags) -> Result<(), String> {
    let timeline = match Origin::of(args.from.as_deref(), &args.store)? {
        Origin::Store(store) => source::timeline(store),
        Origin::OneTime(path) => {
            return Err(format!(
                "{} has no continuous backup. `everspan cluster restore --check` describes a full backup",
                path.display()
            ));
        }
    };
    let report = timeline.report().await.map_err(|e| choice::failure(&timeline, &e))?;
    // A reader with keys refuses plain objects unless they are allowed, and one without refuses encrypted objects.
    let options = args.store.options().map_err(|e| e.to_string())?;
    let encrypted =
        Some(options.key_file.is_some()).filter(|is| !(*is && options.allows_unencrypted));
    let newest = report.stretches.iter().rfind(|stretch| stretch.are_restore_points);
    let age = newest.map(|newest| everspan_clock::now().since(newest.to));
    let mut listing = BackupListing {
        from: timeline.url().into(),
        encrypted,
        newest_age_seconds: age.map(|age| age.as_secs()),
        ranges: Vec::new(),
        gaps: Vec::new(),
        unreadable: report.unreadable.iter().map(ToString::to_string).collect(),
        refused: report.refused.iter().map(ListedRefusal::of).collect(),
    };
    let mut rows = vec![cells(["RESTORE POINTS", "FROM", "TO", "EPOCH", "WRITER"])];
    let (mut last, mut has_manifests): (Option<&Stretch>, _) = (None, false);
    // The times of refused manifests are unknown, so they are no gap.
    let is_known = |last: &Stretch, next: u64| !report.has_refused_between(last.last, next);
    for stretch in &report.stretches {
        if !stretch.are_restore_points {
            has_manifests = true;
            continue;
        }
        if let Some(last) = last.filter(|last| is_known(last, stretch.first)) {
            listing.add_gap(&mut rows, last.to, Some(stretch.from), has_manifests);
        }
        listing.add_range(&mut rows, stretch);
        (last, has_manifests) = (Some(stretch), false);
    }
    if let Some(last) = last.filter(|last| is_known(last, u64::MAX)) {
        listing.add_gap(&mut rows, last.to, None, has_manifests);
    }
    output.show(&listing, || {
        let how = match encrypted {
            Some(true) => "encrypted",
            Some(false) => "not encrypted",
            None => "encryption not checked (--allow-unencrypted)",
        };
        let body = match newest.zip(age) {
            Some((newest, age)) => {
                let time = LocalZone::of_machine().show(newest.to);
                format!(
                    "{}The newest restore point is {} of {time}, {} old.\n",
                    table(&rows),
                    newest.last,
                    rough(age)
                )
            }
            None if listing.refused.is_empty() => "It has no restore point yet.\n".into(),
            None => "It has no restore point that can be restored.\n".into(),
        };
        let faults: String =
            listing.unreadable.iter().map(|f| format!("warning: {}\n", escape(f))).collect();
        let refusals: String = listing.refused.iter().map(ListedRefusal::warning).collect();
        format!("{}: {how}\n{body}{refusals}{faults}", listing.from)
    })?;
    // Earlier restore points never expire without their key, so they must not fail the command for ever.
    if report.has_refused_between(newest.map_or(0, |newest| newest.last), u64::MAX) {
        return Err("the newest restore points cannot be restored".into());
    }
    match listing.unreadable.is_empty() {
        true => Ok(()),
        false => Err("the list is incomplete: some manifests cannot be read".into()),
    }
}
