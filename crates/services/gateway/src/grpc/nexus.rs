//! RPCs for Nexus endpoints, and for the tasks of their workers.

use everspan_execution::{
    convert::cut_causes,
    nexus::{
        callback::{SYSTEM_URL, callback_url},
        task_not_found,
    },
};
use everspan_meta::{Endpoint, EndpointSpec, Snapshot};
use everspan_nexus_http::{failure, protocol::OPERATION_TOKEN_MAX};
use everspan_outbound::PolicyError;
use everspan_proto::{
    common::Payload,
    nexus_api::{self, endpoint_target, response, start_operation_response as outcome},
    operatorservice as operator, workflowservice as api,
};
use everspan_rpcs::CallerIdentity;
use everspan_shard::call::ShardCall;
use everspan_types::{
    Error, NexusToken, OWN_NAMESPACE, Poller, Result, StartedTask, TaskKind, rpc::Needs,
};
use prost::Message;
use url::Url;
use uuid::Uuid;

use super::{CallContext, Frontend};
use crate::{paging::take_page, validate};

/// Longest name of an endpoint; the Temporal server's default.
const NAME_MAX: usize = 200;
const DESCRIPTION_MAX: usize = 20_000;
/// Default and largest page size.
const PAGE_DEFAULT: usize = 100;
const PAGE_MAX: usize = 1_000;
/// Longest URL of an external target; the Temporal server's default.
const URL_MAX: usize = 4_096;
/// The pattern as the Temporal server prints it.
const NAME_FORM: &str = r#""^[a-zA-Z][a-zA-Z0-9\\-]*[a-zA-Z0-9]$""#;

fn is_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    name.len() > 1
        && name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.ends_with(is_plain)
        && name.chars().all(|c| is_plain(c) || c == '-')
}

/// Parses the ID of an endpoint, or says what is wrong with it.
fn endpoint_id(id: &str) -> Result<Uuid, String> {
    if id.is_empty() {
        return Err("endpoint ID not set".into());
    }
    Uuid::parse_str(id).map_err(|e| format!("malformed endpoint ID: {:?}", e.to_string()))
}

fn endpoint_description(snapshot: &Snapshot, id: Uuid) -> Result<nexus_api::Endpoint> {
    let missing = || Error::not_found(format!("nexus endpoint not found for ID: {id}"));
    let endpoint = snapshot.endpoints.get(&id).ok_or_else(missing)?;
    snapshot.describe_endpoint(endpoint).ok_or_else(missing)
}

fn description_issue(description: Option<&Payload>) -> Option<String> {
    let size = description.map_or(0, Message::encoded_len);
    (size > DESCRIPTION_MAX).then(|| format!("description size exceeds limit of {DESCRIPTION_MAX}"))
}

impl Frontend {
    /// Says what is wrong with the URL of an external target, if anything.
    fn external_issue(&self, text: &str) -> Option<String> {
        if text.is_empty() {
            return Some("empty target URL".into());
        }
        if text.len() > URL_MAX {
            return Some(format!("target URL length exceeds limit of {URL_MAX}"));
        }
        let url = match Url::parse(text) {
            Ok(url) => url,
            Err(error) => return Some(format!("invalid target URL: {error}")),
        };
        match self.policy().check_url(&url) {
            Ok(_) => None,
            Err(PolicyError::Scheme) => Some(format!(
                "invalid target URL scheme: {:?}, expected http or https",
                url.scheme()
            )),
            Err(refusal) => Some(format!("invalid target URL: {refusal}")),
        }
    }

