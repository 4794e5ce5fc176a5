//! The attributes that filters can use: system and custom ones.
//!
//! The history keeps a compatible type that a client gave a value: `Keyword` for `Text` or `KeywordList`, or `Int` for
//! `Double`. Any other type is replaced with the registered one, so that filters find the value.

use everspan_proto::enums::WorkflowExecutionStatus as Status;
use serde::{Deserialize, Serialize};

/// The type of a search attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttributeType {
    /// Compared as a whole.
    Keyword,
    Text,
    /// A set of keywords.
    KeywordList,
    Int,
    Double,
    Bool,
    Datetime,
}

impl AttributeType {
    /// The type's name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            AttributeType::Keyword => "Keyword",
            AttributeType::Text => "Text",
            AttributeType::KeywordList => "KeywordList",
            AttributeType::Int => "Int",
            AttributeType::Double => "Double",
            AttributeType::Bool => "Bool",
            AttributeType::Datetime => "Datetime",
        }
    }

    /// The type with this name in the API.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        use AttributeType as T;
        [T::Keyword, T::Text, T::KeywordList, T::Int, T::Double, T::Bool, T::Datetime]
            .into_iter()
            .find(|t| t.name() == name)
    }
}

/// The left side of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Field {
    WorkflowId,
    RunId,
    WorkflowType,
    TaskQueue,
    Status,
    StartTime,
    ExecutionTime,
    CloseTime,
    ExecutionDuration,
    HistoryLength,
    HistorySize,
    Transitions,
    ParentWorkflowId,
    ParentRunId,
    RootWorkflowId,
    RootRunId,
    /// A search attribute of the record.
    Attribute(String, AttributeType),
}

/// Fields of every record, by their names in the API.
const FIELDS: &[(&str, Field)] = &[
    ("WorkflowId", Field::WorkflowId),
    ("RunId", Field::RunId),
    ("WorkflowType", Field::WorkflowType),
    ("TaskQueue", Field::TaskQueue),
    ("ExecutionStatus", Field::Status),
    ("StartTime", Field::StartTime),
    ("ExecutionTime", Field::ExecutionTime),
    ("CloseTime", Field::CloseTime),
    ("ExecutionDuration", Field::ExecutionDuration),
    ("HistoryLength", Field::HistoryLength),
    ("HistorySizeBytes", Field::HistorySize),
    ("StateTransitionCount", Field::Transitions),
    ("ParentWorkflowId", Field::ParentWorkflowId),
    ("ParentRunId", Field::ParentRunId),
    ("RootWorkflowId", Field::RootWorkflowId),
    ("RootRunId", Field::RootRunId),
];

/// Marks runs that belong to the server's own features. Lists hide them unless the filter names this attribute.
pub const DIVISION: &str = "TemporalNamespaceDivision";

/// System attributes that are stored like custom ones. The flag is true if clients may set them, at a start or
/// in a workflow.
const PREDEFINED: &[(&str, AttributeType, bool)] = &[
    ("TemporalChangeVersion", AttributeType::KeywordList, true),
    ("BinaryChecksums", AttributeType::KeywordList, true),
    ("BuildIds", AttributeType::KeywordList, true),
    ("BatcherNamespace", AttributeType::Keyword, true),
    ("BatcherUser", AttributeType::Keyword, true),
    ("TemporalScheduledStartTime", AttributeType::Datetime, true),
    ("TemporalScheduledById", AttributeType::Keyword, true),
    ("TemporalSchedulePaused", AttributeType::Bool, true),
    (DIVISION, AttributeType::Keyword, true),
    ("TemporalPauseInfo", AttributeType::KeywordList, true),
    ("TemporalReportedProblems", AttributeType::KeywordList, true),
    ("TemporalPriorityKey", AttributeType::Int, true),
    ("TemporalFairnessKey", AttributeType::Keyword, true),
    ("TemporalWorkerDeploymentVersion", AttributeType::Keyword, false),
    ("TemporalWorkflowVersioningBehavior", AttributeType::Keyword, false),
    ("TemporalWorkerDeployment", AttributeType::Keyword, false),
    ("TemporalUsedWorkerDeploymentVersions", AttributeType::KeywordList, false),
    ("TemporalExternalPayloadCount", AttributeType::Int, false),
    ("TemporalExternalPayloadSizeBytes", AttributeType::Int, false),
];

/// Names the task queue in which a run waits for a worker. No record has it: see [`crate::Query::with_waiting_runs`].
pub(crate) const WAITS_IN_QUEUE: &str = "EverspanWaitsInQueue";

/// Marks an inactive copy.
const RUN_MODE: &str = "EverspanRunMode";

