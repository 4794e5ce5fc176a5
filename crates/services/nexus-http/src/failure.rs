//! Converts failures to and from the Nexus protocol's JSON. Workers with older SDKs and external addresses use it.
//! For a failure of the API, the details contain the API's own JSON.

use std::collections::HashMap;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use everspan_api_json::descriptors;
use everspan_execution::convert::cut_causes;
use everspan_proto::{
    common::{Payload, Payloads},
    enums::NexusHandlerErrorRetryBehavior as RetryBehavior,
    failure::{
        ApplicationFailureInfo, CanceledFailureInfo, Failure, NexusHandlerFailureInfo,
        failure::FailureInfo,
    },
    nexus_api,
};
use everspan_types::{Error, Result};
use prost::{Message, Name};
use prost_reflect::{DeserializeOptions, DynamicMessage};
use serde::Deserialize;
use serde_json::{Value, json};

const FAILURE: &str = "temporal.api.failure.v1.Failure";

/// Failure types that the protocol defines.
const HANDLER_ERROR: &str = "nexus.HandlerError";
const OPERATION_ERROR: &str = "nexus.OperationError";
/// Metadata key of an error that only wraps its cause. The Temporal server sends such errors.
const WRAPPER: &str = "unwrap-error";
/// Key in a handler error's details for its encoded message and stack trace.
const ENCODED: &str = "encodedAttributes";

/// Type of the API failure that stands for an unknown failure type.
const NEXUS_FAILURE: &str = "NexusFailure";

/// A failure in a request or response body.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct FailureBody {
    message: String,
    stack_trace: String,
    metadata: HashMap<String, String>,
    details: Option<Value>,
    cause: Option<Box<FailureBody>>,
}

impl From<FailureBody> for nexus_api::Failure {
    fn from(body: FailureBody) -> Self {
        Self {
            message: body.message,
            stack_trace: body.stack_trace,
            metadata: body.metadata,
            details: body.details.map(|details| details.to_string().into()).unwrap_or_default(),
            cause: body.cause.map(|cause| Box::new((*cause).into())),
        }
    }
}

/// Parses a failure from a body.
///
/// # Errors
/// `INVALID_ARGUMENT` if the body is no valid failure.
pub fn from_json(body: &[u8]) -> Result<nexus_api::Failure> {
    serde_json::from_slice::<FailureBody>(body).map(Into::into).map_err(unreadable)
}

/// Writes a failure as JSON.
///
/// # Errors
/// `INTERNAL` for a defect of the build.
pub fn to_json(failure: &Failure) -> Result<Value> {
    let cause = failure.cause.as_deref().map(to_json).transpose()?;
    if let Some(mut json) = kept_whole(failure) {
        json["message"] = failure.message.clone().into();
        if !failure.stack_trace.is_empty() {
            json["stackTrace"] = failure.stack_trace.clone().into();
        }
        if let Some(cause) = cause {
            json["cause"] = cause;
        }
        return Ok(json);
    }
    let (kind, details) = match &failure.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) => {
            let mut details = json!({ "type": info.r#type });
            match info.retry_behavior() {
                RetryBehavior::Retryable => details["retryableOverride"] = true.into(),
                RetryBehavior::NonRetryable => details["retryableOverride"] = false.into(),
                RetryBehavior::Unspecified => {}
            }
            if let Some(encoded) = &failure.encoded_attributes {
                let json = message_to_json(encoded)?.to_string();
                details[ENCODED] = URL_SAFE_NO_PAD.encode(json).into();
            }
            (HANDLER_ERROR, details)
        }
        _ => {
            // The details omit fields that the outer object already has.
            let rest = Failure {
                message: String::new(),
                stack_trace: String::new(),
                cause: None,
                ..failure.clone()
            };
            (FAILURE, message_to_json(&rest)?)
        }
    };
    let mut json = json!({
        "message": failure.message,
        "metadata": { "type": kind },
        "details": details,
    });
    if !failure.stack_trace.is_empty() {
        json["stackTrace"] = failure.stack_trace.clone().into();
    }
    if let Some(cause) = cause {
        json["cause"] = cause;
    }
    Ok(json)
}

