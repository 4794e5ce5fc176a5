//! Serves the API's OpenAPI documents, at the same paths as the Temporal server.

use std::io::Read;

use actix_web::{HttpRequest, HttpResponse, http::header};
use everspan_proto::{OPENAPI_V2, OPENAPI_V3};
use flate2::read::GzDecoder;

pub(super) async fn v2(request: HttpRequest) -> HttpResponse {
    document(&request, "application/vnd.oai.openapi+json;version=2.0", OPENAPI_V2)
}

pub(super) async fn v3(request: HttpRequest) -> HttpResponse {
    document(&request, "application/vnd.oai.openapi;version=3.0", OPENAPI_V3)
}

/// Serves a gzipped document. Decompresses it for clients that do not accept gzip.
fn document(
    request: &HttpRequest,
    content_type: &'static str,
    gzipped: &'static [u8],
) -> HttpResponse {
    let mut answer = HttpResponse::Ok();
    answer.content_type(content_type).insert_header((header::VARY, "accept-encoding"));
    let accepted = request.headers().get_all(header::ACCEPT_ENCODING);
    if accepted.filter_map(|value| value.to_str().ok()).any(takes_gzip) {
        return answer.insert_header((header::CONTENT_ENCODING, "gzip")).body(gzipped);
    }
    let mut text = Vec::new();
    match GzDecoder::new(gzipped).read_to_end(&mut text) {
        Ok(_) => answer.body(text),
        Err(error) => HttpResponse::InternalServerError().body(format!("{error}\n")),
    }
}

/// True if `accept-encoding` allows gzip. `q=0` forbids it.
fn takes_gzip(accepted: &str) -> bool {
    accepted.split(',').any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        let weight = parts.find_map(|part| part.strip_prefix("q="));
        is_gzip && weight.is_none_or(|weight| weight.parse::<f32>().is_ok_and(|q| q > 0.0))
    })
}

#[cfg(test)]
mod tests {
    use super::takes_gzip;

    #[test]
    fn gzip_support_is_read_from_accept_encoding() {
        for (accepted, takes) in [
            ("gzip, deflate", true),
            ("deflate;q=1.0, GZip;q=0.5", true),
            ("", false),
            ("identity", false),
            ("gzip;q=0, identity", false),
            ("*", false),
        ] {
            assert_eq!(takes_gzip(accepted), takes, "{accepted}");
        }
    }
}
