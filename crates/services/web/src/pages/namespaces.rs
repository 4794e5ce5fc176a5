//! Namespaces: their list, and the settings of each.

mod archive;
mod limits;
mod list;
mod register;
mod settings;

use actix_web::web;
use everspan_admin_api::{ListNamespaceLimitsRequest, NamespaceLimits};
use everspan_types::rpc::Needs;

use crate::{paths::Address, visit::Visit};

/// The path segment of the namespace list. [`SETTINGS`] is that of a namespace's settings.
const LIST: &str = "namespaces";
const SETTINGS: &str = "settings";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    register::mount(config);
    list::mount(config);
    limits::mount(config);
    archive::mount(config);
    settings::mount(config);
}

/// URL of a namespace's settings, or of one of their pages.
fn settings_of(namespace: &str, page: &str) -> String {
    let parts: &[&str] = if page.is_empty() { &[SETTINGS] } else { &[SETTINGS, page] };
    Address::within(namespace, parts).get()
}

/// Fetches the limits and usage of one namespace, or of all if the name is empty. Empty if the user may not see them.
async fn limits_of(visit: &Visit, namespace: &str) -> Vec<NamespaceLimits> {
    if !visit.may(Needs::Read, None) {
        return Vec::new();
    }
    let request =
        ListNamespaceLimitsRequest { namespace: namespace.to_owned(), include_defaults: true };
    // A cluster may have very many namespaces.
    let mut admin = visit.admin().max_decoding_message_size(usize::MAX);
    let found = admin.list_namespace_limits(request).await;
    found.map(|found| found.into_inner().namespaces).unwrap_or_default()
}