/// Converts a protocol failure to the API's form.
///
/// # Errors
/// `INVALID_ARGUMENT` if the details are malformed.
pub fn of_failure(failure: nexus_api::Failure) -> Result<Failure> {
    let mut failure = convert(failure)?;
    cut_causes(Some(&mut failure));
    Ok(failure)
}

/// Converts an operation's error to a failure.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is malformed.
pub fn of_operation(error: nexus_api::UnsuccessfulOperationError) -> Result<Failure> {
    let mut failure = error.failure.unwrap_or_default();
    if failure.metadata.get(WRAPPER).is_some_and(|is_wrapper| is_wrapper == "true")
        && let Some(cause) = failure.cause.take()
    {
        failure = *cause;
    }
    let failure = of_failure(failure)?;
    let is_canceled = matches!(failure.failure_info, Some(FailureInfo::CanceledFailureInfo(_)));
    if error.operation_state != "canceled" || is_canceled {
        return Ok(failure);
    }
    let info = FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default());
    Ok(Failure { failure_info: Some(info), ..failure })
}

/// Converts a handler's error to a failure.
///
/// # Errors
/// `INVALID_ARGUMENT` if it is malformed.
pub fn of_handler(error: nexus_api::HandlerError) -> Result<Failure> {
    let info =
        NexusHandlerFailureInfo { r#type: error.error_type, retry_behavior: error.retry_behavior };
    let cause = convert(error.failure.unwrap_or_default())?;
    Ok(Failure {
        message: cause.message.clone(),
        cause: Some(Box::new(cause)),
        failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
        ..Failure::default()
    })
}

fn convert(failure: nexus_api::Failure) -> Result<Failure> {
    let nexus_api::Failure { message, stack_trace, metadata, details, cause } = failure;
    let cause = cause.map(|cause| convert(*cause).map(Box::new)).transpose()?;
    let of_protocol = || match &details[..] {
        [] => Ok(Value::Null),
        details => serde_json::from_slice::<Value>(details).map_err(unreadable),
    };
    let mut encoded_attributes = None;
    let info = match metadata.get("type").map(String::as_str) {
        Some(FAILURE) => None,
        Some(HANDLER_ERROR) => {
            let details = of_protocol()?;
            let retry_behavior = match details["retryableOverride"].as_bool() {
                Some(true) => RetryBehavior::Retryable,
                Some(false) => RetryBehavior::NonRetryable,
                None => RetryBehavior::Unspecified,
            };
            if let Some(encoded) = details[ENCODED].as_str() {
                let json = URL_SAFE_NO_PAD.decode(encoded).map_err(unreadable)?;
                encoded_attributes = Some(message_from_json(&json)?);
            }
            Some(FailureInfo::NexusHandlerFailureInfo(NexusHandlerFailureInfo {
                r#type: details["type"].as_str().unwrap_or_default().to_owned(),
                retry_behavior: retry_behavior as i32,
            }))
        }
        Some(OPERATION_ERROR) if of_protocol()?["state"] == "canceled" => {
            Some(FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default()))
        }
        Some(OPERATION_ERROR) => {
            Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
                r#type: "OperationError".into(),
                non_retryable: true,
                ..ApplicationFailureInfo::default()
            }))
        }
        _ => Some(FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
            r#type: NEXUS_FAILURE.into(),
            details: whole(&metadata, &details)?,
            ..ApplicationFailureInfo::default()
        })),
    };
    let mut converted = match info {
        None => message_from_json(&details)?,
        info => Failure { failure_info: info, encoded_attributes, ..Failure::default() },
    };
    converted.message = message;
    converted.stack_trace = stack_trace;
    converted.cause = cause.or(converted.cause);
    Ok(converted)
}

