//! The columns of all tables. The Parquet schema, the tables of SQL and the manual follow from these lists.
//!
//! Released columns keep their names, types and meanings. Files of earlier releases lack later columns, and read as
//! null there.

use ColumnKind::{Bytes, Double, Int, Json, Text, Time};

/// The type of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnKind {
    Text,
    /// Text that is a JSON document.
    Json,
    Int,
    Double,
    /// An instant in UTC, to the microsecond.
    Time,
    Bytes,
}

/// A column of a table. Every column may be null.
#[derive(Clone, Copy, Debug)]
pub struct Column {
    pub name: &'static str,
    pub kind: ColumnKind,
    /// The column's text in the manual.
    pub description: &'static str,
    /// True if the column serves the server's own reads. SQL does not show it.
    pub is_internal: bool,
}

const fn public_column(name: &'static str, kind: ColumnKind, description: &'static str) -> Column {
    Column { name, kind, description, is_internal: false }
}

const fn internal(name: &'static str, kind: ColumnKind, description: &'static str) -> Column {
    Column { name, kind, description, is_internal: true }
}

/// Defines a table's columns, and a module with the position of each.
macro_rules! columns {
    ($module:ident { $($position:ident = $column:expr,)* }) => {
        #[allow(dead_code, reason = "not every position is used")]
        pub(crate) mod $module {
            use super::*;

            pub(crate) const COLUMNS: &[Column] = &[$($column),*];

            #[allow(non_camel_case_types, clippy::upper_case_acronyms)]
            enum Position { $($position),* }
            $(pub(crate) const $position: usize = Position::$position as usize;)*
        }
    };
}

/// Defines a table of steps. All of them begin with the same columns.
macro_rules! step_columns {
    ($module:ident { $($rest:tt)* }) => {
        columns!($module {
            WORKFLOW_ID = public_column("workflow_id", Text, "The ID of the workflow."),
            RUN_ID = public_column("run_id", Text, "The ID of its run."),
            WORKFLOW_TYPE = public_column("workflow_type", Text, "The type of the workflow."),
            WORKFLOW_CLOSE_TIME = public_column("workflow_close_time", Time, "When the run closed."),
            EVENT_ID = public_column("event_id", Int, "The first event of this step in the run's history."),
            $($rest)*
        });
    };
}

#[rustfmt::skip]
columns!(workflows {
    WORKFLOW_ID = public_column("workflow_id", Text, "The ID of the workflow."),
    RUN_ID = public_column("run_id", Text, "The ID of the run."),
    TYPE = public_column("type", Text, "The type of the workflow."),
    STATUS = public_column("status", Text, "As in filters: `Completed`, `Failed`, `ContinuedAsNew` and so on."),
    TASK_QUEUE = public_column("task_queue", Text, "The task queue of its workflow tasks."),
    START_TIME = public_column("start_time", Time, "When the run was created."),
    EXECUTION_TIME = public_column("execution_time", Time, "When its first workflow task was due."),
    CLOSE_TIME = public_column("close_time", Time, "When it closed."),
    DURATION = public_column("duration", Double, "Seconds from `execution_time` to `close_time`. Null if it closed earlier."),
    HISTORY_LENGTH = public_column("history_length", Int, "The number of events."),
    HISTORY_SIZE = public_column("history_size_bytes", Int, "The size of the history."),
    TRANSITIONS = public_column("state_transition_count", Int, "How often the run changed. The archive may count changes after the close."),
    FIRST_RUN_ID = public_column("first_run_id", Text, "The first run of its chain."),
    PARENT_WORKFLOW_ID = public_column("parent_workflow_id", Text, "The parent's ID. Null without a parent."),
    PARENT_RUN_ID = public_column("parent_run_id", Text, "The parent's run."),
    ROOT_WORKFLOW_ID = public_column("root_workflow_id", Text, "The topmost ancestor's ID, or the workflow's own."),
    ROOT_RUN_ID = public_column("root_run_id", Text, "The topmost ancestor's run, or the run itself."),
    ATTRIBUTES = public_column("search_attributes", Json, "An object with the value of each search attribute."),
    ATTRIBUTE_TYPES = internal("search_attribute_types", Json, "An object with the type of each search attribute."),
    DELETE_TIME = internal("delete_time", Time, "When the run's grace period began. Null unless it is deleted."),
    DELETE_ROOT = internal("delete_root", Int, "The number of the root that deleted it."),
    HISTORY_OBJECT = internal("history_object", Int, "The number of the object with the run's history, or null."),
    HISTORY_OFFSET = internal("history_offset", Int, "The first byte of its block in that object."),
    HISTORY_BLOCK_BYTES = internal("history_block_bytes", Int, "The length of the block."),
    HISTORY_ITEM = internal("history_item", Int, "The history's position in the block, from 0."),
    MEMO = internal("memo", Bytes, "The protobuf message `Memo`."),
    DESCRIPTION = internal("description", Bytes, "`DescribeWorkflowExecutionResponse`, without the memo."),
});

