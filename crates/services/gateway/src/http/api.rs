//! One request of the HTTP/JSON API, from its route to its response.

use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, http::StatusCode, web};
use bytes::Bytes;
use everspan_api_json::{
    DescriptorError, Form, descriptors, input, output, query,
    route::{BodyBinding, HttpRoute, RouteMatch, Routes},
};
use everspan_memory::Urgency;
use everspan_proto::google;
use everspan_rpcs::{Rpcs, Sender, TIMEOUT, parse_timeout};
use everspan_types::text;
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tonic::Status;

use super::{
    metadata,
    request::{RequestError, read, who},
    response::in_parts,
};
use crate::{
    grpc::{Services, find_method},
    memory,
};

/// The HTTP/JSON API, on top of any implementation of its RPCs.
#[derive(Debug)]
pub(crate) struct Api<R = Services> {
    routes: Routes,
    status: MessageDescriptor,
    rpcs: R,
    body_bytes_max: usize,
}

/// A request without the HTTP library's types.
pub(super) struct ApiRequest<'c> {
    pub(super) method: &'c str,
    pub(super) path: &'c str,
    pub(super) parameters: Vec<(String, String)>,
    pub(super) form: Form,
    pub(super) sender: Sender,
}

/// A response without the HTTP library's types.
#[derive(Debug, PartialEq)]
pub(super) struct ApiResponse {
    pub(super) status: u16,
    pub(super) text: Vec<u8>,
}

impl<R: Rpcs> Api<R> {
    /// Builds the routes from the API's descriptors.
    ///
    /// # Errors
    /// If the descriptors are invalid, which is a defect of the build.
    pub(crate) fn new(rpcs: R, body_bytes_max: usize) -> Result<Self, DescriptorError> {
        let pool = descriptors::pool()?;
        let status =
            pool.get_message_by_name("google.rpc.Status").ok_or(DescriptorError::NoStatus)?;
        Ok(Self { routes: Routes::new(&pool)?, status, rpcs, body_bytes_max })
    }

    pub(super) async fn answer(
        &self,
        call: &ApiRequest<'_>,
        answer_form: Form,
        body: impl Future<Output = Result<Bytes, RequestError>>,
    ) -> ApiResponse {
        match self.run(call, body).await {
            Ok((kind, message)) => match output::write(kind, &message, answer_form) {
                Ok(text) => ApiResponse { status: 200, text },
                Err(e) => self.error_response(
                    &Status::internal(format!("cannot write the response as JSON: {e}")).into(),
                    answer_form,
                ),
            },
            Err(refusal) => self.error_response(&refusal, answer_form),
        }
    }

    async fn run(
        &self,
        call: &ApiRequest<'_>,
        body: impl Future<Output = Result<Bytes, RequestError>>,
    ) -> Result<(&MessageDescriptor, Bytes), RequestError> {
        let (route, fields) = match self.routes.find(call.method, call.path) {
            RouteMatch::Route(route, fields) => (route, fields),
            // The same message as from grpc-gateway, and so from the Temporal server.
            RouteMatch::OtherMethod => {
                return Err(Status::unimplemented("Method Not Allowed").into());
            }
            RouteMatch::Nothing => return Err(Status::not_found("Not Found").into()),
            RouteMatch::Malformed => {
                return Err(Status::invalid_argument("malformed path escape").into());
            }
        };
        let timeout = call.sender.metadata.iter().find(|(name, _)| name == TIMEOUT);
        if let Some((_, text)) = timeout
            && parse_timeout(text).is_none()
        {
            return Err(Status::invalid_argument(format!("invalid grpc-timeout: {text}")).into());
        }
        self.rpcs.check(&route.rpc, &call.sender).await?;
        let body = match route.body {
            BodyBinding::None => Bytes::new(),
            BodyBinding::Whole | BodyBinding::Field(_) => body.await?,
        };
        let message = encode(route, &fields, &call.parameters, &body, call.form)
            .map_err(Status::invalid_argument)?;
        let answer = self.rpcs.call_encoded(&route.rpc, message.into(), &call.sender).await?;
        Ok((&route.output, answer))
    }

