//! The JSON format of a request or response: indented or compact, with payloads in shorthand or in full.

/// A variant of the API's JSON format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    /// True for indented JSON.
    pub pretty: bool,
    /// True if a payload with a JSON value appears as that value.
    pub shorthand: bool,
}

impl Form {
    /// The format for clients that request none.
    pub const DEFAULT: Form = Form { pretty: false, shorthand: true };

    /// The media type of this format.
    pub fn content_type(self) -> &'static str {
        match (self.pretty, self.shorthand) {
            (false, true) => "application/json",
            (true, true) => "application/json+pretty",
            (false, false) => "application/json+no-payload-shorthand",
            (true, false) => "application/json+pretty+no-payload-shorthand",
        }
    }

    /// The first known format in a list of media types, as in `Accept` and `Content-Type`. `None` if there is only
    /// plain `application/json`, or none of ours.
    fn from_header(header: &str) -> Option<Form> {
        header.split(',').find_map(|kind| {
            let kind = kind.split(';').next().unwrap_or_default().trim();
            [(true, true), (false, false), (true, false)]
                .map(|(pretty, shorthand)| Form { pretty, shorthand })
                .into_iter()
                .find(|form| form.content_type() == kind)
        })
    }

    /// The formats of the request's body and of the response, from the headers and query parameters. The response
    /// defaults to the format of the body.
    pub fn of_request<'q>(
        content_type: &str,
        accept: &str,
        parameters: impl Iterator<Item = &'q str>,
    ) -> (Form, Form) {
        let body = Form::from_header(content_type).unwrap_or(Form::DEFAULT);
        let (mut pretty, mut long) = (false, false);
        for name in parameters {
            pretty |= name == "pretty";
            long |= name == "noPayloadShorthand";
        }
        let answer = if pretty || long {
            Form { pretty, shorthand: !long }
        } else {
            Form::from_header(accept).unwrap_or(body)
        };
        (body, answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRETTY: Form = Form { pretty: true, shorthand: true };
    const LONG: Form = Form { pretty: false, shorthand: false };

    fn of(content_type: &str, accept: &str, parameters: &[&str]) -> (Form, Form) {
        Form::of_request(content_type, accept, parameters.iter().copied())
    }

    #[test]
    fn default_json_is_compact_with_payload_shorthand() {
        assert_eq!(of("", "", &[]), (Form::DEFAULT, Form::DEFAULT));
        assert_eq!(of("application/json", "*/*", &[]), (Form::DEFAULT, Form::DEFAULT));
    }

    #[test]
    fn accept_header_sets_only_response_format() {
        let accept = "text/html, application/json+pretty;q=0.9";
        assert_eq!(of("application/json", accept, &[]), (Form::DEFAULT, PRETTY));
    }

    #[test]
    fn response_format_follows_content_type_unless_accept_overrides() {
        let long = "application/json+no-payload-shorthand; charset=utf-8";
        assert_eq!(of(long, "application/json", &[]), (LONG, LONG));
        assert_eq!(of(long, "application/json+pretty", &[]), (LONG, PRETTY));
    }

    #[test]
    fn query_parameters_override_format_headers() {
        let accept = "application/json+no-payload-shorthand";
        assert_eq!(of("", accept, &["pretty"]), (Form::DEFAULT, PRETTY));
        let both = Form { pretty: true, shorthand: false };
        assert_eq!(of("", "", &["noPayloadShorthand", "pretty"]), (Form::DEFAULT, both));
    }
}
