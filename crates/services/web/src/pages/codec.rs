//! Gives the browser script the user's token for the codec server, if the settings allow that.
//!
//! With a codec, summaries of many runs omit encoded failure messages, and the names of Go and Java local activities.
//! Downloaded histories stay encoded.

use actix_web::{
    HttpResponse,
    http::header::{CACHE_CONTROL, HeaderValue},
    web,
};

use crate::{answer, extract::Change, paths::ROOT};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/codec-token"), web::post().to(token));
}

/// Returns the user's token for the codec server. It requires a form with a CSRF token, so only the web UI's own pages
/// get it.
async fn token(Change { visit, .. }: Change) -> HttpResponse {
    if !visit.site.options.codec.as_ref().is_some_and(|codec| codec.passes_token) {
        return HttpResponse::NotFound().finish();
    }
    let body = serde_json::json!({ "authorization": visit.authorization() });
    let mut response = answer::file(&visit, "application/json", None, body.to_string());
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
