//! The limits of a namespace: what they are, and the form to change them.

use actix_web::{HttpResponse, web};
use everspan_admin_api::{Limits, NamespaceLimits, SetNamespaceLimitsRequest};
use everspan_types::rpc::Needs;
use maud::{Html, html};

use super::{SETTINGS, limits_of, settings_of};
use crate::{
    answer,
    extract::{Change, Segments},
    frame::SidebarEntry,
    pages::confirmation::{ConfirmationForm, Weight},
    paths::ROOT,
    pieces::{
        form::{Field, FieldErrors, FormFields},
        text, typed,
    },
    problem,
    visit::Visit,
};

const PAGE: &str = "limits";
/// The word that users enter for no limit.
const NONE: &str = "none";

/// A namespace limit's name in messages and forms, its label, and an accessor for its field.
type LimitField = (&'static str, &'static str, fn(&mut Limits) -> &mut Option<u64>);

const LIMITS: [LimitField; 6] = [
    ("open", "Open executions", |limits| &mut limits.open),
    (BYTES, "History", |limits| &mut limits.stored_bytes),
    ("starts", "New executions per second", |limits| &mut limits.starts),
    ("requests", "Requests per second, on each node", |limits| &mut limits.requests),
    ("lists", "Lists and counts per second, on each node", |limits| &mut limits.lists),
    ("waiting_calls", "Open polls or queries per method, on each node", |limits| {
        &mut limits.waiting_calls
    }),
];
/// The name of the only namespace limit that is measured in bytes.
const BYTES: &str = "stored_bytes";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/{SETTINGS}/{PAGE}");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(set)));
}

/// Formats a limit's value as a number, a size or "none".
fn limit_text(name: &str, limit: Option<u64>) -> String {
    match limit.unwrap_or(0) {
        0 => NONE.into(),
        bytes if name == BYTES => text::size(bytes),
        number => text::number(number),
    }
}

/// Draws the table of a namespace's limits and current usage.
pub(super) fn table(limits: &NamespaceLimits) -> Html {
    let (mut own, mut in_force) =
        (limits.own.unwrap_or_default(), limits.in_force.unwrap_or_default());
    let used = |name: &str| match name {
        "open" => Some((text::number(limits.open), limits.open)),
        BYTES => Some((text::size(limits.stored_bytes), limits.stored_bytes)),
        _ => None,
    };
    let sizes = [
        ("Size of a payload", own.payload_bytes.map(everspan_types::amount::exact_size)),
        ("History of a run", own.history_bytes.map(everspan_types::amount::exact_size)),
        ("Events of a run", own.history_events.map(text::number)),
    ];
    html! {
        table.list #limits {
            thead {
                tr {
                    th { "What" } th."number n" { "In use" } th."number n" { "Limit" }
                    th."what gap" { "Set by" }
                }
            }
            tbody {
                @for (name, label, field) in LIMITS {
                    @let limit = *field(&mut in_force);
                    @let used = used(name);
                    @let is_full = used.as_ref().is_some_and(|(_, used)| limit.is_some_and(|n| n > 0 && *used >= n));
                    tr {
                        td.lead title=(label) { (label) }
                        td."n end" .wait[is_full] { @if let Some((used, _)) = &used { (used) } }
                        td."n up" { (limit_text(name, limit)) }
                        td."sub soft" {
                            @if field(&mut own).is_some() { "This namespace" } @else { "The configuration" }
                        }
                    }
                }
                @for (label, limit) in sizes {
                    @if let Some(limit) = limit {
                        tr { td.lead { (label) } td."n end" {} td."n up" { (limit) } td."sub soft" { "This namespace" } }
                    }
                }
            }
        }
    }
}

/// Parses a limit field. "none" gives 0, which removes the limit. An empty field gives `None`, for the configured
/// limit.
fn typed_limit(name: &str, text: &str) -> Result<Option<u64>, String> {
    match text {
        "" => Ok(None),
        text if everspan_types::amount::is_unlimited(text) => Ok(Some(0)),
        text if name == BYTES => typed::size(text).map(Some),
        text => typed::number(text).map(Some),
    }
    .map_err(|why| format!("{why}, nor “none”"))
}