fn unreadable(what: impl std::fmt::Display) -> Error {
    Error::invalid(format!("failure details must be JSON serializable: {what}"))
}

fn conversion_error(what: impl std::fmt::Display) -> Error {
    Error::internal(format!("a failure: {what}"))
}

fn message_to_json<M: Message + Name>(message: &M) -> Result<Value> {
    let raw = message.encode_to_vec();
    let kind = descriptors::of::<M>().map_err(conversion_error)?;
    let message = DynamicMessage::decode(kind, &raw[..]).map_err(conversion_error)?;
    serde_json::to_value(message).map_err(conversion_error)
}

fn message_from_json<M: Message + Name + Default>(json: &[u8]) -> Result<M> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let mut json = serde_json::Deserializer::from_slice(json);
    let kind = descriptors::of::<M>().map_err(conversion_error)?;
    let message = DynamicMessage::deserialize_with_options(kind, &mut json, &options);
    message.map_err(unreadable)?.transcode_to().map_err(unreadable)
}

/// Keeps the metadata and details of an unknown failure type, for people to read.
fn whole(
    metadata: &std::collections::HashMap<String, String>,
    details: &[u8],
) -> Result<Option<Payloads>> {
    if metadata.is_empty() && details.is_empty() {
        return Ok(None);
    }
    let mut json = serde_json::Map::new();
    if !metadata.is_empty() {
        json.insert("metadata".into(), serde_json::json!(metadata));
    }
    if !details.is_empty() {
        json.insert("details".into(), serde_json::from_slice(details).map_err(unreadable)?);
    }
    let payload = Payload {
        metadata: [("encoding".to_owned(), Bytes::from_static(b"json/plain"))].into(),
        data: serde_json::Value::Object(json).to_string().into(),
        ..Payload::default()
    };
    Ok(Some(Payloads { payloads: vec![payload] }))
}

