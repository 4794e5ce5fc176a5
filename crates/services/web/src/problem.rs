//! Error pages.

use std::time::Duration;

use actix_web::http::StatusCode;
use maud::{Html, html};
use tonic::{Code, Status};

use crate::{
    frame::{Screen, SidebarEntry},
    paths,
    pieces::{mark::Mark, text},
};

/// Interval at which an error page reloads while the error is transient.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// An error that is shown instead of a page.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) title: String,
    pub(crate) text: String,
    /// The API's original error message, so that users can search for it.
    server_message: Option<String>,
    /// True if the error is transient, so that the page reloads automatically.
    pub(crate) passes: bool,
    /// True if other credentials would help.
    is_refusal: bool,
}

impl Problem {
    pub(crate) fn new(
        status: StatusCode,
        title: impl Into<String>,
        text: impl Into<String>,
    ) -> Self {
        let (title, text) = (title.into(), text.into());
        Self { status, title, text, server_message: None, passes: false, is_refusal: false }
    }

    /// Builds the error page.
    pub(crate) fn screen(&self) -> Screen {
        let main = html! { div.first { (self.draw()) } };
        let refresh = self.passes.then_some(RELOAD_INTERVAL);
        Screen {
            status: self.status,
            refresh,
            ..Screen::new(&self.title, SidebarEntry::None, main)
        }
    }

    fn draw(&self) -> Html {
        html! {
            h1 { (self.title) }
            p.soft { (self.text) }
            @if self.is_refusal {
                p { a.button href=(paths::with_prefix(paths::SIGN_IN)) { "Sign in as somebody else" } }
            }
            @if self.passes {
                p.until {
                    (Mark::Waits.silent())
                    span {
                        "Retrying every " (RELOAD_INTERVAL.as_secs()) " seconds"
                        @if let Some(server_message) = &self.server_message { span.soft { " · " (server_message) } }
                    }
                }
            } @else if let Some(server_message) = &self.server_message {
                p."soft small" { (server_message) }
            }
        }
    }
}

/// The 404 page.
pub(crate) fn no_page() -> Screen {
    let title = "There is no such page";
    let main = html! {
        div.first {
            h1 { (title) }
            p { a.button href=(paths::with_prefix(paths::ROOT)) { "View executions" } }
        }
    };
    Screen { status: StatusCode::NOT_FOUND, ..Screen::new(title, SidebarEntry::None, main) }
}

/// An error's message, without the prefix "Request unauthorized: ".
pub(crate) fn words(status: &Status) -> &str {
    let text = status.message();
    text.strip_prefix("Request unauthorized: ").unwrap_or(text)
}

impl From<Status> for Problem {
    fn from(status: Status) -> Self {
        let words = words(&status).to_owned();
        let server_message = Some(format!("{:?}: {words}", status.code()));
        match status.code() {
            Code::NotFound
                if words.starts_with("there is no ") && words.contains(" concurrency limit") =>
            {
                Self::new(StatusCode::NOT_FOUND, "Not found", text::capital(&words) + ".")
            }
            Code::NotFound => Self::new(
                StatusCode::NOT_FOUND,
                "Not found",
                format!(
                    "{}. Closed executions are deleted when the retention of their namespace ends.",
                    text::capital(words.trim_end_matches('.'))
                ),
            ),
            Code::PermissionDenied | Code::Unauthenticated => Self {
                is_refusal: true,
                ..Self::new(
                    StatusCode::FORBIDDEN,
                    "Your role does not allow this",
                    text::capital(&words),
                )
            },
            Code::InvalidArgument | Code::FailedPrecondition | Code::AlreadyExists => {
                Self::new(StatusCode::BAD_REQUEST, "This is not possible", text::capital(&words))
            }
            Code::ResourceExhausted => Self {
                server_message,
                passes: true,
                ..Self::new(
                    StatusCode::TOO_MANY_REQUESTS,
                    "Too many requests to this namespace",
                    "It has reached a rate limit. Running workflows continue.",
                )
            },
            Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled => Self {
                server_message,
                passes: true,
                ..Self::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "The server is temporarily unavailable",
                    "A node may have stopped, or a shard may be electing a new leader. Nothing is lost: work resumes \
                     as soon as a majority of the nodes is available.",
                )
            },
            Code::Unimplemented => Self {
                server_message,
                ..Self::new(
                    StatusCode::NOT_IMPLEMENTED,
                    "This server does not support this",
                    "A newer release may support it.",
                )
            },
            _ => Self {
                server_message,
                ..Self::new(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "Internal server error",
                    "See the server's log for details. Nothing is lost.",
                )
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_page_explains_denied_unavailable_and_not_found() {
        let shown = |status: Status| Problem::from(status).screen().main.into_string();
        let denied = shown(Status::permission_denied(
            "Request unauthorized: api-key-1 needs the role read in the namespace shop",
        ));
        assert!(denied.contains("Api-key-1 needs the role read in the namespace shop"), "{denied}");
        assert!(denied.contains("Sign in as somebody else"));
        let away = shown(Status::unavailable("no majority is reachable"));
        assert!(
            away.contains("Nothing is lost")
                && away.contains("Unavailable: no majority is reachable")
        );
        let gone = shown(Status::not_found("workflow <b> not found"));
        assert!(gone.contains("Workflow &lt;b&gt; not found."), "{gone}");
    }

    #[test]
    fn error_page_reloads_only_for_transient_errors() {
        assert!(Problem::from(Status::unavailable("")).screen().refresh.is_some());
        assert!(Problem::from(Status::not_found("")).screen().refresh.is_none());
    }
}
