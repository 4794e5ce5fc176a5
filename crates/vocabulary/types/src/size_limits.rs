//! The limits on payloads and histories that a namespace can change, and everything that follows from them.

use std::borrow::Cow;

use everspan_proto::history::{HistoryEvent, history_event::Attributes};

use crate::{Error, Limits, Result, amount, remedy};

/// The reason with which a run is terminated if a worker cannot send its commands. The event's details have the remedy.
pub const MESSAGE_TOO_LARGE: &str = "GrpcMessageTooLarge";
/// Largest request that a payload limit can allow, in bytes.
const REQUEST_BYTES_MAX: usize = 128 << 20;
/// The default limit on payloads, for which the default limits on requests are made.
const PAYLOAD_BYTES_DEFAULT: usize = 2 << 20;
/// A limit on events allows at least one signal for this many events, and one update for twice as many. A streamed batch
/// takes a signal, an update and about nine events, so a stream reaches the limit on events first.
const EVENTS_PER_SIGNAL: u64 = 4;
/// What all SDKs put into the error about a payload that they did not send because of the server's limit.
const SDK_PAYLOAD_ERRORS: [&str; 2] = ["[TMPRL1103]", "PayloadsTooLarge"];
/// The same for the commands of a workflow task, which SDKs can send in pages.
const SDK_COMMANDS_ERROR: &str = "Workflow task completion exceeds the namespace size limit";

/// A limit that `everspan limits set` can raise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeKind {
    Payload,
    HistoryBytes,
    HistoryEvents,
}

impl SizeKind {
    fn flag(self) -> &'static str {
        match self {
            Self::Payload => "--payload-bytes",
            Self::HistoryBytes => "--history-bytes",
            Self::HistoryEvents => "--history-events",
        }
    }

    fn unit(self) -> &'static str {
        if self == Self::HistoryEvents { "events" } else { "bytes" }
    }

    /// A value as the flag takes it.
    fn argument(self, value: u64) -> String {
        match self {
            Self::HistoryEvents => value.to_string(),
            _ => amount::exact_size(value).replace(' ', ""),
        }
    }

    /// The command that sets this limit comfortably above a size.
    pub(crate) fn command(self, namespace: &str, size: u64) -> String {
        let value = match self {
            Self::Payload => size.next_power_of_two().max(1 << 20),
            Self::HistoryBytes => size.saturating_mul(2).next_power_of_two().max(1 << 20),
            Self::HistoryEvents => size.saturating_mul(2).next_multiple_of(10_000),
        };
        let namespace = remedy::flag("--namespace", namespace);
        format!("everspan limits set {namespace} {} {}", self.flag(), self.argument(value))
    }

    /// The highest limit that nodes with this memory budget can serve, and why.
    fn highest(self, budget: u64, is_archived: bool) -> (u64, &'static str) {
        let whole_mib = |bytes: u64| bytes >> 20 << 20;
        match self {
            Self::Payload if budget / 64 > REQUEST_BYTES_MAX as u64 / 2 => {
                (REQUEST_BYTES_MAX as u64 / 2, "no request can be larger than twice that")
            }
            Self::Payload => (whole_mib(budget / 64), "a payload can take 1/64 of it"),
            Self::HistoryBytes if is_archived => (
                whole_mib(budget / 8),
                "the namespace's archive holds several copies of a history in memory",
            ),
            Self::HistoryBytes => (64 << 30, "no history can be larger"),
            Self::HistoryEvents => (budget / 4_096, "a reset holds all events in memory"),
        }
    }
}

/// A namespace's own limits. The configuration has the others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SizeOverrides {
    pub payload_bytes: Option<u64>,
    pub history_bytes: Option<u64>,
    pub history_events: Option<u64>,
}