    pub(super) fn urgency(&self, method: &str, path: &str) -> Urgency {
        let RouteMatch::Route(route, _) = self.routes.find(method, path) else {
            return Urgency::Normal;
        };
        find_method(&route.rpc).map_or(Urgency::Normal, |method| memory::urgency(method.rpc))
    }

    /// Builds an error response, with `google.rpc.Status` as its body.
    pub(super) fn error_response(&self, refusal: &RequestError, form: Form) -> ApiResponse {
        let error = &refusal.error;
        // Damaged details are omitted.
        let details = google::rpc::Status::decode(error.details()).unwrap_or_default().details;
        let (code, message) = (error.code() as i32, error.message().to_owned());
        let status = google::rpc::Status { code, message, details }.encode_to_vec();
        let text = output::write(&self.status, &status, form).unwrap_or_else(|_| {
            br#"{"code":13,"message":"failed to marshal error message"}"#.to_vec()
        });
        ApiResponse { status: refusal.status, text }
    }
}

/// Encodes the request message from the body, then the path, then the query string.
fn encode(
    route: &HttpRoute,
    fields: &[(&str, String)],
    parameters: &[(String, String)],
    body: &[u8],
    form: Form,
) -> Result<Vec<u8>, String> {
    let body = text::utf8(body).map_err(|encoding| {
        format!("the request body is in {encoding}, but JSON must be in UTF-8")
    })?;
    let is_empty = body.iter().all(u8::is_ascii_whitespace);
    let mut message = match &route.body {
        BodyBinding::Whole if !is_empty => {
            input::read(&route.input, body, form.shorthand).map_err(|e| e.to_string())?
        }
        _ => Vec::new(),
    };
    if let BodyBinding::Field(field) = &route.body
        && !is_empty
    {
        input::read_field(field, body, form.shorthand, &mut message).map_err(|e| e.to_string())?;
    }
    for (field, text) in fields {
        query::path(&route.input, field, text, &mut message).map_err(|e| e.to_string())?;
    }
    if !matches!(route.body, BodyBinding::Whole) && !parameters.is_empty() {
        let mut rest = DynamicMessage::new(route.input.clone());
        query::query(&mut rest, parameters, &route.bound_fields()).map_err(|e| e.to_string())?;
        message.extend(rest.encode_to_vec());
    }
    Ok(message)
}

impl Services {
    /// The sender of an HTTP request, authenticated by its header `authorization` or by the connection's
    /// certificate.
    pub async fn sender(&self, request: &HttpRequest) -> Sender {
        let headers = request.headers().iter();
        let headers = headers.map(|(name, value)| (name.as_str(), value.as_bytes()));
        let who = who(request, self.frontend.guard()).await;
        Sender::client(who, metadata::of_request(headers))
    }
}