async fn show_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    page(&visit, &namespace, None, &FieldErrors::default(), "").await
}

/// Shows the limits form. `sent` holds the values of a rejected submission.
async fn page(
    visit: &Visit,
    namespace: &str,
    sent: Option<&FormFields>,
    wrong: &FieldErrors,
    refused: &str,
) -> HttpResponse {
    if let Err(status) = visit.check(Needs::Admin, None) {
        return answer::problem(visit, namespace, status).await;
    }
    let known = limits_of(visit, namespace).await.pop().unwrap_or_default();
    let (mut own, mut in_force) =
        (known.own.unwrap_or_default(), known.in_force.unwrap_or_default());
    let fields = LIMITS.map(|(name, label, field)| {
        let now = match *field(&mut own) {
            None => String::new(),
            Some(0) => NONE.into(),
            Some(bytes) if name == BYTES => everspan_types::amount::exact_size(bytes),
            Some(number) => text::number(number),
        };
        let value = sent.map_or(now, |sent| sent.word(name).to_owned());
        let placeholder = match field(&mut own) {
            None => format!("As configured: {}", limit_text(name, *field(&mut in_force))),
            Some(_) => "As configured".into(),
        };
        html! {
            (Field::new(name, label).value(&value).placeholder(&placeholder).wrong(wrong.of(name)))
        }
    });
    let settings = settings_of(namespace, "");
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(settings) { (namespace) } } },
        title: &format!("Limits of {namespace}"),
        text: html! {
            p {
                "Requests over a limit are rejected, and clients retry. Running executions always continue. An empty \
                 field uses the configured limit, and “none” removes the limit."
            }
        },
        refused,
        to: &settings_of(namespace, PAGE),
        fields: html! { @for field in fields { (field) } },
        leave: ("Go back", &settings),
        button: "Set the limits",
        weight: Weight::Usual,
    };
    confirmation.answer(visit, namespace, SidebarEntry::Namespaces).await
}

async fn set(Segments([namespace]): Segments<1>, Change { visit, sent }: Change) -> HttpResponse {
    let (mut set, mut reset, mut wrong) = (Limits::default(), Vec::new(), FieldErrors::default());
    for (name, _, field) in LIMITS {
        match wrong.read(name, typed_limit(name, sent.word(name))) {
            Some(Some(limit)) => *field(&mut set) = Some(limit),
            _ => reset.push(name.to_owned()),
        }
    }
    if !wrong.is_empty() {
        return page(&visit, &namespace, Some(&sent), &wrong, "").await;
    }
    let request = SetNamespaceLimitsRequest { namespace: namespace.clone(), set: Some(set), reset };
    match visit.admin().set_namespace_limits(request).await {
        Ok(_) => answer::redirect(&settings_of(&namespace, "")),
        Err(status) => {
            let refused = text::capital(problem::words(&status));
            page(&visit, &namespace, Some(&sent), &wrong, &refused).await
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_field_accepts_number_none_or_empty() {
        assert_eq!(typed_limit("open", ""), Ok(None));
        assert_eq!(typed_limit("open", "None"), Ok(Some(0)));
        assert_eq!(typed_limit("open", "100,000"), Ok(Some(100_000)));
        assert_eq!(typed_limit(BYTES, "10 GB"), Ok(Some(10_000_000_000)));
        let wrong = typed_limit("open", "0").err().unwrap_or_default();
        assert_eq!(wrong, "“0” is not a whole number above 0, nor “none”");
    }

    #[test]
    fn limits_table_shows_usage_beside_limit() {
        let limits = NamespaceLimits {
            own: Some(Limits { open: Some(5), ..Limits::default() }),
            in_force: Some(Limits { open: Some(5), ..Limits::default() }),
            open: 5,
            ..NamespaceLimits::default()
        };
        let html = table(&limits).into_string();
        assert!(
            html.contains("<td class=\"n end wait\">5</td><td class=\"n up\">5</td>"),
            "{html}"
        );
        assert_eq!(html.matches("This namespace").count(), 1);
    }
}
