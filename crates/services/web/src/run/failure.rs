//! Short and full descriptions of failures.

use everspan_history::failure::chain;
use everspan_proto::{
    enums::TimeoutType,
    failure::{Failure, failure::FailureInfo},
};

use crate::pieces::{encoded::PayloadFormat, payload, text};

/// Longest message in a sentence, in characters.
const MESSAGE_MAX: usize = 200;

/// Finds the underlying failure. Activity, child workflow and Nexus operation failures only wrap their cause.
fn unwrap_cause(failure: &Failure) -> &Failure {
    let wraps = |failure: &Failure| {
        matches!(
            failure.failure_info,
            Some(
                FailureInfo::ActivityFailureInfo(_)
                    | FailureInfo::ChildWorkflowExecutionFailureInfo(_)
                    | FailureInfo::NexusOperationExecutionFailureInfo(_)
            )
        )
    };
    let mut found = failure;
    while let (true, Some(cause)) = (wraps(found), found.cause.as_deref()) {
        found = cause;
    }
    found
}

fn timeout(kind: TimeoutType) -> &'static str {
    match kind {
        TimeoutType::StartToClose => "an attempt took longer than allowed",
        TimeoutType::ScheduleToStart => "no worker took it in time",
        TimeoutType::ScheduleToClose => "all attempts together took longer than allowed",
        TimeoutType::Heartbeat => "its worker stopped sending heartbeats",
        TimeoutType::Unspecified => "timed out",
    }
}

/// True if an SDK moved the message and the stack trace into a payload. The server's verdicts lack them then.
pub(crate) fn is_encoded(failure: &Failure) -> bool {
    unwrap_cause(failure).encoded_attributes.is_some()
}

/// Formats a failure's message and stack trace with `words`. If they need a codec, the browser formats them with
/// `format`.
fn format_message(
    failure: &Failure,
    format: PayloadFormat<'_>,
    words: impl Fn(&str, &str) -> String,
) -> String {
    let Some(attributes) = &failure.encoded_attributes else {
        return words(&failure.message, &failure.stack_trace);
    };
    let fields: serde_json::Value = serde_json::from_slice(&attributes.data).unwrap_or_default();
    let message = fields["message"].as_str().unwrap_or(&failure.message);
    let trace = fields["stack_trace"].as_str().unwrap_or(&failure.stack_trace);
    if matches!(format, PayloadFormat::Headline(_))
        && attributes.data.len() > payload::ENCODED_BRIEF_MAX
    {
        return words(message, trace);
    }
    payload::decoded_or(attributes, format, words(message, trace))
}

/// A failure in a few words: "AmountError: refund exceeds the payment".
pub(crate) fn headline(failure: &Failure) -> String {
    let failure = unwrap_cause(failure);
    let kind = match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(info)) => {
            return timeout(info.timeout_type()).to_owned();
        }
        Some(FailureInfo::ApplicationFailureInfo(info)) if !is_common(&info.r#type) => {
            info.r#type.as_str()
        }
        _ => "",
    };
    format_message(failure, PayloadFormat::Headline(kind), |message, _| {
        match text::short(text::first_line(message), MESSAGE_MAX).as_str() {
            "" if kind.is_empty() => "no reason given".to_owned(),
            "" => kind.to_owned(),
            message if message.starts_with(kind) => message.to_owned(),
            message => format!("{kind}: {message}"),
        }
    })
}

/// True for generic error types, such as "Exception", that are not worth showing.
fn is_common(kind: &str) -> bool {
    matches!(kind, "Error" | "Exception" | "wrapError" | "errorString" | "fundamental")
}

/// A failure with its stack traces and all its causes.
pub(crate) fn whole(failure: &Failure) -> String {
    let one = |failure: &Failure| {
        let kind = match &failure.failure_info {
            Some(FailureInfo::ApplicationFailureInfo(info)) => info.r#type.as_str(),
            _ => "",
        };
        let between = if kind.is_empty() { "" } else { ": " };
        let text = format_message(failure, PayloadFormat::Failure, |message, trace| {
            match trace.trim_end() {
                "" => message.to_owned(),
                trace => format!("{message}\n{trace}"),
            }
        });
        format!("{kind}{between}{text}")
    };
    chain(failure).map(one).collect::<Vec<_>>().join("\n\nCaused by ")
}

#[cfg(test)]
mod tests {
    use everspan_proto::failure::{
        ActivityFailureInfo, ApplicationFailureInfo, TimeoutFailureInfo,
    };

    use super::*;

    fn application(kind: &str, message: &str) -> Failure {
        let info = ApplicationFailureInfo { r#type: kind.into(), ..Default::default() };
        Failure {
            message: message.into(),
            stack_trace: "  at reserve (stock.ts:41)\n".into(),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            ..Failure::default()
        }
    }

    #[test]
    fn activity_failure_headline_uses_its_cause() {
        let failure = Failure {
            message: "activity error".into(),
            cause: Some(Box::new(application("AmountError", "refund exceeds the payment\nmore"))),
            failure_info: Some(FailureInfo::ActivityFailureInfo(ActivityFailureInfo::default())),
            ..Failure::default()
        };
        assert_eq!(headline(&failure), "AmountError: refund exceeds the payment");
        assert_eq!(
            whole(&failure),
            "activity error\n\nCaused by AmountError: refund exceeds the payment\nmore\n  at reserve (stock.ts:41)"
        );
    }

    #[test]
    fn failure_headline_omits_generic_error_types() {
        assert_eq!(headline(&application("Error", "connection refused")), "connection refused");
        assert_eq!(headline(&application("KeyError", "")), "KeyError");
        assert_eq!(headline(&Failure::default()), "no reason given");
    }

    #[test]
    fn heartbeat_timeout_headline_names_missing_heartbeats() {
        let mut info = TimeoutFailureInfo::default();
        info.set_timeout_type(TimeoutType::Heartbeat);
        let failure = Failure {
            failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
            ..Failure::default()
        };
        assert_eq!(headline(&failure), "its worker stopped sending heartbeats");
    }
}