/// Handles every request that has no handler of its own.
pub(crate) async fn serve(
    request: HttpRequest,
    payload: web::Payload,
    api: web::Data<Api>,
    services: web::Data<Services>,
) -> HttpResponse {
    let header = |name: &str| {
        let value = request.headers().get(name);
        value.and_then(|v| v.to_str().ok())
    };
    let parameters = web::Query::<Vec<(String, String)>>::from_query(request.query_string())
        .map(web::Query::into_inner)
        .unwrap_or_default();
    let (form, answer_form) = Form::of_request(
        header("content-type").unwrap_or_default(),
        header("accept").unwrap_or_default(),
        parameters.iter().map(|(name, _)| name.as_str()),
    );
    let call = ApiRequest {
        method: request.method().as_str(),
        path: request.uri().path(),
        parameters,
        form,
        sender: services.sender(&request).await,
    };
    let body = async {
        let limit = services.frontend.request_bytes_max(api.body_bytes_max, None);
        read((&request, api.urgency(call.method, call.path)), payload, limit).await
    };
    let answer = api.answer(&call, answer_form, body).await;
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    HttpResponseBuilder::new(status)
        .content_type(answer_form.content_type())
        .body(in_parts(answer.text))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::future;

    use everspan_proto::workflowservice as api;
    use everspan_rpcs::CallerIdentity;
    use everspan_types::Error;

    use super::*;

    /// A test service. Descriptions and a signal's error return what their requests name, a start fails, and all
    /// other calls return an empty message.
    struct Echo;

    impl Rpcs for Echo {
        async fn check(&self, _: &str, _: &Sender) -> Result<(), Status> {
            Ok(())
        }

        async fn call_encoded(&self, rpc: &str, raw: Bytes, _: &Sender) -> Result<Bytes, Status> {
            match rpc.rsplit('/').next().unwrap() {
                "DescribeNamespace" => {
                    let request = api::DescribeNamespaceRequest::decode(raw).unwrap();
                    let info = everspan_proto::namespace::NamespaceInfo {
                        name: request.namespace,
                        id: request.id,
                        ..Default::default()
                    };
                    let answer = api::DescribeNamespaceResponse {
                        namespace_info: Some(info),
                        ..Default::default()
                    };
                    Ok(answer.encode_to_vec().into())
                }
                "DescribeWorkflowExecution" => {
                    let request = api::DescribeWorkflowExecutionRequest::decode(raw).unwrap();
                    let info = everspan_proto::workflow::WorkflowExecutionInfo {
                        execution: request.execution,
                        ..Default::default()
                    };
                    let answer = api::DescribeWorkflowExecutionResponse {
                        workflow_execution_info: Some(info),
                        ..Default::default()
                    };
                    Ok(answer.encode_to_vec().into())
                }
                "SignalWorkflowExecution" => {
                    let request = api::SignalWorkflowExecutionRequest::decode(raw).unwrap();
                    let execution = request.workflow_execution.unwrap();
                    Err(Status::invalid_argument(format!(
                        "{} {} {} {}",
                        request.namespace,
                        execution.workflow_id,
                        request.signal_name,
                        String::from_utf8_lossy(&request.input.unwrap().payloads[0].data),
                    )))
                }
                "StartWorkflowExecution" => Err(crate::errors::status(&Error::AlreadyStarted {
                    message: "there".into(),
                    start_request_id: "q".into(),
                    run_id: "r".into(),
                    first_run_id: String::new(),
                })),
                _ => Ok(Bytes::new()),
            }
        }
    }

    fn send_request(
        method: &str,
        uri: &str,
        body: &'static str,
        timeout: Option<&'static str>,
    ) -> (u16, String) {
        let (path, query) = uri.split_once('?').unwrap_or((uri, ""));
        let parameters =
            web::Query::<Vec<(String, String)>>::from_query(query).unwrap().into_inner();
        let (form, answer_form) =
            Form::of_request("", "", parameters.iter().map(|(name, _)| name.as_str()));
        let metadata = timeout.map(|t| (TIMEOUT.to_owned(), t.to_owned()));
        let metadata = metadata.into_iter().collect();
        let sender = Sender::client(CallerIdentity::Anyone, metadata);
        let call = ApiRequest { method, path, parameters, form, sender };
        let api = Api::new(Echo, 100).unwrap();
        let body = future::ready(Ok(Bytes::from_static(body.as_bytes())));
        let answer = futures::executor::block_on(api.answer(&call, answer_form, body));
        (answer.status, String::from_utf8(answer.text).unwrap())
    }

    #[test]
    fn http_request_is_built_from_path_and_query() {
        assert_eq!(
            send_request("GET", "/api/v1/namespaces/n?id=x+y", "", None),
            (200, r#"{"namespaceInfo":{"name":"n","id":"x y"}}"#.into())
        );
        assert_eq!(
            send_request("GET", "/cluster/namespaces/n?pretty", "", Some("5S")),
            (200, "{\n  \"namespaceInfo\": {\n    \"name\": \"n\"\n  }\n}".into())
        );
    }

    #[test]
    fn path_and_query_parameters_can_set_fields_of_the_same_nested_message() {
        let execution = r#"{"workflowId":"w","runId":"r"}"#;
        let answer = format!(r#"{{"workflowExecutionInfo":{{"execution":{execution}}}}}"#);
        assert_eq!(
            send_request("GET", "/namespaces/n/workflows/w?execution.runId=r", "", None),
            (200, answer)
        );
    }

    #[test]
    fn path_parameters_override_request_body() {
        let body = r#"{"input": ["hi"], "workflowExecution": {"workflowId": "other"}}"#;
        for (path, id) in
            [("/namespaces/n/workflows/a/signal/s", "a"), ("/namespaces/n/workflows//signal/s", "")]
        {
            let answer = format!(r#"{{"code":3,"message":"n {id} s \"hi\""}}"#);
            assert_eq!(send_request("POST", path, body, None), (400, answer));
        }
    }

    #[test]
    fn http_request_is_built_from_json_body() {
        let body = r#"{"input": ["hi"], "signalName": "ignored"}"#;
        assert_eq!(
            send_request("POST", "/namespaces/n/workflows/a%2Fb/signal/s", body, None),
            (400, r#"{"code":3,"message":"n a/b s \"hi\""}"#.into())
        );
        assert_eq!(send_request("POST", "/namespaces/n/workflows/a/terminate", " \n", None).0, 200);
    }

    #[test]
    fn http_body_with_utf8_bom_is_accepted_and_utf16_rejected() {
        let path = "/namespaces/n/workflows/w/signal/s";
        let expected = (400, r#"{"code":3,"message":"n w s \"hi\""}"#.into());
        assert_eq!(send_request("POST", path, "\u{feff}{\"input\": [\"hi\"]}\r\n", None), expected);
        let (status, text) = send_request("POST", path, "{\0}\0", None);
        assert_eq!(status, 400);
        assert!(
            text.contains("the request body is in UTF-16LE, but JSON must be in UTF-8"),
            "{text}"
        );
    }

    #[test]
    fn http_error_response_includes_error_details() {
        assert_eq!(
            send_request("POST", "/namespaces/n/workflows/w", "{}", None),
            (409, r#"{"code":6,"message":"there","details":[{"@type":"type.googleapis.com/temporal.api.errordetails.v1.WorkflowExecutionAlreadyStartedFailure","startRequestId":"q","runId":"r"}]}"#.into())
        );
    }

    #[test]
    fn unknown_routes_and_malformed_paths_return_json_errors() {
        for (method, path, status, text) in [
            ("GET", "/api/v1/nope", 404, r#"{"code":5,"message":"Not Found"}"#),
            ("GET", "/", 404, r#"{"code":5,"message":"Not Found"}"#),
            ("DELETE", "/cluster", 501, r#"{"code":12,"message":"Method Not Allowed"}"#),
            ("GET", "/namespaces/%zz", 400, r#"{"code":3,"message":"malformed path escape"}"#),
        ] {
            assert_eq!(send_request(method, path, "", None), (status, text.into()));
        }
    }

    #[test]
    fn bad_request_error_names_unknown_field_or_invalid_timeout() {
        for (uri, body, timeout, text) in [
            ("/cluster/namespaces", "{\"a\":1}", None, "(line 1:4): unknown field \\\"a\\\""),
            ("/cluster/namespaces", "{}", Some("soon"), "invalid grpc-timeout: soon"),
        ] {
            let expected = format!(r#"{{"code":3,"message":"{text}"}}"#);
            assert_eq!(send_request("POST", uri, body, timeout), (400, expected));
        }
    }
}
