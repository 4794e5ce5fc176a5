//! Draws a schedule's actions for the coming day.

use std::time::Duration;

use everspan_types::Time;
use maud::{Html, html};

/// The time span of the chart of a schedule's upcoming starts.
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// Most tick marks in the chart of a schedule's upcoming starts. More would overlap.
const LINES_MAX: u128 = 288;

/// Draws a tick for each start in the next 24 hours. If `goes_on`, more times follow the last one, so the rest of the
/// day is filled.
pub(crate) fn draw(times: &[Time], goes_on: bool, now: Time) -> Html {
    let slot = DAY.as_nanos() / LINES_MAX;
    let ahead = times.iter().filter(|time| **time > now).map(|time| time.since(now));
    let mut slots: Vec<u128> =
        ahead.filter(|left| *left <= DAY).map(|left| left.as_nanos() / slot).collect();
    if let Some(last) = slots.last().copied().filter(|_| goes_on) {
        slots.extend(last + 1..LINES_MAX);
    }
    slots.dedup();
    let position = |slot: u128| format!("{:.1}%", slot as f64 * 100.0 / LINES_MAX as f64);
    html! {
        svg.day aria-hidden="true" {
            @for (n, slot) in slots.iter().enumerate() {
                line class=[(n == 0).then_some("next")] x1=(position(*slot)) x2=(position(*slot)) y1="4" y2="16" {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time::from_millis(1_797_938_009_377);

    #[test]
    fn schedule_day_chart_merges_nearby_start_times_into_one_tick() {
        let at = |minutes: u64| NOW + Duration::from_secs(minutes * 60);
        let lines = |times: &[Time], goes_on| {
            draw(times, goes_on, NOW).into_string().matches("<line").count()
        };
        assert_eq!(lines(&[at(60), at(61), at(720)], false), 2);
        assert_eq!(lines(&[at(1_500)], false), 0);
        assert_eq!(lines(&[NOW - DAY, at(1)], true), 288);
        let html = draw(&[at(720)], false, NOW).into_string();
        assert!(html.contains("class=\"next\" x1=\"50.0%\""), "{html}");
    }
}
