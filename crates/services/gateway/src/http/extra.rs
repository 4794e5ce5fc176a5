//! Methods of the services outside Temporal's API, as `POST /SERVICE/METHOD` with messages in JSON.

use actix_web::{HttpRequest, HttpResponse, HttpResponseBuilder, http::StatusCode, web};
use bytes::{BufMut, Bytes, BytesMut};
use everspan_api_json::{Form, input, output};
use everspan_memory::Urgency;
use everspan_types::rpc::Needs;
use http_body_util::{BodyExt, Full};
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tonic::{Status, body::Body};

use super::{
    Api,
    api::ApiResponse,
    request::{BodyLimit, RequestError, read, who},
    response::in_parts,
};
use crate::{errors, guard::GuardedRoutes};

/// Bytes before a gRPC message: a flag, and its length.
const FRAME_HEADER: usize = 5;

/// A method that the HTTP port serves.
#[derive(Clone)]
pub(crate) struct JsonMethod {
    path: String,
    descriptor: MethodDescriptor,
    routes: GuardedRoutes,
}

impl JsonMethod {
    /// The methods with these names, each `SERVICE/METHOD`. None if the descriptors lack one.
    pub(crate) fn all(
        descriptors: &[u8],
        names: &[&str],
        routes: &GuardedRoutes,
    ) -> Option<Vec<Self>> {
        let pool = DescriptorPool::decode(descriptors).ok()?;
        let method = |name: &&str| {
            let (service, method) = name.split_once('/')?;
            let service = pool.get_service_by_name(service)?;
            let descriptor = service.methods().find(|known| known.name() == method)?;
            Some(Self { path: format!("/{name}"), descriptor, routes: routes.clone() })
        };
        names.iter().map(method).collect()
    }

    async fn call(
        &self,
        request: &HttpRequest,
        payload: web::Payload,
        limit: usize,
    ) -> Result<Bytes, RequestError> {
        let who = who(request, &self.routes.guard).await;
        who.check(Needs::Credentials, None).map_err(|error| errors::status(&error))?;
        // A form of another site cannot send this type.
        if !header(request, "content-type").starts_with("application/json") {
            let error =
                Status::invalid_argument("the request needs Content-Type: application/json");
            return Err(RequestError { status: 415, error });
        }
        let text = read((request, Urgency::Normal), payload, limit).await?;
        let message = input::read(&self.descriptor.input(), &text, false)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut frame = BytesMut::with_capacity(FRAME_HEADER + message.len());
        frame.put_u8(0);
        frame.put_u32(u32::try_from(message.len()).unwrap_or(u32::MAX));
        frame.put_slice(&message);
        let call = http::Request::post(&self.path).header("content-type", "application/grpc");
        let call = call.body(Body::new(Full::new(frame.freeze())));
        let call = call.map_err(|error| Status::internal(error.to_string()))?;
        let response = self.routes.call(who, call).await;
        if let Some(status) = Status::from_header_map(response.headers()) {
            return Err(status.into());
        }
        let mut frame = response.into_body().collect().await?.to_bytes();
        if frame.len() < FRAME_HEADER {
            return Err(Status::internal("the method returned no message").into());
        }
        Ok(frame.split_off(FRAME_HEADER))
    }
}

fn header<'r>(request: &'r HttpRequest, name: &str) -> &'r str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Adds the methods' routes.
pub(super) fn add(app: &mut web::ServiceConfig, methods: &[JsonMethod]) {
    for method in methods {
        let resource = web::resource(&method.path).app_data(web::Data::new(method.clone()));
        app.service(resource.route(web::post().to(serve)));
    }
}

async fn serve(
    request: HttpRequest,
    payload: web::Payload,
    method: web::Data<JsonMethod>,
    api: web::Data<Api>,
    limit: web::Data<BodyLimit>,
) -> HttpResponse {
    let parameters = request.query_string().split('&');
    let parameters = parameters.filter_map(|pair| pair.split('=').next());
    let (_, form) =
        Form::of_request(header(&request, "content-type"), header(&request, "accept"), parameters);
    let text = method.call(&request, payload, limit.0).await.and_then(|message| {
        let text = output::write(&method.descriptor.output(), &message, form);
        text.map_err(|e| Status::internal(format!("cannot write the response as JSON: {e}")).into())
    });
    let answer = match text {
        Ok(text) => ApiResponse { status: 200, text },
        Err(refusal) => api.error_response(&refusal, form),
    };
    let status = StatusCode::from_u16(answer.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    HttpResponseBuilder::new(status).content_type(form.content_type()).body(in_parts(answer.text))
}
