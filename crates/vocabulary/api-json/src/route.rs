//! Routes, from the `google.api.http` annotations in the API's descriptors.

use std::collections::HashMap;

use everspan_types::rpc::SERVICES;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MessageDescriptor, Value};

use crate::DescriptorError;

const ANNOTATION: &str = "google.api.http";

/// The part of the message that a request's body fills.
#[derive(Debug)]
pub enum BodyBinding {
    /// The request has no body. Fields outside the path come from the query string.
    None,
    /// The body is the whole message.
    Whole,
    /// The body is one field. The others come from the query string.
    Field(FieldDescriptor),
}

#[derive(Debug, PartialEq)]
enum Segment {
    Literal(String),
    /// A field, by its dotted path.
    Field(String),
}

/// An HTTP route to an RPC.
#[derive(Debug)]
pub struct HttpRoute {
    method: &'static str,
    segments: Vec<Segment>,
    pub body: BodyBinding,
    /// The RPC's path: `/service/method`.
    pub rpc: String,
    /// Type of the request message.
    pub input: MessageDescriptor,
    /// Type of the response message.
    pub output: MessageDescriptor,
}

/// The result of a route lookup.
#[derive(Debug)]
pub enum RouteMatch<'r> {
    /// A route, with the path's fields and their values.
    Route(&'r HttpRoute, Vec<(&'r str, String)>),
    /// A route exists for this path, but with another HTTP method.
    OtherMethod,
    Nothing,
    /// The path has invalid percent-encoding.
    Malformed,
}

/// All routes of the API.
#[derive(Debug)]
pub struct Routes {
    /// Routes by their number of segments. The first match wins.
    by_length: HashMap<usize, Vec<HttpRoute>>,
}

impl Routes {
    /// Reads the routes from the API's annotations.
    ///
    /// # Errors
    /// If an annotation is not understood.
    pub fn new(pool: &DescriptorPool) -> Result<Routes, DescriptorError> {
        let annotation = pool
            .get_extension_by_name(ANNOTATION)
            .ok_or(DescriptorError::NoExtension(ANNOTATION))?;
        let mut all = Vec::new();
        for name in SERVICES {
            let service = pool
                .get_service_by_name(name)
                .ok_or_else(|| DescriptorError::NoService(name.to_string()))?;
            for method in service.methods() {
                let options = method.options();
                if !options.has_extension(&annotation) {
                    continue;
                }
                let rule = options.get_extension(&annotation);
                let rule = rule.as_message().ok_or_else(|| {
                    DescriptorError::Annotation("a rule that is no message".into())
                })?;
                let rpc = format!("/{name}/{}", method.name());
                let rpc = (rpc.as_str(), method.input(), method.output());
                all.push(route(rule, &rpc).map_err(DescriptorError::Annotation)?);
                if let Some(Value::List(more)) =
                    rule.get_field_by_name("additional_bindings").as_deref()
                {
                    for rule in more.iter().filter_map(Value::as_message) {
                        all.push(route(rule, &rpc).map_err(DescriptorError::Annotation)?);
                    }
                }
            }
        }
        let mut by_length: HashMap<usize, Vec<HttpRoute>> = HashMap::new();
        // If two routes match, the Temporal server uses the last declared one.
        for route in all.into_iter().rev() {
            by_length.entry(route.segments.len()).or_default().push(route);
        }
        Ok(Routes { by_length })
    }

