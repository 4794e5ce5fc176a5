//! The cluster page's section on the continuous backup and the standbys.

use everspan_admin_api::BackupStatus;
use everspan_types::Time;
use maud::{Html, html};

use crate::{
    cluster::backup::{BackupFinding, of_backup, of_standby},
    pieces::{mark::Mark, text, time},
};

fn parse_time(text: &str) -> Option<Time> {
    time::read(text.parse::<prost_types::Timestamp>().ok().as_ref())
}

/// Draws the status of the backup or of a standby, with its details. `calm` is the icon to use if there is no problem.
fn row(finding: &BackupFinding, calm: Mark, details: &[Html]) -> Html {
    html! {
        li {
            (finding.mark.unwrap_or(calm).silent())
            div {
                p { (finding.line) }
                @for detail in details { p.soft { (detail) } }
                @if !finding.advice.is_empty() { p { (text::with_commands(&finding.advice)) } }
            }
        }
    }
}

fn details(status: &BackupStatus) -> Vec<Html> {
    if status.store.is_empty() {
        return Vec::new();
    }
    let mut lines: Vec<String> = Vec::new();
    // In other roles, a finding has the same words.
    let detail = if matches!(status.role.as_str(), "primary" | "blocked") {
        status.detail.as_str()
    } else {
        ""
    };
    for problem in [detail, &status.last_error, &status.upkeep_error] {
        lines.extend((!problem.is_empty()).then(|| text::capital(problem)));
    }
    lines.dedup();
    let mut lines: Vec<Html> = lines.iter().map(|line| text::with_commands(line)).collect();
    if let Some((oldest, newest)) =
        parse_time(&status.oldest_moment).zip(parse_time(&status.newest_moment))
    {
        lines.push(
            html! { "Restore points from " (time::full(oldest)) " to " (time::full(newest)) },
        );
    }
    let storage = format!(
        "{} · {} · keeps {}{}",
        status.store,
        if status.is_encrypted { "encrypted" } else { "not encrypted" },
        time::exactly(std::time::Duration::from_secs(status.keep_seconds)),
        if status.can_fence == Some(false) {
            " · ignores conditional writes, so it cannot fence"
        } else {
            ""
        },
    );
    lines.push(html! { (storage) });
    lines
}

/// Draws the continuous backup section, or a note if the status is unknown.
pub(super) fn section(status: Option<&BackupStatus>) -> Html {
    html! {
        section #backup {
            header { h2 { "Continuous backup" } }
            @if let Some(status) = status {
                @let calm = if status.state == "working" { Mark::Completed } else { Mark::Paused };
                ul.findings {
                    (row(&of_backup(status), calm, &details(status)))
                    @for standby in &status.standbys { (row(&of_standby(standby), Mark::Completed, &[])) }
                    @if status.standbys.is_empty() && status.state == "working" {
                        li { (Mark::Ended.silent()) p.soft { "No standby has reported" } }
                    }
                }
            } @else {
                p.soft { "The node that coordinates it has not responded yet." }
            }
        }
    }
}