/// Attributes that the Temporal server lacks. Filters know them, but lists show only [`RUN_MODE`].
const OWN: &[(&str, AttributeType)] = &[
    ("EverspanReportedProblems", AttributeType::KeywordList),
    (WAITS_IN_QUEUE, AttributeType::Keyword),
    (RUN_MODE, AttributeType::Keyword),
    ("EverspanWaitsFor", AttributeType::KeywordList),
    ("EverspanReplacedBy", AttributeType::Keyword),
    ("EverspanFailedStep", AttributeType::Keyword),
    ("EverspanErrorType", AttributeType::Keyword),
    ("EverspanErrorMessage", AttributeType::Keyword),
    ("EverspanFailureCause", AttributeType::Keyword),
    ("EverspanRunningSteps", AttributeType::KeywordList),
    ("EverspanRunningStepCount", AttributeType::Int),
];

const PREFIX: &str = "Temporal";

/// True if lists do not show this attribute.
pub(crate) fn is_hidden(name: &str) -> bool {
    name != RUN_MODE && OWN.iter().any(|(own, _)| *own == name)
}

/// The type of a system attribute that is stored like custom ones.
pub(crate) fn predefined_type(name: &str) -> Option<AttributeType> {
    let known = PREDEFINED
        .iter()
        .map(|(known, kind, _)| (known, kind))
        .chain(OWN.iter().map(|(own, kind)| (own, kind)));
    known.into_iter().find(|(known, _)| **known == name).map(|(_, kind)| *kind)
}

impl Field {
    fn system(name: &str) -> Option<Field> {
        if let Some((_, field)) = FIELDS.iter().find(|(n, _)| *n == name) {
            return Some(field.clone());
        }
        predefined_type(name).map(|kind| Field::Attribute(name.to_owned(), kind))
    }

    /// Finds the field for a name in a filter. System attributes take precedence over custom ones. Their
    /// `Temporal` prefix is optional. `ScheduleId` means the workflow ID unless a custom attribute has that
    /// name.
    pub(crate) fn resolve(
        name: &str,
        custom: &dyn Fn(&str) -> Option<AttributeType>,
    ) -> Option<Field> {
        if let Some(field) = Field::system(name) {
            return Some(field);
        }
        if let Some(kind) = custom(name) {
            return Some(Field::Attribute(name.to_owned(), kind));
        }
        let bare = name.strip_prefix(PREFIX);
        if bare.unwrap_or(name) == "ScheduleId" {
            return Some(Field::WorkflowId);
        }
        match bare {
            Some(bare) => Field::system(bare),
            None => Field::system(&format!("{PREFIX}{name}")),
        }
    }

    /// The field's name in the API.
    pub(crate) fn name(&self) -> &str {
        match self {
            Field::Attribute(name, _) => name,
            field => FIELDS.iter().find(|(_, f)| f == field).map_or("", |(name, _)| name),
        }
    }

    pub(crate) fn kind(&self) -> AttributeType {
        match self {
            Field::WorkflowId
            | Field::RunId
            | Field::WorkflowType
            | Field::TaskQueue
            | Field::Status
            | Field::ParentWorkflowId
            | Field::ParentRunId
            | Field::RootWorkflowId
            | Field::RootRunId => AttributeType::Keyword,
            Field::StartTime | Field::ExecutionTime | Field::CloseTime => AttributeType::Datetime,
            Field::ExecutionDuration
            | Field::HistoryLength
            | Field::HistorySize
            | Field::Transitions => AttributeType::Int,
            Field::Attribute(_, kind) => *kind,
        }
    }
}

/// The type of a system attribute, if clients may set it at a start or in a workflow.
#[must_use]
pub fn settable_system_attribute(name: &str) -> Option<&'static str> {
    PREDEFINED.iter().find(|(n, _, settable)| *n == name && *settable).map(|(_, k, _)| k.name())
}

/// True if the name belongs to a system attribute.
#[must_use]
pub fn is_system_attribute(name: &str) -> bool {
    Field::system(name).is_some()
}

/// The system attributes of the Temporal server, and their types.
pub fn system_attributes() -> impl Iterator<Item = (&'static str, AttributeType)> {
    let fields = FIELDS.iter().map(|(name, field)| (*name, field.kind()));
    fields.chain(PREDEFINED.iter().map(|(name, kind, _)| (*name, *kind)))
}

/// The short name of a status in the API, such as `ContinuedAsNew`.
#[must_use]
pub fn status_name(status: i32) -> &'static str {
    match Status::try_from(status).unwrap_or(Status::Unspecified) {
        Status::Unspecified => "Unspecified",
        Status::Running => "Running",
        Status::Completed => "Completed",
        Status::Failed => "Failed",
        Status::Canceled => "Canceled",
        Status::Terminated => "Terminated",
        Status::ContinuedAsNew => "ContinuedAsNew",
        Status::TimedOut => "TimedOut",
        Status::Paused => "Paused",
    }
}

/// All statuses, including 0 (unspecified).
pub(crate) const STATUSES: std::ops::RangeInclusive<i32> = 0..=8;

/// The status with this short or protobuf name.
pub(crate) fn status(text: &str) -> Option<i32> {
    STATUSES.into_iter().find(|n| {
        status_name(*n) == text || Status::try_from(*n).is_ok_and(|s| s.as_str_name() == text)
    })
}