/// The JSON of an unknown failure type, if [`whole`] stored it.
fn kept_whole(failure: &Failure) -> Option<Value> {
    let Some(FailureInfo::ApplicationFailureInfo(info)) = &failure.failure_info else {
        return None;
    };
    let [payload] = &info.details.as_ref()?.payloads[..] else { return None };
    let is_kept = ApplicationFailureInfo {
        r#type: NEXUS_FAILURE.into(),
        details: info.details.clone(),
        ..ApplicationFailureInfo::default()
    } == *info;
    let json: Value = serde_json::from_slice(&payload.data).ok().filter(|_| is_kept)?;
    let mut names = json.as_object()?.keys();
    names.all(|name| name == "metadata" || name == "details").then_some(json)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn failure(kind: &str, details: &str) -> nexus_api::Failure {
        nexus_api::Failure {
            message: "why".into(),
            metadata: [("type".to_owned(), kind.to_owned())].into(),
            details: details.to_owned().into(),
            ..Default::default()
        }
    }

    #[test]
    fn temporal_failure_is_decoded_from_nexus_failure_details() {
        let details =
            r#"{"applicationFailureInfo": {"type": "Bad", "nonRetryable": true}, "new": 1}"#;
        let read = convert(failure(FAILURE, details)).unwrap();
        assert_eq!(read.message, "why");
        let Some(FailureInfo::ApplicationFailureInfo(info)) = read.failure_info else { panic!() };
        assert_eq!((info.r#type.as_str(), info.non_retryable), ("Bad", true));
    }

    #[test]
    fn foreign_nexus_failure_is_preserved_in_application_failure() {
        let read = convert(failure("else", "[1]")).unwrap();
        let Some(FailureInfo::ApplicationFailureInfo(info)) = read.failure_info else { panic!() };
        let data = info.details.unwrap().payloads[0].data.clone();
        assert_eq!(data, r#"{"details":[1],"metadata":{"type":"else"}}"#);
        assert!(convert(failure("else", "[")).is_err());
    }

    #[test]
    fn foreign_nexus_failure_round_trips() {
        let body =
            r#"{"cause":{"message":"below"},"details":"d","message":"why","metadata":{"k":"v"}}"#;
        let read = of_failure(from_json(body.as_bytes()).unwrap()).unwrap();
        let json = to_json(&read).unwrap();
        assert_eq!((&json["metadata"], &json["details"]), (&json!({ "k": "v" }), &json!("d")));
        assert_eq!(json["message"], "why");
        assert_eq!(json["cause"]["message"], "below");
    }

    #[test]
    fn temporal_failures_round_trip_through_nexus_json() {
        let cause = Failure { message: "below".into(), ..Failure::default() };
        let application = ApplicationFailureInfo { r#type: "Bad".into(), ..Default::default() };
        let handler = NexusHandlerFailureInfo { r#type: "INTERNAL".into(), retry_behavior: 2 };
        for info in [
            FailureInfo::ApplicationFailureInfo(application),
            FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default()),
            FailureInfo::NexusHandlerFailureInfo(handler),
        ] {
            let failure = Failure {
                message: "why".into(),
                stack_trace: "where".into(),
                cause: Some(Box::new(cause.clone())),
                failure_info: Some(info),
                ..Failure::default()
            };
            let body = to_json(&failure).unwrap().to_string();
            assert_eq!(of_failure(from_json(body.as_bytes()).unwrap()).unwrap(), failure);
        }
        assert!(from_json(b"[").is_err());
    }

    #[test]
    fn encoded_attributes_of_handler_error_round_trip() {
        let hidden = Payload { data: "secret".into(), ..Payload::default() };
        let handler = NexusHandlerFailureInfo { r#type: "INTERNAL".into(), retry_behavior: 0 };
        let failure = Failure {
            message: "Encoded failure".into(),
            encoded_attributes: Some(hidden),
            failure_info: Some(FailureInfo::NexusHandlerFailureInfo(handler)),
            ..Failure::default()
        };
        let body = to_json(&failure).unwrap();
        // The Temporal server's output for this payload.
        assert_eq!(body["details"][ENCODED], "eyJkYXRhIjoiYzJWamNtVjAifQ");
        assert_eq!(of_failure(from_json(body.to_string().as_bytes()).unwrap()).unwrap(), failure);
    }

    #[test]
    fn operation_error_marked_as_wrapper_is_unwrapped_to_its_cause() {
        let body = r#"{"message":"operation error","details":{"state":"failed"},
            "metadata":{"type":"nexus.OperationError","unwrap-error":"true"},
            "cause":{"message":"sold out"}}"#;
        let error = nexus_api::UnsuccessfulOperationError {
            operation_state: "failed".into(),
            failure: Some(from_json(body.as_bytes()).unwrap()),
        };
        assert_eq!(of_operation(error).unwrap().message, "sold out");
    }

    #[test]
    fn operation_error_state_maps_to_canceled_or_non_retryable_failure() {
        let read = |details: &str| convert(failure(OPERATION_ERROR, details)).unwrap().failure_info;
        let canceled = read(r#"{"state":"canceled"}"#);
        assert!(matches!(canceled, Some(FailureInfo::CanceledFailureInfo(_))));
        let failed = read(r#"{"state":"failed"}"#);
        assert!(matches!(failed, Some(FailureInfo::ApplicationFailureInfo(i)) if i.non_retryable));
    }

    #[test]
    fn canceled_operation_becomes_canceled_failure() {
        let error = nexus_api::UnsuccessfulOperationError {
            operation_state: "canceled".into(),
            failure: Some(failure("else", "")),
        };
        let info = of_operation(error).unwrap().failure_info;
        assert!(matches!(info, Some(FailureInfo::CanceledFailureInfo(_))));
    }
}