impl SizeOverrides {
    /// Checks new limits against the smallest memory budget of the nodes, in bytes.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for a limit that no run fits into, or that is above both the configured one and what the
    /// budget can serve.
    pub fn check(&self, configured: &Limits, budget: u64, is_archived: bool) -> Result<()> {
        for (kind, value, lowest, default) in [
            (SizeKind::Payload, self.payload_bytes, 1 << 10, configured.blob_size_max as u64),
            (
                SizeKind::HistoryBytes,
                self.history_bytes,
                64 << 10,
                configured.history_bytes_max.unsigned_abs(),
            ),
            (
                SizeKind::HistoryEvents,
                self.history_events,
                16,
                configured.history_events_max.unsigned_abs(),
            ),
        ] {
            let Some(value) = value else { continue };
            let (flag, (highest, reason)) = (kind.flag(), kind.highest(budget, is_archived));
            let highest = highest.max(default);
            let range = format!(
                "{flag} must be from {} to {}",
                kind.argument(lowest),
                kind.argument(highest)
            );
            if value < lowest {
                return Err(Error::invalid(range));
            }
            if value > highest {
                let budget = budget >> 20;
                return Err(Error::invalid(format!(
                    "{range} with a memory budget of {budget} MiB (node.memory_bytes): {reason}"
                )));
            }
        }
        Ok(())
    }
}

/// `value` times `new / old`.
fn scale<T: TryFrom<u128> + TryInto<u128> + Copy>(value: T, new: u64, old: u64) -> T {
    let scaled =
        value.try_into().ok().map(|value: u128| value * u128::from(new) / u128::from(old.max(1)));
    scaled.and_then(|scaled| T::try_from(scaled.max(1)).ok()).unwrap_or(value)
}

impl Limits {
    /// The limits of a namespace. Warnings and the suggestion to continue as new keep their share of a limit. Limits
    /// that a run would otherwise meet first grow with it.
    #[must_use]
    pub fn with_sizes(&self, own: SizeOverrides) -> Cow<'_, Self> {
        let mut limits = Cow::Borrowed(self);
        if let Some(new) = own.payload_bytes {
            let (to, old) = (limits.to_mut(), self.blob_size_max as u64);
            to.blob_size_max = usize::try_from(new).unwrap_or(usize::MAX);
            to.blob_size_warn = scale(to.blob_size_warn, new, old);
            let two_payloads = if new > old { to.blob_size_max.saturating_mul(2) } else { 0 };
            for sum in [
                &mut to.buffered_bytes_max,
                &mut to.state_bytes_max,
                &mut to.updates_in_flight_bytes_max,
                &mut to.workflow_task_completion_bytes_max,
            ] {
                *sum = two_payloads.max(*sum);
            }
        }
        if let Some(new) = own.history_bytes {
            let (to, old) = (limits.to_mut(), self.history_bytes_max.unsigned_abs());
            to.history_bytes_max = i64::try_from(new).unwrap_or(i64::MAX);
            to.history_bytes_warn = scale(to.history_bytes_warn, new, old);
            to.suggest_continue_as_new_bytes = scale(to.suggest_continue_as_new_bytes, new, old);
        }
        if let Some(new) = own.history_events {
            let (to, old) = (limits.to_mut(), self.history_events_max.unsigned_abs());
            to.history_events_max = i64::try_from(new).unwrap_or(i64::MAX);
            to.history_events_warn = scale(to.history_events_warn, new, old);
            to.suggest_continue_as_new_events = scale(to.suggest_continue_as_new_events, new, old);
            let signals = i64::try_from(new / EVENTS_PER_SIGNAL).unwrap_or(i64::MAX);
            let updates = usize::try_from(signals / 2).unwrap_or(usize::MAX);
            let new = new.max(old);
            to.signals_max = scale(to.signals_max, new, old).max(signals);
            to.updates_max = scale(to.updates_max, new, old).max(updates);
            to.suggest_continue_as_new_updates = scale(
                to.suggest_continue_as_new_updates,
                to.updates_max as u64,
                self.updates_max as u64,
            );
        }
        limits
    }

    /// Whether a payload of this size is too large.
    #[must_use]
    pub fn exceeded_payload(&self, bytes: usize) -> Option<ExceededSize> {
        ExceededSize::of_payload(bytes, self.blob_size_max)
    }

    /// The advice for an error about the limit on signals or updates, which follow the limit on events.
    #[must_use]
    pub fn message_limit_advice(&self, namespace: &str) -> String {
        let events = self.history_events_max.unsigned_abs();
        format!("To raise it: {}", SizeKind::HistoryEvents.command(namespace, events))
    }

    /// The advice for an error for which [`is_sdk_payload_error`] is true.
    #[must_use]
    pub fn sdk_error_advice(&self, error: &str, namespace: &str) -> String {
        if !error.contains(SDK_COMMANDS_ERROR) {
            return self.payload_advice(namespace);
        }
        let limit = self.workflow_task_completion_bytes_max as u64;
        let advice = format!(
            "The steps of one workflow task may total {}. Start fewer at once",
            amount::exact_size(limit)
        );
        if limit >= REQUEST_BYTES_MAX as u64 {
            return advice;
        }
        // The limit is at least twice that on payloads.
        let command = SizeKind::Payload.command(namespace, limit / 2 + 1);
        format!("{advice}, or raise the limit and restart the workers: {command}")
    }

    /// The advice for a payload or message that an SDK found too large. SDKs do not say how large it was.
    #[must_use]
    pub fn payload_advice(&self, namespace: &str) -> String {
        let limit = self.blob_size_max as u64;
        let shown = amount::exact_size(limit);
        let highest = REQUEST_BYTES_MAX as u64 / 2;
        if limit >= highest {
            return format!(
                "The payload limit is {shown}, and cannot be raised. Restart any worker that is older than this \
                 limit, or pass a reference to the data"
            );
        }
        let command = SizeKind::Payload.command(namespace, (limit * 4).min(highest));
        format!(
            "The payload limit is {shown}. SDKs read it at their start, so restart the workers after any change. To raise it: {command}"
        )
    }
}