    /// Validates an endpoint. The error lists all problems, as in the Temporal server.
    fn endpoint_spec(&self, spec: Option<nexus_api::EndpointSpec>) -> Result<EndpointSpec> {
        let spec = spec.unwrap_or_default();
        let mut issues: Vec<String> = Vec::new();
        let name = &spec.name;
        if name.is_empty() {
            issues.push("endpoint name not set".into());
        } else {
            if name.len() > NAME_MAX {
                issues.push(format!("endpoint name exceeds length limit of {NAME_MAX}"));
            }
            if !is_name(name) {
                issues.push(format!("endpoint name must match the regex: {NAME_FORM}"));
            }
        }
        let refused = |issues: Vec<String>| Err(Error::invalid(issues.join(", ")));
        let worker = match spec.target.and_then(|target| target.variant) {
            Some(endpoint_target::Variant::Worker(worker)) => worker,
            Some(endpoint_target::Variant::External(external)) => {
                issues.extend(self.external_issue(&external.url));
                issues.extend(description_issue(spec.description.as_ref()));
                if !issues.is_empty() {
                    return refused(issues);
                }
                let (name, description) = (spec.name, spec.description);
                let (namespace, queue) = (OWN_NAMESPACE, external.url);
                return Ok(EndpointSpec { name, description, namespace, queue });
            }
            None => {
                issues.push("empty target variant".into());
                return refused(issues);
            }
        };
        let namespace = if worker.namespace.is_empty() {
            issues.push("target namespace not set".into());
            None
        } else {
            let found = self.meta().snapshot().namespace(&worker.namespace);
            let found = found.map_err(|e| {
                Error::FailedPrecondition(format!(
                    "could not verify namespace referenced by target exists: {e}"
                ))
            })?;
            Some(found.id)
        };
        let queue = everspan_execution::convert::normal_queue(&worker.task_queue);
        if worker.task_queue.is_empty() {
            issues.push("invalid target task queue: \"taskQueue is not set\"".into());
        } else if let Err(error) = validate::task_queue(Some(&queue), true, self.limits()) {
            issues.push(format!("invalid target task queue: {:?}", error.to_string()));
        }
        issues.extend(description_issue(spec.description.as_ref()));
        match namespace {
            Some(namespace) if issues.is_empty() => Ok(EndpointSpec {
                name: spec.name,
                description: spec.description,
                namespace,
                queue: worker.task_queue,
            }),
            _ => refused(issues),
        }
    }

    /// Checks that a caller may use the workers behind an endpoint. It always may in its own namespace.
    pub(crate) fn check_endpoint(
        &self,
        who: &CallerIdentity,
        own: &str,
        endpoint: &str,
    ) -> Result<()> {
        let snapshot = self.meta().snapshot();
        // Missing endpoints are reported elsewhere. For external targets, the settings decide.
        let target = snapshot.endpoint_named(endpoint).and_then(|found| snapshot.target_of(found));
        match target {
            Some(target) if target.name != own => who.check(Needs::Write, Some(&target.name)),
            _ => Ok(()),
        }
    }

    pub(crate) async fn create_nexus_endpoint(
        &self,
        cx: CallContext,
        r: operator::CreateNexusEndpointRequest,
    ) -> Result<operator::CreateNexusEndpointResponse> {
        let id = self.meta().create_endpoint(cx.now, self.endpoint_spec(r.spec)?).await?;
        let endpoint = Some(endpoint_description(&self.meta().snapshot(), id)?);
        Ok(operator::CreateNexusEndpointResponse { endpoint })
    }

    pub(crate) async fn update_nexus_endpoint(
        &self,
        cx: CallContext,
        r: operator::UpdateNexusEndpointRequest,
    ) -> Result<operator::UpdateNexusEndpointResponse> {
        let spec = self.endpoint_spec(r.spec)?;
        let missing = |_| {
            Error::not_found(format!(
                "error updating Nexus endpoint. endpoint ID {} not found",
                r.id
            ))
        };
        let id = endpoint_id(&r.id).map_err(missing)?;
        self.meta().update_endpoint(cx.now, id, r.version, spec).await?;
        let endpoint = Some(endpoint_description(&self.meta().snapshot(), id)?);
        Ok(operator::UpdateNexusEndpointResponse { endpoint })
    }

    pub(crate) async fn delete_nexus_endpoint(
        &self,
        _: CallContext,
        r: operator::DeleteNexusEndpointRequest,
    ) -> Result<operator::DeleteNexusEndpointResponse> {
        let id = endpoint_id(&r.id);
        let version = (r.version <= 0).then(|| "endpoint version is non-positive".to_owned());
        let issues: Vec<String> = id.clone().err().into_iter().chain(version).collect();
        match id {
            Ok(id) if issues.is_empty() => self.meta().delete_endpoint(id).await?,
            _ => return Err(Error::invalid(issues.join(", "))),
        }
        Ok(operator::DeleteNexusEndpointResponse::default())
    }