    /// Finds the route of a request. `path` must still be percent-encoded, because a workflow ID may contain an
    /// encoded slash.
    pub fn find(&self, method: &str, path: &str) -> RouteMatch<'_> {
        let Some(path) = path.strip_prefix('/') else { return RouteMatch::Nothing };
        let mut segments = Vec::new();
        for segment in path.split('/') {
            let Some(segment) = percent_decoded(segment) else { return RouteMatch::Malformed };
            segments.push(segment);
        }
        let same_length = self.by_length.get(&segments.len()).map_or(&[][..], Vec::as_slice);
        let mut matching = same_length.iter().filter(|r| r.matches(&segments)).peekable();
        let any = matching.peek().is_some();
        match matching.find(|route| route.method == method) {
            Some(route) => {
                let fields = route.segments.iter().zip(segments);
                let fields = fields.filter_map(|(s, text)| match s {
                    Segment::Field(name) => Some((name.as_str(), text)),
                    Segment::Literal(_) => None,
                });
                RouteMatch::Route(route, fields.collect())
            }
            None if any => RouteMatch::OtherMethod,
            None => RouteMatch::Nothing,
        }
    }
}

impl HttpRoute {
    fn matches(&self, segments: &[String]) -> bool {
        self.segments.iter().zip(segments).all(|(mine, theirs)| match mine {
            Segment::Literal(text) => text == theirs,
            Segment::Field(_) => true,
        })
    }

    /// Fields that the path or the body sets, so the query string cannot.
    pub fn bound_fields(&self) -> Vec<&str> {
        let path = self.segments.iter().filter_map(|s| match s {
            Segment::Field(name) => Some(name.as_str()),
            Segment::Literal(_) => None,
        });
        let body = match &self.body {
            BodyBinding::Field(field) => Some(field.name()),
            BodyBinding::None | BodyBinding::Whole => None,
        };
        path.chain(body).collect()
    }
}

fn route(
    rule: &DynamicMessage,
    (rpc, input, output): &(&str, MessageDescriptor, MessageDescriptor),
) -> Result<HttpRoute, String> {
    let text = |name: &str| {
        let value = rule.get_field_by_name(name);
        value.and_then(|v| v.as_str().map(str::to_owned)).filter(|s| !s.is_empty())
    };
    let methods = [
        ("get", "GET"),
        ("put", "PUT"),
        ("post", "POST"),
        ("delete", "DELETE"),
        ("patch", "PATCH"),
    ];
    let (method, template) = methods
        .iter()
        .find_map(|(field, method)| Some((*method, text(field)?)))
        .ok_or(format!("{rpc}: a rule without a pattern"))?;
    if let Some(field) = text("response_body") {
        return Err(format!("{rpc}: response_body {field} is not known"));
    }
    let body = match text("body").as_deref() {
        None => BodyBinding::None,
        Some("*") => BodyBinding::Whole,
        Some(name) => BodyBinding::Field(
            input.get_field_by_name(name).ok_or(format!("{rpc}: no field {name} for the body"))?,
        ),
    };
    let path = template.strip_prefix('/').ok_or(format!("{rpc}: {template} is no path"))?;
    let segments = path.split('/').map(|s| segment(s).ok_or(format!("{rpc}: {template}")));
    Ok(HttpRoute {
        method,
        segments: segments.collect::<Result<_, _>>()?,
        body,
        rpc: (*rpc).to_owned(),
        input: input.clone(),
        output: output.clone(),
    })
}

/// Parses a literal or `{field}`. The API uses no wildcards, sub-patterns or verbs.
fn segment(text: &str) -> Option<Segment> {
    if let Some(field) = text.strip_prefix('{').and_then(|t| t.strip_suffix('}')) {
        return (!field.contains(['{', '}', '=', '*'])).then(|| Segment::Field(field.to_owned()));
    }
    (!text.is_empty() && !text.contains(['{', '}', '*', ':']))
        .then(|| Segment::Literal(text.to_owned()))
}

