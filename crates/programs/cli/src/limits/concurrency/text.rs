//! Prints concurrency limits, their changes and their queues.

use std::time::Duration;

use everspan_admin_api::{ConcurrencyLimit, ConcurrencyLimitDescription, Gate, GateMember};
use everspan_client::{
    output::{cells, table},
    terminal::escape,
};
use everspan_types::{concurrency::PermitCount, duration::rough};

/// What a command did to a limit. `keys` are those whose overrides it named.
pub(super) fn change(
    old: Option<&ConcurrencyLimit>,
    new: &ConcurrencyLimit,
    keys: &[String],
) -> String {
    let Some(old) = old else { return format!("Created limit {}\n", new.number) };
    let settings = |limit: &ConcurrencyLimit| {
        let mut all = vec![
            ("permits".to_owned(), format_permits(limit.places)),
            ("rate".to_owned(), limit.start_rates().to_string()),
            ("keep".to_owned(), keep(limit).to_owned()),
        ];
        for key in keys {
            all.push((format!("permits of {}", escape(key)), limit.permits_of(key).to_string()));
            all.push((format!("rate of {}", escape(key)), limit.rates_of(key).to_string()));
        }
        all
    };
    let changed = settings(old).into_iter().zip(settings(new)).filter(|(old, new)| old != new);
    let changes: Vec<String> =
        changed.map(|((name, old), (_, new))| format!("{name} from {old} to {new}")).collect();
    if !changes.is_empty() {
        format!("Changed limit {}: {}\n", new.number, changes.join(", "))
    } else if old.update_time == new.update_time {
        format!("Limit {} is unchanged\n", new.number)
    } else {
        format!("Changed limit {}, with the same permits and rates\n", new.number)
    }
}

fn keep(limit: &ConcurrencyLimit) -> &'static str {
    if limit.keep_newest { "newest" } else { "all" }
}

fn format_permits(count: Option<u32>) -> String {
    PermitCount::from(count).to_string()
}

pub(super) fn format_list(namespace: &str, limits: &[ConcurrencyLimit]) -> String {
    if limits.is_empty() {
        return format!("Namespace {} has no concurrency limit\n", escape(namespace));
    }
    let mut rows =
        vec![cells(["LIMIT", "COUNTS", "PERMITS", "OVERRIDES", "ADMITTED", "QUEUED", "STATE"])];
    rows.extend(limits.iter().map(|limit| {
        let [holders, waiters] = limit.usage.map_or(["?".to_owned(), "?".to_owned()], |usage| {
            [usage.holder_count, usage.waiter_count].map(|count| count.to_string())
        });
        cells([
            &limit.number.to_string(),
            &limit.description,
            &format_permits(limit.places),
            &limit.overridden_keys().len().to_string(),
            &holders,
            &waiters,
            match &limit.pause {
                Some(pause) if pause.resume_rate.is_some() => "resuming",
                Some(_) => "paused",
                None if limit.is_counting => "counting",
                None => "in force",
            },
        ])
    }));
    if limits.iter().any(|limit| limit.rate.is_some()) {
        add_column(&mut rows, "RATE", limits.iter().map(|limit| limit.start_rates().to_string()));
    }
    if limits.iter().any(|limit| limit.keep_newest) {
        add_column(&mut rows, "KEEP", limits.iter().map(|limit| keep(limit).to_owned()));
    }
    let is_partial = limits.iter().any(|limit| limit.usage.is_none());
    table(&rows) + if is_partial { "?: a shard did not respond\n" } else { "" }
}

/// Appends a column that only some tables need.
fn add_column(rows: &mut [Vec<String>], head: &str, values: impl Iterator<Item = String>) {
    for (row, cell) in rows.iter_mut().zip(std::iter::once(head.to_owned()).chain(values)) {
        row.push(cell);
    }
}

/// What a limit is, and who set it.
pub(super) fn summary(limit: &ConcurrencyLimit) -> String {
    let amount = match limit.places {
        Some(count) => format!("at most {count} "),
        None if limit.has_rates() || limit.keep_newest => String::new(),
        None => "any number of ".to_owned(),
    };
    let scope = match (limit.places, limit.description.split_once(' ')) {
        (Some(1), Some(("workflows", rest))) => format!("workflow {rest}"),
        (Some(1), Some(("activities", rest))) => format!("activity {rest}"),
        _ => limit.description.clone(),
    };
    let mut text = format!("Limit {}: {amount}{}\n", limit.number, escape(&scope));
    if limit.rate.is_some() {
        text += &format!("Rate: at most {}\n", limit.start_rates().in_words());
    }
    if limit.keep_newest {
        text += "Keep: newest. A new run replaces earlier runs that have not begun\n";
    }
    if !limit.reason.is_empty() {
        text += &format!("Reason: {}\n", escape(&limit.reason));
    }
    if let Some(pause) = limit.pause_text() {
        text += &format!("The work is {}\n", escape(&pause));
    }
    if limit.is_counting {
        text += "It is still counting running work, and grants no permits yet\n";
    }
    text
}

