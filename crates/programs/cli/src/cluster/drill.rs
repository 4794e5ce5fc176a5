//! `everspan cluster drill`.

use std::{pin::pin, time::Duration};

use clap::{Args, ValueEnum};
use everspan_admin_api::{DrillAction, DrillProgress, EndDrillRequest, StartDrillRequest};
use everspan_types::duration;

use super::user_message;
use crate::plural::pluralize;
use everspan_client::connect::Client;
use everspan_client::output::say;

/// What fails in a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum DrillTarget {
    /// A node hands over leadership of its shards, and takes no new work
    Leaders,
    /// A network partition isolates a node
    CutOff,
    /// A node shuts down gracefully, and restarts
    Stop,
    /// A network partition isolates a zone
    Zone,
    /// The link between a node and the one at --address is down
    Link,
    /// Each sync of a node's log takes 400 ms longer
    SlowDisk,
    /// A node's connections to the other nodes stall, as after lost packets
    Lossy,
    /// A node sets its data aside, and copies all of it again
    EmptyDisk,
    /// A node crashes, and restarts immediately
    Kill,
    /// A node is starved of CPU time
    Starve,
    /// A node treats the data of its shards as damaged, and repairs it
    DamagedRows,
    /// A node finds a flipped bit in a copy of its log, and copies all its data again
    DamagedLog,
    /// A node learns from the others that its log is old, and copies all its data again
    OldDisk,
}

/// Flags of `everspan cluster drill`.
#[derive(Debug, Args)]
pub(crate) struct DrillArgs {
    /// Failure to inject
    pub(crate) what: DrillTarget,
    /// Node ID or zone name
    pub(crate) name: String,
    /// Duration of the failure
    #[arg(long = "for", value_name = "TIME", default_value = "1m", value_parser = duration::flag)]
    pub(crate) lasts: Duration,
    /// Abort the drill if more than this many requests fail
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) failures_max: u64,
}

impl DrillArgs {
    fn request(&self) -> Result<StartDrillRequest, String> {
        let action = match self.what {
            DrillTarget::Leaders => DrillAction::StepBack,
            DrillTarget::CutOff | DrillTarget::Zone => DrillAction::CutOff,
            DrillTarget::Stop => DrillAction::Stop,
            DrillTarget::Link => DrillAction::CutLink,
            DrillTarget::SlowDisk => DrillAction::SlowDisk,
            DrillTarget::Lossy => DrillAction::Lossy,
            DrillTarget::EmptyDisk => DrillAction::EmptyDisk,
            DrillTarget::Kill => DrillAction::Kill,
            DrillTarget::Starve => DrillAction::Starve,
            DrillTarget::DamagedRows => DrillAction::DamagedRows,
            DrillTarget::DamagedLog => DrillAction::DamagedLog,
            DrillTarget::OldDisk => DrillAction::OldDisk,
        };
        let is_zone = self.what == DrillTarget::Zone;
        let node = if is_zone { Ok(0) } else { self.name.parse() };
        Ok(StartDrillRequest {
            action: action.into(),
            node: node.map_err(|_| format!("{:?} is not a node ID", self.name))?,
            zone: if is_zone { self.name.clone() } else { String::new() },
            lasts_ms: u64::try_from(self.lasts.as_millis()).unwrap_or(u64::MAX),
            failures_max: self.failures_max,
        })
    }
}

/// Runs a drill, shows what callers meet, and returns the last message. Ctrl-C ends the drill.
///
/// # Errors
/// The message for the user, if the drill is refused or nobody watches over it any more.
pub(super) async fn drill(
    client: &mut Client,
    args: &DrillArgs,
    is_text: bool,
) -> Result<DrillProgress, String> {
    let mut messages =
        client.start_drill(args.request()?).await.map_err(user_message)?.into_inner();
    let show = |line: String| if is_text { say(&(line + "\n")) } else { eprintln!("{line}") };
    show(format!("the drill begins. It lasts {} s; Ctrl-C ends it", args.lasts.as_secs_f64()));
    let (mut interrupted, mut is_ending) = (pin!(tokio::signal::ctrl_c()), false);
    let mut last_line = String::new();
    loop {
        tokio::select! {
            _ = &mut interrupted, if !is_ending => {
                is_ending = true;
                client.end_drill(EndDrillRequest {}).await.map_err(user_message)?;
            }
            message = messages.message() => match message.ok().flatten() {
                Some(last) if last.is_over => return Ok(last),
                Some(progress) => {
                    let line = format_progress(&progress);
                    if line != last_line {
                        show(line.clone());
                        last_line = line;
                    }
                }
                None => return Err("the node that monitored the drill is gone. The drill ends by itself".into()),
            }
        }
    }
}

/// What callers have met.
pub(super) fn format_progress(progress: &DrillProgress) -> String {
    let DrillProgress { calls, failed, median_us, longest_us, .. } = progress;
    let time = |micros: u64| match micros {
        0..1_000_000 => format!("{} ms", micros.div_ceil(1_000)),
        _ => format!("{:.1} s", Duration::from_micros(micros).as_secs_f64()),
    };
    let (median, longest) = (time(*median_us), time(*longest_us));
    let suffered = progress
        .suffered_ms
        .map(|ms| format!("; requests failed or were slow for {} s", ms as f64 / 1e3));
    let calls = pluralize(calls, "call");
    format!("{calls}, {failed} failed; median latency at most {median}, maximum {longest}")
        + &suffered.unwrap_or_default()
}

/// The outcome for the exit code.
///
/// # Errors
/// If the drill ended early, or left something behind.
pub(super) fn outcome(last: &DrillProgress) -> Result<(), String> {
    if !last.ended_because.is_empty() {
        return Err(format!("the drill ended early: {}", last.ended_because));
    }
    match last.is_whole {
        true => Ok(()),
        false => {
            Err("a minute after the drill, replicas are missing; see `everspan cluster status`"
                .into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drill_reports_call_counts_latency_and_missing_replicas() {
        let progress = DrillProgress {
            calls: 120,
            failed: 1,
            median_us: 2_900,
            longest_us: 1_640_000,
            ..DrillProgress::default()
        };
        let text = "120 calls, 1 failed; median latency at most 3 ms, maximum 1.6 s";
        assert_eq!(format_progress(&progress), text);
        assert!(outcome(&progress).is_err_and(|why| why.contains("replicas are missing")));
        assert_eq!(outcome(&DrillProgress { is_whole: true, ..progress }), Ok(()));
    }
}
