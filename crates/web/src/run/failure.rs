//! Failures in a few words, and in full.

use everspan_history::failure::chain;
use everspan_proto::{
    enums::TimeoutType,
    failure::{Failure, failure::FailureInfo},
};

use crate::pieces::text;

/// Longest message in a sentence, in characters.
const MESSAGE_MAX: usize = 200;

/// The failure that says what happened. Those of activities, children and operations only wrap their cause.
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
        TimeoutType::StartToClose => "a try took longer than allowed",
        TimeoutType::ScheduleToStart => "no worker took it in time",
        TimeoutType::ScheduleToClose => "all tries together took longer than allowed",
        TimeoutType::Heartbeat => "its worker fell silent",
        TimeoutType::Unspecified => "timed out",
    }
}

/// A failure in a few words: "AmountError: refund exceeds the payment".
pub(crate) fn headline(failure: &Failure) -> String {
    let failure = unwrap_cause(failure);
    let message = text::short(text::first_line(&failure.message), MESSAGE_MAX);
    match &failure.failure_info {
        Some(FailureInfo::TimeoutFailureInfo(info)) => timeout(info.timeout_type()).to_owned(),
        Some(FailureInfo::ApplicationFailureInfo(info)) if !is_common(&info.r#type, &message) => {
            match message.as_str() {
                "" => info.r#type.clone(),
                _ => format!("{}: {message}", info.r#type),
            }
        }
        _ if message.is_empty() => "no reason given".into(),
        _ => message,
    }
}

/// True if a type says nothing, or if the message says it too.
fn is_common(kind: &str, message: &str) -> bool {
    matches!(kind, "" | "Error" | "Exception" | "wrapError" | "errorString" | "fundamental")
        || message.starts_with(kind)
}

/// A failure with its stack traces and all its causes.
pub(crate) fn whole(failure: &Failure) -> String {
    let one = |failure: &Failure| {
        let kind = match &failure.failure_info {
            Some(FailureInfo::ApplicationFailureInfo(info)) => info.r#type.as_str(),
            _ => "",
        };
        let between = if kind.is_empty() { "" } else { ": " };
        let trace = failure.stack_trace.trim_end();
        let end = if trace.is_empty() { "" } else { "\n" };
        format!("{kind}{between}{}{end}{trace}", failure.message)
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
    fn a_wrapper_gives_way_to_its_cause() {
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
    fn types_that_say_nothing_are_left_out() {
        assert_eq!(headline(&application("Error", "connection refused")), "connection refused");
        assert_eq!(headline(&application("KeyError", "")), "KeyError");
        assert_eq!(headline(&Failure::default()), "no reason given");
    }

    #[test]
    fn timeouts_say_who_was_late() {
        let mut info = TimeoutFailureInfo::default();
        info.set_timeout_type(TimeoutType::Heartbeat);
        let failure = Failure {
            failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
            ..Failure::default()
        };
        assert_eq!(headline(&failure), "its worker fell silent");
    }
}
