//! All RPCs of the API, with the properties that the server needs.
//!
//! [`rpcs!`](crate::rpcs) has one row for each RPC. A row has these columns:
//!
//! | column | what it says |
//! |---|---|
//! | RPC | its name; its messages have the same name with `Request` and `Response` |
//! | service | the module of `everspan_proto` that has the messages |
//! | state | [`RpcState`] |
//! | execution | [`RpcSubject`], and which fields of the request name it; see below |
//! | request ID | [`RequestId`], and the field that has it |
//! | effect | [`RpcEffect`] |
//! | waits | [`WaitMode`]; `If(f)` names a function of this module that tells by the request |
//! | class | [`RpcClass`] |
//! | needs | [`Needs`], and which fields name the namespace, the second by its ID; see [`Scope`] |
//!
//! The fields that name an execution are written in one of these forms. A dot leads into a message.
//!
//! | form | meaning |
//! |---|---|
//! | `(execution)` | one field of the type `WorkflowExecution` |
//! | `(workflow_id, run_id)` | the ID, and the run ID |
//! | `(workflow_id, none)` | the ID; the call goes to the latest run |
//! | `(task_token as TaskToken)` | a token that this server made |
//! | `(none)` | no field alone; the gateway finds the ID |
//!
//! Other crates read a row by [`Request`] and [`ExecutionRequest`], which every request message implements.

mod table;

pub use everspan_base::Needs;
use everspan_proto::{enums::HistoryEventFilterType, workflowservice as api};
use uuid::Uuid;

use crate::{Error, NexusToken, QueryToken, Result, RunId, TaskToken};

/// Support for an RPC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RpcState {
    /// The gateway's method of the same name answers it.
    Works,
    /// The gateway hands it to the execution's shard as it is.
    Forwarded,
    /// It answers UNIMPLEMENTED.
    NotYet,
}

/// The kind of execution that an RPC is about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RpcSubject {
    Nothing,
    Workflow,
    /// An activity, with or without a workflow.
    AnyActivity,
    /// An activity without a workflow.
    Activity,
    Schedule,
    /// A Nexus operation, with or without a workflow.
    AnyOperation,
    /// A Nexus operation without a workflow.
    Operation,
}

/// Whether an RPC has an ID that stays the same when the call is repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestId {
    /// It has one, by which executions recognise a repeated call.
    Id,
    /// The same, but nodes of the first release would act again. So nodes never repeat the call.
    LateId,
    /// It has none.
    NoId,
}

/// Whether an RPC changes anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RpcEffect {
    /// It changes nothing.
    Reads,
    /// It changes something, and a late repetition does no harm.
    Idempotent,
    /// It changes something.
    Changes,
}

/// Whether an RPC waits for something to happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitMode {
    /// It is answered at once.
    Never,
    Always,
    /// The request decides.
    If,
}

/// The class of an RPC for rate limits, most important first. As in the Temporal server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RpcClass {
    /// The most important calls of clients.
    First,
    /// Calls that add events.
    Event,
    /// All other calls.
    Other,
    /// Calls that describe something.
    Fetch,
    /// Polls for work, and calls that can wait.
    Poll,
    /// Lists, which have a limit of their own.
    List,
}

/// Where a caller needs its role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope<'r> {
    /// In all namespaces.
    System,
    Namespace {
        name: &'r str,
        /// Its ID, for RPCs that take it in place of the name.
        id: &'r str,
    },
}

/// An RPC's row in the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rpc {
    /// The full name of its service.
    pub service: &'static str,
    pub name: &'static str,
    /// Its path: `/service/name`.
    pub path: &'static str,
    pub state: RpcState,
    pub subject: RpcSubject,
    pub request_id: RequestId,
    pub effect: RpcEffect,
    pub waits: WaitMode,
    pub class: RpcClass,
    pub needs: Needs,
    /// True if callers need the role in one namespace, false if in all.
    pub is_in_namespace: bool,
}

impl Rpc {
    /// True if a worker reports on its tasks with it, or if it ends an execution. A node that is short of memory still
    /// takes these calls.
    #[must_use]
    pub fn finishes_work(&self) -> bool {
        match self.needs {
            Needs::Worker => self.waits == WaitMode::Never,
            Needs::Write => self.name.starts_with("Terminate"),
            _ => false,
        }
    }
}