    pub(crate) async fn get_nexus_endpoint(
        &self,
        _: CallContext,
        r: operator::GetNexusEndpointRequest,
    ) -> Result<operator::GetNexusEndpointResponse> {
        let id = endpoint_id(&r.id).map_err(Error::invalid)?;
        let endpoint = Some(endpoint_description(&*self.meta().snapshot_if_led().await?, id)?);
        Ok(operator::GetNexusEndpointResponse { endpoint })
    }

    pub(crate) async fn list_nexus_endpoints(
        &self,
        cx: CallContext,
        r: operator::ListNexusEndpointsRequest,
    ) -> Result<operator::ListNexusEndpointsResponse> {
        let size = match usize::try_from(r.page_size) {
            Err(_) => return Err(Error::invalid("page_size is negative")),
            Ok(0) => PAGE_DEFAULT,
            Ok(n) if n > PAGE_MAX => {
                return Err(Error::invalid(format!("page_size exceeds limit of {PAGE_MAX}")));
            }
            Ok(n) => n,
        };
        let snapshot = self.meta().snapshot_if_led().await?;
        let is_shown = |endpoint: &Endpoint| {
            cx.who.may(Needs::Read, snapshot.target_of(endpoint).map(|target| target.name.as_str()))
        };
        if !r.name.is_empty() {
            let found = snapshot.endpoint_named(&r.name).filter(|endpoint| is_shown(endpoint));
            let endpoints = found
                .and_then(|endpoint| snapshot.describe_endpoint(endpoint))
                .into_iter()
                .collect();
            return Ok(operator::ListNexusEndpointsResponse { endpoints, ..Default::default() });
        }
        let after = if r.next_page_token.is_empty() {
            None
        } else {
            let bad = |_| Error::invalid("Invalid NextPageToken.");
            Some(Uuid::from_slice(&r.next_page_token).map_err(bad)?)
        };
        let rest = snapshot.endpoints.values();
        let rest = rest.filter(|e| after.is_none_or(|id| e.id > id) && is_shown(e));
        let rest = rest.filter_map(|e| Some((e.id, snapshot.describe_endpoint(e)?)));
        let (page, next) = take_page(rest, size, |(id, _)| id.as_bytes().to_vec());
        Ok(operator::ListNexusEndpointsResponse {
            endpoints: page.into_iter().map(|(_, endpoint)| endpoint).collect(),
            next_page_token: next.into(),
        })
    }

    pub(crate) async fn poll_nexus_task_queue(
        &self,
        cx: CallContext,
        r: api::PollNexusTaskQueueRequest,
    ) -> Result<api::PollNexusTaskQueueResponse> {
        let namespace = self.namespace_even_if_soft_deleted(&r.namespace)?;
        r.worker_heartbeat.iter().try_for_each(|h| validate::heartbeat(h, self.limits()))?;
        self.replicate_heartbeats(cx.now, namespace.id, r.worker_heartbeat).await;
        #[allow(deprecated)]
        let worker_version = super::polls::stamp(r.worker_version_capabilities.as_ref());
        let poller = Poller {
            identity: r.identity,
            worker_version,
            worker_instance_key: r.worker_instance_key,
            deployment_options: r.deployment_options,
            ..Poller::default()
        };
        let queue = r.task_queue.as_ref();
        match self.poll(&cx, &namespace, TaskKind::Nexus, queue, poller).await? {
            Some(StartedTask::Nexus(mut task)) => {
                self.use_public_callback(&mut task);
                Ok(*task)
            }
            _ => Ok(api::PollNexusTaskQueueResponse::default()),
        }
    }

    /// Gives the handler an HTTP callback URL, if the settings ask for that.
    fn use_public_callback(&self, task: &mut api::PollNexusTaskQueueResponse) {
        if let Some(base) = &self.inner.callback_base
            && let Some(nexus_api::request::Variant::StartOperation(start)) =
                task.request.as_mut().and_then(|request| request.variant.as_mut())
            && start.callback == SYSTEM_URL
            && let Ok(token) = NexusToken::from_bytes(&task.task_token)
            && let Some(caller) = self.meta().snapshot().by_id.get(&token.namespace)
        {
            start.callback = callback_url(base, &caller.name).into();
        }
    }