/// True for the error by which an SDK reports that payloads exceed a limit of the server.
#[must_use]
pub fn is_sdk_payload_error(message: &str) -> bool {
    SDK_PAYLOAD_ERRORS.iter().chain([&SDK_COMMANDS_ERROR]).any(|text| message.contains(text))
}

/// The advice for an error about a limit on pending work, which only the configuration can change.
#[must_use]
pub fn pending_limit_advice(setting: &str) -> String {
    format!("Start fewer at once, or raise the setting limits.{setting}")
}

/// The limit on requests: the configured one, or enough for two payloads if their limit was raised.
#[must_use]
pub fn request_bytes_max(configured: usize, payload_bytes_max: usize) -> usize {
    if payload_bytes_max <= PAYLOAD_BYTES_DEFAULT {
        return configured;
    }
    configured.max(payload_bytes_max.saturating_mul(2).min(REQUEST_BYTES_MAX))
}

/// A size above its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExceededSize {
    /// The limit to raise.
    pub kind: SizeKind,
    pub size: u64,
    pub limit: u64,
}

impl ExceededSize {
    /// For the payload limit, or one that follows it. None if the size is within the limit.
    #[must_use]
    pub fn of_payload(size: usize, limit: usize) -> Option<Self> {
        (size > limit).then_some(Self {
            kind: SizeKind::Payload,
            size: size as u64,
            limit: limit as u64,
        })
    }

    /// For a limit on histories. None if the size is within the limit.
    #[must_use]
    pub fn of_history(kind: SizeKind, size: i64, limit: i64) -> Option<Self> {
        (size > limit).then_some(Self {
            kind,
            size: size.unsigned_abs(),
            limit: limit.unsigned_abs(),
        })
    }

    /// Temporal's text, which SDKs match on, followed by the figures and the command that raises the limit.
    #[must_use]
    pub fn message(&self, text: &str, namespace: &str) -> String {
        let Self { kind, size, limit } = *self;
        let stop = if text.ends_with('.') { "" } else { "." };
        let (unit, command) = (kind.unit(), kind.command(namespace, size));
        format!(
            "{text}{stop} It has {size} {unit}, and the limit is {limit}. To raise it: {command}"
        )
    }
}