/// The request message of an RPC.
pub trait Request: prost::Message + Default + 'static {
    /// The response message.
    type Response: prost::Message + prost::Name + Default + 'static;
    /// The row of the RPC.
    const RPC: &'static Rpc;
    /// True if this request may wait for something to happen.
    fn waits(&self) -> bool;
    /// Where the caller needs the role.
    fn scope(&self) -> Scope<'_>;
    /// The ID and the run of the execution that it names. Each is empty if it is missing or invalid.
    fn execution_ids(&self) -> (String, String);
    /// The token, if the RPC names its execution by one.
    fn task_token(&self) -> Option<&[u8]>;
    /// The ID that stays the same when the call is repeated; empty if there is none.
    fn request_id(&self) -> &str;
    /// The field for that ID, if the server may fill it in.
    fn request_id_mut(&mut self) -> Option<&mut String>;
}

/// The request message of an RPC about one execution.
pub trait ExecutionRequest: Request {
    /// The namespace that it names.
    fn namespace(&self) -> &str;
    /// The ID that it names: of a workflow, a schedule or an activity, as [`Rpc::subject`] says.
    ///
    /// # Errors
    /// If it names none, or its token is invalid.
    fn id(&self) -> Result<String>;
    /// The run that it names, if any.
    ///
    /// # Errors
    /// If the run ID is invalid.
    fn run(&self) -> Result<Option<RunId>>;
}

/// True if a call may wait for new events: it sets the flag for that, or it requests only the event that closes the
/// run.
#[must_use]
pub fn waits_for_events(r: &api::GetWorkflowExecutionHistoryRequest) -> bool {
    r.wait_new_event || r.history_event_filter_type() == HistoryEventFilterType::CloseEvent
}

/// True if a call waits until an activity's state is no longer the one that the caller knows.
#[must_use]
pub fn waits_for_activity(r: &api::DescribeActivityExecutionRequest) -> bool {
    !r.long_poll_token.is_empty()
}

/// True if a call waits until a Nexus operation's state is no longer the one that the caller knows.
#[must_use]
pub fn waits_for_operation(r: &api::DescribeNexusOperationExecutionRequest) -> bool {
    !r.long_poll_token.is_empty()
}

fn run_id(text: &str) -> Result<Option<RunId>> {
    if text.is_empty() {
        return Ok(None);
    }
    Uuid::parse_str(text).map(|id| Some(RunId(id))).map_err(|_| Error::invalid("Invalid RunId."))
}

/// The full name of a service.
macro_rules! service {
    (workflowservice) => {
        "temporal.api.workflowservice.v1.WorkflowService"
    };
    (operatorservice) => {
        "temporal.api.operatorservice.v1.OperatorService"
    };
}

/// The full names of all services.
pub const SERVICES: [&str; 2] = [service!(workflowservice), service!(operatorservice)];

/// The text in a field, which may be nested.
macro_rules! text {
    ($of:expr;) => {
        ""
    };
    ($of:expr; none) => {
        ""
    };
    ($of:expr; $field:ident) => {
        $of.$field.as_str()
    };
    ($of:expr; $field:ident . $($rest:tt)+) => {
        $of.$field.as_ref().map_or("", |inner| text!(inner; $($rest)+))
    };
}

/// The message in a field, which may be nested.
macro_rules! message {
    ($of:expr; $field:ident) => {
        $of.$field.as_ref()
    };
    ($of:expr; $field:ident . $($rest:tt)+) => {
        $of.$field.as_ref().and_then(|inner| message!(inner; $($rest)+))
    };
}

/// The field for the request ID, if the request itself has it.
macro_rules! own_field {
    ($of:expr; Id $field:ident) => {
        Some(&mut $of.$field)
    };
    ($of:expr; $($other:tt)*) => {
        None
    };
}

macro_rules! waits {
    ($request:expr; Never) => {
        false
    };
    ($request:expr; Always) => {
        true
    };
    ($request:expr; If $predicate:ident) => {
        $predicate($request)
    };
}

macro_rules! scope {
    ($of:expr;) => {
        Scope::System
    };
    ($of:expr; $name:ident) => {
        Scope::Namespace { name: &$of.$name, id: "" }
    };
    ($of:expr; $name:ident, $id:ident) => {
        Scope::Namespace { name: &$of.$name, id: &$of.$id }
    };
}

