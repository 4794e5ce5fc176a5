//! The two stored forms of [`Info`], a run's head record: one row, or two rows that separate the fields that change
//! often from the rest.
//!
//! | version of the head row | content |
//! |---|---|
//! | 2 | all of it |
//! | 3 | a [`RunHead`]; the row of [`RunDetails`] has the rest |
//!
//! Every change of a run writes its head row, but few change the details.

use std::{collections::BTreeMap, time::Duration};

use everspan_proto::{
    common::{Memo, Priority, SearchAttributes, WorkerVersionStamp},
    sdk::UserMetadata,
};
use everspan_types::{EnvelopeError, NamespaceId, RunId, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::{
    AttachedRequest, Info, Parent, ResetPoint, ResetTo, Root, Sticky, VERSION, WorkflowTask,
    pause::Pause,
};
use crate::{proto_serde, retry::RetryPolicy};

/// Format version of the two rows of a split `Info`: the head row and the details row.
const SPLIT: u8 = 3;

/// Assigns each field of [`Info`] to `RunHead` (written on every change) or `RunDetails` (rarely written). The macro
/// does not compile unless each field is named exactly once.
macro_rules! parts {
    (
        head { $($head:ident: $head_type:ty,)* }
        details { $($(#[$attribute:meta])* $detail:ident: $detail_type:ty,)* }
    ) => {
        /// The fields of [`Info`] that are written on every change of a run: those that change often, and those that
        /// identify the run.
        #[derive(Debug, Deserialize)]
        pub struct RunHead {
            $(pub $head: $head_type,)*
        }

        #[derive(Serialize)]
        struct BorrowedHead<'a> {
            $($head: &'a $head_type,)*
        }

        /// The fields of [`Info`] that rarely change.
        #[derive(Debug, Serialize, Deserialize)]
        struct RunDetails {
            $($(#[$attribute])* $detail: $detail_type,)*
        }

        impl Info {
            fn borrow_head(&self) -> BorrowedHead<'_> {
                BorrowedHead { $($head: &self.$head,)* }
            }

            fn into_head(self) -> RunHead {
                RunHead { $($head: self.$head,)* }
            }

            fn to_details(&self) -> Box<RunDetails> {
                Box::new(RunDetails { $($detail: Clone::clone(&self.$detail),)* })
            }

            fn has_details(&self, details: &RunDetails) -> bool {
                $(self.$detail == details.$detail)&&*
            }

            fn join(head: RunHead, details: RunDetails) -> Self {
                Self { $($head: head.$head,)* $($detail: details.$detail,)* }
            }
        }
    };
}

parts! {
    head {
        namespace: NamespaceId,
        workflow_id: String,
        run_id: RunId,
        start_time: Time,
        first_task_at: Option<Time>,
        status: i32,
        close_time: Option<Time>,
        next_event_id: i64,
        last_task_id: i64,
        history_bytes: i64,
        previous_started_event_id: i64,
        workflow_task: Option<WorkflowTask>,
        workflow_task_attempt: i32,
        workflow_task_stamp: u32,
        sticky: Option<Sticky>,
        signal_count: i64,
        transitions: i64,
        buffered_bytes: usize,
        close_attempted: bool,
        wake_at: Option<Time>,
    }
    details {
        namespace_name: String,
        first_run_id: RunId,
        continued_run_id: String,
        new_run_id: String,
        parent: Option<Parent>,
        scheduled_by: Option<Parent>,
        root: Option<Root>,
        cron_schedule: String,
        workflow_type: String,
        task_queue: String,
        execution_timeout: Duration,
        run_timeout: Duration,
        run_timeout_given: bool,
        task_timeout: Duration,
        execution_time: Time,
        execution_expiration: Option<Time>,
        run_expiration: Option<Time>,
        attempt: i32,
        retry_policy: Option<RetryPolicy>,
        start_request_id: String,
        #[serde(with = "proto_serde")]
        memo: Memo,
        #[serde(with = "proto_serde")]
        search_attributes: SearchAttributes,
        #[serde(with = "proto_serde::option")]
        user_metadata: Option<UserMetadata>,
        #[serde(with = "proto_serde::option")]
        priority: Option<Priority>,
        is_auto_upgrade: bool,
        cancel_requested: bool,
        cancel_request_id: String,
        #[serde(with = "proto_serde::option")]
        worker_version: Option<WorkerVersionStamp>,
        reset_points: Vec<ResetPoint>,
        paused: Option<Pause>,
        attached_requests: BTreeMap<String, AttachedRequest>,
        reset_to: Option<ResetTo>,
        original_start_time: Option<Time>,
        reset_request_id: String,
    }
}

impl RunHead {
    /// True if this stored form of `Info` has only the `RunHead` fields, so that the rest is in a separate details row.
    #[must_use]
    pub fn is_split(row: &[u8]) -> bool {
        row.first() == Some(&SPLIT)
    }

    pub(super) fn from_row(row: &[u8]) -> Result<Self, EnvelopeError> {
        if Self::is_split(row) {
            decode(SPLIT, row)
        } else {
            decode(VERSION, row).map(Info::into_head)
        }
    }
}

impl Info {
    /// Decodes an `Info` that is stored either whole in `head`, or split between `head` and `details`.
    ///
    /// # Errors
    /// If a row is damaged or of a newer version, or the details of a split head are missing.
    pub fn from_rows(head: &[u8], details: Option<&[u8]>) -> Result<Self, EnvelopeError> {
        if !RunHead::is_split(head) {
            return decode(VERSION, head);
        }
        let details = details
            .ok_or_else(|| EnvelopeError::Body("the run's details record is missing".into()))?;
        Ok(Self::join(decode(SPLIT, head)?, decode(SPLIT, details)?))
    }

    /// Encodes only the `RunHead` fields of this `Info`, and leaves out a speculative workflow task.
    pub(super) fn split_head(&self) -> Vec<u8> {
        let mut head = self.borrow_head();
        if self.workflow_task.as_ref().is_some_and(|task| task.is_speculative) {
            head.workflow_task = &None;
        }
        encode(SPLIT, &head)
    }
}

/// An in-memory copy of the run's rarely changing fields (`RunDetails`) as last stored, if they have a row of their
/// own. Changes are detected by comparing with it, so the code that changes a run need not flag them.
#[derive(Debug, Default)]
pub struct StoredDetails(Option<Box<RunDetails>>);

impl StoredDetails {
    /// Creates the copy of the stored details for a run whose `info` was just decoded from the row `head`.
    #[must_use]
    pub fn from_head_row(head: &[u8], info: &Info) -> Self {
        Self(RunHead::is_split(head).then(|| info.to_details()))
    }

    pub(super) fn has_row(&self) -> bool {
        self.0.is_some()
    }

    /// Encodes the run's rarely changing fields (`RunDetails`) if they differ from the stored ones, and remembers them.
    /// None if the stored row is up to date.
    pub(super) fn update(&mut self, info: &Info) -> Option<Vec<u8>> {
        let is_same = self.0.as_ref().is_some_and(|details| info.has_details(details));
        (!is_same).then(|| encode(SPLIT, &*self.0.insert(info.to_details())))
    }
}