pub(super) fn overrides(limit: &ConcurrencyLimit) -> String {
    let keys = limit.overridden_keys();
    if keys.is_empty() {
        return String::new();
    }
    let mut rows = vec![cells(["OVERRIDE", "PERMITS"])];
    rows.extend(keys.iter().map(|key| cells([key, &limit.permits_of(key).to_string()])));
    if !limit.rate_overrides.is_empty() {
        add_column(&mut rows, "RATE", keys.iter().map(|key| limit.rates_of(key).to_string()));
    }
    format!("\n{}", table(&rows))
}

pub(super) fn format_description(found: &ConcurrencyLimitDescription) -> String {
    let limit = found.limit.clone().unwrap_or_default();
    let mut text = summary(&limit);
    if let Some(gate) = &found.gate {
        if !limit.rate_overrides.is_empty() {
            text += &format!("Rate of {}: {}\n", escape(&gate.key), limit.rates_of(&gate.key));
        }
        return text + &gate_text(gate);
    }
    let usage = limit.usage.unwrap_or_default();
    text += &format!(
        "Keys in use: {}, admitted: {}, queued: {}\n",
        usage.key_count, usage.holder_count, usage.waiter_count
    );
    if !found.busiest.is_empty() {
        let mut rows = vec![cells(["KEY", "PERMITS", "ADMITTED", "QUEUED"])];
        rows.extend(found.busiest.iter().map(|gate| {
            let [holders, waiters] = [gate.holder_count, gate.waiter_count].map(|n| n.to_string());
            cells([&gate.key, &format_permits(gate.places), &holders, &waiters])
        }));
        if limit.has_rates() {
            let recent = found
                .busiest
                .iter()
                .map(|gate| gate.recent_starts_text().unwrap_or_else(|| "-".to_owned()));
            add_column(&mut rows, "RECENT STARTS", recent);
            let next = |gate: &Gate| gate.next_start().unwrap_or_else(|| "-".to_owned());
            add_column(&mut rows, "NEXT START", found.busiest.iter().map(next));
        }
        text += &format!("\n{}{}", table(&rows), rest(usage.key_count, found.busiest.len()));
    }
    if found.is_cut_off {
        text += "The server compared only some of the keys, so busier ones may exist\n";
    }
    text + &overrides(&limit)
}

fn gate_text(gate: &Gate) -> String {
    let start = match gate.key.as_str() {
        "" => "Permits".to_owned(),
        key => format!("Permits of {}", escape(key)),
    };
    let next = gate.next_start().map(|when| format!(", next start {when}")).unwrap_or_default();
    let rate = gate
        .recent_starts_text()
        .map(|count| format!("Starts in the last period: {count}{next}\n"));
    let rate = rate.unwrap_or_default();
    format!(
        "{start}: {}, admitted: {}, queued: {}\n{rate}{}{}",
        format_permits(gate.places),
        gate.holder_count,
        gate.waiter_count,
        members("HOLDS FOR", &gate.holders, gate.holder_count),
        members("WAITS FOR", &gate.waiters, gate.waiter_count),
    )
}

fn members(head: &str, members: &[GateMember], count: u64) -> String {
    if members.is_empty() {
        return String::new();
    }
    let mut rows = vec![cells([head, "WORKFLOW", "ACTIVITY", "PRIORITY", "RUN"])];
    rows.extend(members.iter().map(|member| {
        let [workflow, activity] = [&member.workflow_id, &member.activity_id]
            .map(|id| if id.is_empty() { "-" } else { id.as_str() });
        let age = rough(Duration::from_secs(member.seconds));
        // A holder that claimed its permit was never queued.
        let priority = if member.priority == 0 { "-".into() } else { member.priority.to_string() };
        cells([&age, workflow, activity, &priority, &member.run_id])
    }));
    format!("\n{}{}", table(&rows), rest(count, members.len()))
}

/// A line for those of `count` that a table does not show.
fn rest(count: u64, shown: usize) -> String {
    match count.saturating_sub(shown as u64) {
        0 => String::new(),
        rest => format!("and {rest} more\n"),
    }
}
