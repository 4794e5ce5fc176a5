//! The root URL, and namespace selection.

use actix_web::{HttpResponse, guard::Guard, http::header, web};

use crate::{
    answer, frame,
    paths::{self, Address, ROOT},
    visit::Visit,
};

pub(super) fn mount(config: &mut web::ServiceConfig) {
    // Browsers send the user's cookies only to paths below `ROOT`, so nobody is known at the first address.
    let lead = || async { answer::redirect(&paths::with_prefix(&format!("{ROOT}/"))) };
    let first = web::get().guard(WantsHtml).to(lead);
    config
        .service(web::resource("/").guard(WantsHtml).route(first))
        .route(ROOT, web::get().to(home))
        .route(&format!("{ROOT}/"), web::get().to(home))
        .route(&format!("{ROOT}/namespace"), web::get().to(choose));
}

/// A route guard that matches browsers, which accept HTML. Other clients get the JSON API's response.
struct WantsHtml;

impl Guard for WantsHtml {
    fn check(&self, context: &actix_web::guard::GuardContext<'_>) -> bool {
        let accepted = context.head().headers().get_all(header::ACCEPT);
        accepted.filter_map(|value| value.to_str().ok()).any(|value| value.contains("text/html"))
    }
}

async fn home(visit: Visit) -> HttpResponse {
    let namespace = frame::first(&frame::namespaces(&visit).await);
    answer::redirect(&Address::within(&namespace, &["workflows"]).get())
}

#[derive(serde::Deserialize)]
struct Choice {
    name: String,
    #[serde(default)]
    place: String,
}

async fn choose(choice: web::Query<Choice>) -> HttpResponse {
    let section = if choice.place.is_empty() { "workflows" } else { &choice.place };
    answer::redirect(&Address::within(&choice.name, &[section]).get())
}