#[rustfmt::skip]
step_columns!(activities {
    ACTIVITY_ID = public_column("activity_id", Text, "The ID of the activity."),
    TYPE = public_column("type", Text, "The type of the activity."),
    STATUS = public_column("status", Text, "`Completed`, `Failed`, `TimedOut`, `Canceled`, `Pending` or `Unfinished`."),
    TASK_QUEUE = public_column("task_queue", Text, "The task queue in which it was scheduled."),
    SCHEDULE_TIME = public_column("schedule_time", Time, "When the workflow scheduled it."),
    START_TIME = public_column("start_time", Time, "When its last attempt started. Null if that one has not started."),
    CLOSE_TIME = public_column("close_time", Time, "When it ended."),
    DURATION = public_column("duration", Double, "Seconds from `start_time` to `close_time`: the last attempt."),
    TOTAL_DURATION = public_column("total_duration", Double, "Seconds from `schedule_time` to `close_time`."),
    QUEUE_WAIT = public_column("queue_wait", Double, "Seconds from `schedule_time` to `start_time`. Null after a retry."),
    ATTEMPTS = public_column("attempts", Int, "The number of its last attempt, even of a retry that has not started."),
    WORKER = public_column("worker", Text, "The identity of the last worker that started an attempt."),
    FAILURE_TYPE = public_column("failure_type", Text, "The type of its last failure, even if a retry succeeded."),
    FAILURE_MESSAGE = public_column("failure_message", Text, "The first 1,000 bytes of that failure's message."),
});

#[rustfmt::skip]
step_columns!(children {
    CHILD_WORKFLOW_ID = public_column("child_workflow_id", Text, "The ID of the child."),
    CHILD_RUN_ID = public_column("child_run_id", Text, "The child's first run."),
    TYPE = public_column("type", Text, "The type of the child."),
    STATUS = public_column("status", Text, "How it closed, or `StartFailed`, `Pending`, `Running` or `Unfinished`."),
    TASK_QUEUE = public_column("task_queue", Text, "The child's task queue."),
    SCHEDULE_TIME = public_column("schedule_time", Time, "When the parent requested the start."),
    START_TIME = public_column("start_time", Time, "When the parent recorded the start."),
    CLOSE_TIME = public_column("close_time", Time, "When the parent recorded the end."),
    DURATION = public_column("duration", Double, "Seconds from `start_time` to `close_time`."),
    FAILURE_TYPE = public_column("failure_type", Text, "The type of its failure if `Failed`, or the cause if `StartFailed`."),
    FAILURE_MESSAGE = public_column("failure_message", Text, "The first 1,000 bytes of that failure's message."),
});

#[rustfmt::skip]
step_columns!(timers {
    TIMER_ID = public_column("timer_id", Text, "The ID of the timer."),
    STATUS = public_column("status", Text, "`Fired`, `Canceled`, `Pending` or `Unfinished`."),
    START_TIME = public_column("start_time", Time, "When the workflow started it."),
    CLOSE_TIME = public_column("close_time", Time, "When it fired or was canceled."),
    DURATION = public_column("duration", Double, "Seconds from `start_time` to `close_time`."),
    TIMEOUT = public_column("timeout", Double, "The seconds for which it was set."),
});