    /// Sends a worker's answer to the execution with the operation. The worker's namespace must match the token.
    ///
    /// The execution may be in any namespace, and workers can make up tokens. So a worker of another namespace does
    /// not learn which part of the token names nothing.
    async fn answer_operation<C: ShardCall>(
        &self,
        cx: &CallContext,
        token: NexusToken,
        call: C,
    ) -> Result<C::Response> {
        let own = self.token_namespace(call.namespace(), token.of_worker)?;
        if token.namespace == own.id {
            return self.send_request(cx, &own, token.workflow_id, call).await;
        }
        // The handler has done its work, so a soft-deleted caller records the reply too.
        let namespace = self.meta().snapshot().by_id.get(&token.namespace).cloned();
        let namespace = namespace.filter(|namespace| super::check_not_deleted(namespace).is_ok());
        let namespace = namespace.ok_or_else(task_not_found)?;
        // The caller's history must not name a principal of another tenant.
        self.send_request_as(None, cx, &namespace, token.workflow_id, call).await.map_err(|error| {
            match error {
                Error::NotFound(_) | Error::FailedPrecondition(_) => task_not_found(),
                error => error,
            }
        })
    }

    /// The token of a call from outside the cluster, which belongs to no execution. The worker's namespace must
    /// match the token.
    fn call_from_outside(&self, name: &str, raw: &[u8]) -> Result<Option<NexusToken>> {
        let token = NexusToken::from_bytes(raw)?;
        if token.namespace != OWN_NAMESPACE {
            return Ok(None);
        }
        self.token_namespace(name, token.of_worker)?;
        Ok(Some(token))
    }

    pub(crate) async fn respond_nexus_task_completed(
        &self,
        cx: CallContext,
        mut r: api::RespondNexusTaskCompletedRequest,
    ) -> Result<api::RespondNexusTaskCompletedResponse> {
        if let Some(response::Variant::StartOperation(start)) =
            r.response.as_mut().and_then(|response| response.variant.as_mut())
        {
            #[allow(deprecated)]
            match &mut start.variant {
                Some(outcome::Variant::AsyncSuccess(begun)) => {
                    if begun.operation_token.is_empty() {
                        begun.operation_token = std::mem::take(&mut begun.operation_id);
                    }
                    let length = begun.operation_token.len();
                    if length == 0 {
                        return Err(Error::invalid("missing opration token in response"));
                    }
                    if length > OPERATION_TOKEN_MAX {
                        return Err(Error::invalid(format!(
                            "operation token length exceeds allowed limit ({length}/{OPERATION_TOKEN_MAX})"
                        )));
                    }
                }
                Some(outcome::Variant::OperationError(error)) => {
                    let failure = failure::of_operation(std::mem::take(error))?;
                    start.variant = Some(outcome::Variant::Failure(failure));
                }
                _ => {}
            }
            if let Some(outcome::Variant::Failure(failure)) = &mut start.variant {
                cut_causes(Some(failure));
            }
        }
        if let Some(token) = self.call_from_outside(&r.namespace, &r.task_token)? {
            self.calls().respond(self.peers(), &token, Ok(r.response.unwrap_or_default())).await?;
            return Ok(api::RespondNexusTaskCompletedResponse::default());
        }
        self.answer_operation(&cx, NexusToken::from_bytes(&r.task_token)?, r).await
    }

    pub(crate) async fn respond_nexus_task_failed(
        &self,
        cx: CallContext,
        mut r: api::RespondNexusTaskFailedRequest,
    ) -> Result<api::RespondNexusTaskFailedResponse> {
        use everspan_proto::failure::failure::FailureInfo;
        #[allow(deprecated)]
        match (r.error.take(), &r.failure) {
            (Some(error), None) => r.failure = Some(failure::of_handler(error)?),
            (None, None) => {
                return Err(Error::invalid("request must contain error or failure"));
            }
            _ => {}
        }
        cut_causes(r.failure.as_mut());
        let info = r.failure.as_ref().and_then(|failure| failure.failure_info.as_ref());
        if !matches!(info, Some(FailureInfo::NexusHandlerFailureInfo(_))) {
            return Err(Error::invalid(
                "request Failure must contain error or failure with NexusHandlerFailureInfo",
            ));
        }
        if let Some(token) = self.call_from_outside(&r.namespace, &r.task_token)? {
            self.calls().respond(self.peers(), &token, Err(r.failure.unwrap_or_default())).await?;
            return Ok(api::RespondNexusTaskFailedResponse::default());
        }
        self.answer_operation(&cx, NexusToken::from_bytes(&r.task_token)?, r).await
    }
}