/// True for the event by which a server, also Temporal's, terminated a run for the size of its history or of a payload.
#[must_use]
pub fn is_size_termination(event: &HistoryEvent) -> bool {
    const REASONS: [&str; 4] = [
        "exceeds limit",
        "exceeds size limit",
        "exceeds the per-workflow limit",
        MESSAGE_TOO_LARGE,
    ];
    matches!(&event.attributes, Some(Attributes::WorkflowExecutionTerminatedEventAttributes(a))
        if a.identity == "history-service" && REASONS.iter().any(|text| a.reason.contains(text)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const AGENTS: SizeOverrides = SizeOverrides {
        payload_bytes: Some(32 << 20),
        history_bytes: Some(1 << 30),
        history_events: Some(500_000),
    };

    #[test]
    fn overriding_a_size_limit_scales_the_limits_derived_from_it() {
        let configured = Limits::default();
        assert_eq!(configured.blob_size_max, PAYLOAD_BYTES_DEFAULT);
        assert!(matches!(configured.with_sizes(SizeOverrides::default()), Cow::Borrowed(_)));
        let raised = configured.with_sizes(AGENTS);
        assert_eq!((raised.blob_size_warn, raised.buffered_bytes_max), (8 << 20, 64 << 20));
        assert_eq!((raised.suggest_continue_as_new_events, raised.signals_max), (40_000, 125_000));
        assert_eq!((raised.updates_max, raised.suggest_continue_as_new_updates), (62_500, 56_250));
        assert_eq!(raised.suggest_continue_as_new_bytes, (4 << 30) / 50);
        let lower = SizeOverrides { history_events: Some(100), ..SizeOverrides::default() };
        let lowered = configured.with_sizes(lower);
        assert_eq!((lowered.history_events_warn, lowered.signals_max), (20, 10_000));
        let requests = [2, 3, 32, 128].map(|mib| request_bytes_max(4 << 20, mib << 20) >> 20);
        assert_eq!(requests, [4, 6, 64, 128]);
    }

    #[test]
    fn size_overrides_are_bounded_by_memory_budget() {
        let refusal = |own: SizeOverrides, budget_mib: u64, is_archived| {
            own.check(&Limits::default(), budget_mib << 20, is_archived)
                .err()
                .map(|e| e.to_string())
        };
        assert_eq!(refusal(AGENTS, 2_048, false), None);
        assert!(
            refusal(AGENTS, 1_024, false)
                .unwrap()
                .contains("--payload-bytes must be from 1KiB to 16MiB")
        );
        assert!(
            refusal(AGENTS, 2_048, true)
                .unwrap()
                .contains("to 256MiB with a memory budget of 2048 MiB")
        );
        let events =
            |count| SizeOverrides { history_events: Some(count), ..SizeOverrides::default() };
        assert_eq!(
            refusal(events(51_200), 128, false),
            None,
            "the configured limit is always allowed"
        );
        assert!(
            refusal(events(51_201), 128, false).is_some()
                && refusal(events(0), 128, false).is_some()
        );
    }

    #[test]
    fn size_limit_messages_suggest_sufficient_new_limit() {
        let limits = Limits::default();
        assert_eq!(limits.exceeded_payload(2 << 20), None);
        assert_eq!(
            limits.exceeded_payload(5_000_000).unwrap().message("Too large.", "my agents"),
            "Too large. It has 5000000 bytes, and the limit is 2097152. To raise it: \
             everspan limits set --namespace \"my agents\" --payload-bytes 8MiB"
        );
        let advice = |payload_bytes| {
            let own = SizeOverrides { payload_bytes, ..SizeOverrides::default() };
            limits.with_sizes(own).payload_advice("a")
        };
        assert!(advice(None).ends_with("everspan limits set --namespace a --payload-bytes 8MiB"));
        assert!(advice(Some(32 << 20)).ends_with("--payload-bytes 64MiB"));
        assert!(advice(Some(64 << 20)).contains("cannot be raised"));
        let advice =
            limits.sdk_error_advice(&format!("RequestTooLarge: {SDK_COMMANDS_ERROR}"), "a");
        assert!(advice.contains("total 40 MiB") && advice.ends_with("--payload-bytes 32MiB"));
    }
}