/// Decodes percent-encoding. `None` if it is invalid.
pub fn percent_decoded(text: &str) -> Option<String> {
    if !text.contains('%') {
        return Some(text.to_owned());
    }
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(b) = bytes.next() {
        out.push(match b {
            b'%' => hex(bytes.next()?)? << 4 | hex(bytes.next()?)?,
            b => b,
        });
    }
    String::from_utf8(out).ok()
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|n| u8::try_from(n).ok())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use everspan_types::rpc::{RPCS, RpcEffect};

    use super::*;

    fn routes() -> Routes {
        Routes::new(&crate::descriptors::pool().unwrap()).unwrap()
    }

    impl Routes {
        /// All routes.
        pub(crate) fn all(&self) -> impl Iterator<Item = &HttpRoute> {
            self.by_length.values().flatten()
        }
    }

    impl HttpRoute {
        /// The HTTP method.
        pub(crate) fn method(&self) -> &'static str {
            self.method
        }

        /// Builds a path, with a value from `fill` for each field.
        pub(crate) fn path_with(&self, mut fill: impl FnMut(&str) -> String) -> String {
            let segments = self.segments.iter().map(|segment| match segment {
                Segment::Literal(text) => format!("/{text}"),
                Segment::Field(name) => format!("/{}", fill(name)),
            });
            segments.collect()
        }
    }

    fn describe_match(method: &str, path: &str) -> String {
        match routes().find(method, path) {
            RouteMatch::Route(route, fields) => {
                let rpc = route.rpc.rsplit('/').next().unwrap();
                let fields: Vec<_> = fields.iter().map(|(n, v)| format!(" {n}={v}")).collect();
                format!("{rpc}{}", fields.concat())
            }
            other => format!("{other:?}"),
        }
    }

    #[test]
    fn all_http_annotations_parse_into_routes() {
        let all: usize = routes().by_length.values().map(Vec::len).sum();
        assert!(all > 200, "{all}");
    }

    #[test]
    fn get_routes_map_only_to_read_only_rpcs() {
        let routes = routes();
        for route in routes.all().filter(|route| route.method == "GET") {
            let row = RPCS.iter().find(|rpc| rpc.path == route.rpc).unwrap();
            assert_eq!(row.effect, RpcEffect::Reads, "{}", route.rpc);
        }
    }

    #[test]
    fn routes_match_with_and_without_api_v1_prefix() {
        for prefix in ["", "/api/v1"] {
            assert_eq!(
                describe_match("GET", &format!("{prefix}/namespaces/n/workflows/w/history")),
                "GetWorkflowExecutionHistory namespace=n execution.workflow_id=w"
            );
        }
        assert_eq!(describe_match("GET", "/cluster"), "GetClusterInfo");
        assert_eq!(describe_match("GET", "/api/v1/cluster-info"), "GetClusterInfo");
    }

    #[test]
    fn path_segments_are_percent_decoded_after_the_path_is_split() {
        assert_eq!(
            describe_match("POST", "/namespaces/a%20b/workflows/x%2Fy+z/signal/%C3%A4"),
            "SignalWorkflowExecution namespace=a b workflow_execution.workflow_id=x/y+z signal_name=ä"
        );
        for bad in ["/namespaces/%", "/namespaces/%4", "/namespaces/%zz", "/namespaces/%ff"] {
            assert_eq!(describe_match("GET", bad), "Malformed");
        }
    }

    #[test]
    fn empty_path_segment_sets_request_field_to_empty_string() {
        assert_eq!(
            describe_match("GET", "/namespaces/n/workflows/"),
            "DescribeWorkflowExecution namespace=n execution.workflow_id="
        );
    }

    #[test]
    fn unknown_path_is_distinguished_from_wrong_method() {
        assert_eq!(describe_match("GET", "/no/such/route/at/all"), "Nothing");
        assert_eq!(describe_match("DELETE", "/namespaces/n/workflows/w/history"), "OtherMethod");
    }

    #[test]
    fn path_template_accepts_only_literals_and_plain_fields() {
        assert_eq!(segment("a-b"), Some(Segment::Literal("a-b".into())));
        assert_eq!(segment("{a.b}"), Some(Segment::Field("a.b".into())));
        for unknown in ["", "*", "**", "{a=*}", "x:verb", "{a"] {
            assert_eq!(segment(unknown), None, "{unknown}");
        }
    }
}