/// The ID or the run that a request names, by the forms in the table.
macro_rules! named {
    (id $of:expr; $field:ident as $token:ident) => {
        $token::from_bytes(&$of.$field).map(|token| token.workflow_id)
    };
    (run $of:expr; $field:ident as $token:ident) => {
        $token::from_bytes(&$of.$field).map(|token| Some(token.run_id))
    };
    (id $of:expr; none) => {
        Ok(String::new())
    };
    (run $of:expr; none) => {
        Ok(None)
    };
    (id $of:expr; $($id:ident).+, $($run:ident).+) => {
        Ok(text!($of; $($id).+).to_owned())
    };
    (run $of:expr; $($id:ident).+, $($run:ident).+) => {
        run_id(text!($of; $($run).+))
    };
    (id $of:expr; $($execution:ident).+) => {
        message!($of; $($execution).+)
            .map(|execution| execution.workflow_id.clone())
            .ok_or_else(|| Error::invalid("Execution is not set on request."))
    };
    (run $of:expr; $($execution:ident).+) => {
        message!($of; $($execution).+).map_or(Ok(None), |execution| run_id(&execution.run_id))
    };
}

macro_rules! task_token {
    ($of:expr; $field:ident as $token:ident) => {
        Some(&$of.$field[..])
    };
    ($of:expr; $($other:tt)*) => {
        None
    };
}

macro_rules! names {
    ($of:expr;) => {
        Default::default()
    };
    ($of:expr; $($names:tt)+) => {{
        let id: Result<String> = named!(id $of; $($names)+);
        let run: Result<Option<RunId>> = named!(run $of; $($names)+);
        let run = run.ok().flatten().map(|run| run.0.to_string());
        (id.unwrap_or_default(), run.unwrap_or_default())
    }};
}

macro_rules! rows {
    ($($section:ident { $(
        $name:ident: $service:ident, $state:ident, $subject:ident $(($($names:tt)+))?,
        $id:ident $(($($field:tt)+))?, $effect:ident, $waits:ident $(($predicate:ident))?, $class:ident,
        $needs:ident $(($($scope:ident),+))?;
    )* })*) => { pastey::paste! {
        /// The row of every RPC.
        pub static RPCS: &[&Rpc] = &[$($(
            <everspan_proto::$service::[<$name Request>] as Request>::RPC,
        )*)*];

        $($(impl Request for everspan_proto::$service::[<$name Request>] {
            type Response = everspan_proto::$service::[<$name Response>];
            const RPC: &'static Rpc = &Rpc {
                service: service!($service),
                name: stringify!($name),
                path: concat!("/", service!($service), "/", stringify!($name)),
                state: RpcState::$state,
                subject: RpcSubject::$subject,
                request_id: RequestId::$id,
                effect: RpcEffect::$effect,
                waits: WaitMode::$waits,
                class: RpcClass::$class,
                needs: Needs::$needs,
                is_in_namespace: !stringify!($($($scope)+)?).is_empty(),
            };
            fn waits(&self) -> bool {
                waits!(self; $waits $($predicate)?)
            }
            fn scope(&self) -> Scope<'_> {
                scope!(self; $($($scope),+)?)
            }
            fn execution_ids(&self) -> (String, String) {
                names!(self; $($($names)+)?)
            }
            fn task_token(&self) -> Option<&[u8]> {
                task_token!(self; $($($names)+)?)
            }
            fn request_id(&self) -> &str {
                text!(self; $($($field)+)?)
            }
            fn request_id_mut(&mut self) -> Option<&mut String> {
                own_field!(self; $id $($($field)+)?)
            }
        })*)*

        rows! { @named $($section { $(
            $service [<$name Request>] $(($($names)+))?;
        )* })* }
    }};
    (@named executions { $($service:ident $request:ident ($($names:tt)+);)* } others { $($other:tt)* }) => {
        $(impl ExecutionRequest for everspan_proto::$service::$request {
            fn namespace(&self) -> &str {
                &self.namespace
            }
            fn id(&self) -> Result<String> {
                named!(id self; $($names)+)
            }
            fn run(&self) -> Result<Option<RunId>> {
                named!(run self; $($names)+)
            }
        })*
    };
}
crate::rpcs!(rows);

#[cfg(test)]
mod tests {
    use everspan_proto::{DESCRIPTORS, common::WorkflowExecution, update::UpdateRef};
    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;
    use crate::{NamespaceId, TaskRef};

