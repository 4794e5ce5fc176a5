//! The style sheet and the script, embedded in the binary.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::LazyLock,
};

use actix_web::{HttpResponse, http::header, web};

use crate::paths::{Address, ROOT};

const SHEET: &str = include_str!("../assets/everspan.css");
/// The script files, concatenated. Each may use only those before it.
const SCRIPT: &str = concat!(
    include_str!("../assets/payloads.js"),
    include_str!("../assets/codec.js"),
    include_str!("../assets/stream.js"),
    include_str!("../assets/times.js"),
    include_str!("../assets/everspan.js"),
);
const ICON: &str = include_str!("../assets/icon.svg");
/// The SVG icons, inlined into every page.
pub(crate) const ICONS: &str = include_str!("../assets/icons.svg");

/// A hash of the style sheet and the script. It is part of their URLs, so browsers can cache them indefinitely.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    (SHEET, SCRIPT).hash(&mut hasher);
    format!("{:x}", hasher.finish())
});

/// URL of the style sheet.
pub(crate) fn sheet() -> String {
    Address::server("everspan.css").with("v", &VERSION).get()
}

/// URL of the script.
pub(crate) fn script() -> String {
    Address::server("everspan.js").with("v", &VERSION).get()
}

/// URL of the icon in the browser's tab.
pub(crate) fn icon() -> String {
    Address::server("icon.svg").with("v", &VERSION).get()
}

async fn file(kind: &'static str, text: &'static str) -> HttpResponse {
    HttpResponse::Ok()
        .content_type(kind)
        .insert_header((header::CACHE_CONTROL, "public, max-age=31536000, immutable"))
        .insert_header((header::X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(text)
}

pub(crate) fn mount(config: &mut web::ServiceConfig) {
    let sheet = || file("text/css; charset=utf-8", SHEET);
    let script = || file("text/javascript; charset=utf-8", SCRIPT);
    let icon = || file("image/svg+xml", ICON);
    config
        .route(&format!("{ROOT}/icon.svg"), web::get().to(icon))
        .route(&format!("{ROOT}/everspan.css"), web::get().to(sheet))
        .route(&format!("{ROOT}/everspan.js"), web::get().to(script));
}