    const RUN: &str = "018c9e4e-3c5e-7b9a-8a51-0123456789ab";

    fn execution(run_id: &str) -> Option<WorkflowExecution> {
        Some(WorkflowExecution { workflow_id: "w".into(), run_id: run_id.into() })
    }

    #[test]
    fn rpc_table_lists_every_rpc_and_whether_it_has_request_id() {
        let set = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
        let messages = set.file.iter().flat_map(|f| f.message_type.iter().map(move |m| (f, m)));
        let bearing: Vec<String> = messages
            .filter(|(_, message)| message.field.iter().any(|field| field.name() == "request_id"))
            .map(|(file, message)| format!(".{}.{}", file.package(), message.name()))
            .collect();
        let mut count = 0;
        for file in &set.file {
            for service in file.service.iter().filter(|_| file.package().starts_with("temporal.")) {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    let rows: Vec<_> = RPCS.iter().filter(|rpc| rpc.path == path).collect();
                    assert_eq!(rows.len(), 1, "{path}");
                    let bears = bearing.iter().any(|name| name == method.input_type());
                    // An update is known by its own ID.
                    let bears = bears || method.name() == "UpdateWorkflowExecution";
                    assert_eq!(rows[0].request_id != RequestId::NoId, bears, "{path}");
                    count += 1;
                }
            }
        }
        assert_eq!(RPCS.len(), count);
    }

    #[test]
    fn execution_ids_are_extracted_from_each_request_shape() {
        let run = Some(RunId(Uuid::parse_str(RUN).unwrap()));
        let signal = |run_id| api::SignalWorkflowExecutionRequest {
            workflow_execution: execution(run_id),
            ..Default::default()
        };
        assert_eq!((signal(RUN).id(), signal(RUN).run()), (Ok("w".into()), Ok(run)));
        assert_eq!(signal("").run(), Ok(None));
        assert_eq!(signal("latest").run(), Err(Error::invalid("Invalid RunId.")));
        let update_ref = UpdateRef { workflow_execution: execution(RUN), ..Default::default() };
        let poll = api::PollWorkflowExecutionUpdateRequest {
            update_ref: Some(update_ref),
            ..Default::default()
        };
        assert_eq!((poll.id(), poll.run()), (Ok("w".into()), Ok(run)));
        let reset = api::ResetWorkflowExecutionRequest {
            workflow_execution: execution(RUN),
            ..Default::default()
        };
        assert_eq!((reset.id(), reset.run()), (Ok("w".into()), Ok(None)));
        let task = TaskRef::Activity { scheduled_event_id: 5, stamp: 1 };
        let token = TaskToken {
            namespace: NamespaceId(Uuid::nil()),
            workflow_id: "w".into(),
            run_id: RunId(Uuid::parse_str(RUN).unwrap()),
            task,
            attempt: 1,
            started_event_id: 0,
        };
        let mut done = api::RespondActivityTaskCompletedRequest {
            task_token: token.to_bytes(),
            ..Default::default()
        };
        assert_eq!((done.id(), done.run()), (Ok("w".into()), Ok(run)));
        done.task_token = "junk".into();
        assert!(done.run().is_err());
    }

    #[test]
    fn request_id_is_settable_only_where_server_may_generate_it() {
        let mut signal = api::SignalWorkflowExecutionRequest::default();
        "s".clone_into(signal.request_id_mut().unwrap());
        assert_eq!(signal.request_id(), "s");
        assert_eq!(api::UpdateWorkflowExecutionRequest::default().request_id_mut(), None);
        assert_eq!(api::PauseWorkflowExecutionRequest::default().request_id_mut(), None);
        assert_eq!(api::DescribeWorkflowExecutionRequest::default().request_id(), "");
    }

    #[test]
    fn long_polls_are_recognised_from_request_fields() {
        let mut history = api::GetWorkflowExecutionHistoryRequest::default();
        assert!(!history.waits());
        history.set_history_event_filter_type(HistoryEventFilterType::CloseEvent);
        assert!(history.waits());
        let mut activity = api::DescribeActivityExecutionRequest::default();
        assert!(!activity.waits());
        activity.long_poll_token = "seen".into();
        assert!(activity.waits());
        assert!(api::QueryWorkflowRequest::default().waits());
    }
}
