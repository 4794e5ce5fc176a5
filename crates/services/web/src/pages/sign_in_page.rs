//! Draws the page on which a user signs in.

use actix_web::http::StatusCode;
use maud::{Html, html};

use crate::{
    frame::{Screen, SidebarEntry},
    paths::{self, Address, SIGN_IN, SIGN_IN_START, SIGN_OUT},
    pieces::form,
    visit::Visit,
};

/// The page on which a user signs in.
pub(super) struct SignInPage<'p> {
    /// The URL to open after the sign-in.
    pub(super) to: &'p str,
    /// Why the previous sign-in was refused; empty if there was none.
    pub(super) refused: &'p str,
    /// True if the identity provider authenticated the user, but they have no permissions here.
    pub(super) is_known: bool,
}

impl SignInPage<'_> {
    pub(super) fn screen(&self, visit: &Visit, status: StatusCode) -> Screen {
        let options = &visit.site.options;
        let cluster = options.cluster_name.as_str();
        let title =
            if cluster.is_empty() { "Sign in".into() } else { format!("Sign in to {cluster}") };
        let main = self.draw(&title, options.provider.is_some(), &visit.form_token);
        Screen { status, ..Screen::new(&title, SidebarEntry::None, main) }
    }

    fn draw(&self, title: &str, has_provider: bool, form_token: &form::FormToken) -> Html {
        let start = Address::at(SIGN_IN_START).with("to", self.to).get();
        html! {
            div.sign {
                p.brand { svg aria-hidden="true" { use href="#span" {} } "Everspan" }
                h1 { (title) }
                @if !self.refused.is_empty() {
                    p."strip refused" role="alert" { (self.refused) }
                }
                @if has_provider {
                    a."button main" href=(start) { "Continue with your organisation" }
                    @if self.is_known {
                        form.sign method="post" action=(paths::with_prefix(SIGN_OUT)) {
                            (form::token(form_token))
                            button.button { "Use another account" }
                        }
                    }
                    p.or { "or" }
                }
                form.sign method="post" action=(paths::with_prefix(SIGN_IN)) {
                    (form::token(form_token))
                    input type="hidden" name="to" value=(self.to);
                    label for="key" { "API key or token" }
                    input.field #key name="key" type="password" autocomplete="current-password"
                        placeholder="esk_…" required autofocus[!has_provider] aria-describedby="help";
                    @if has_provider {
                        button.button { "Sign in with the key" }
                    } @else {
                        button."button main" { "Sign in" }
                    }
                }
                p."soft small" #help {
                    "Ask an administrator for a key. Your role determines what you can view and change."
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sign_in_page_offers_identity_provider_only_if_configured() {
        let page = SignInPage { to: "/ui/a/workflows?x=<b>", refused: "<b>", is_known: true };
        let drawn = |has_provider| {
            page.draw("Sign in", has_provider, &form::FormToken::new(Some("token".into())))
                .into_string()
        };
        let (with, without) = (drawn(true), drawn(false));
        let start = "href=\"/ui/sign-in-start?to=%2Fui%2Fa%2Fworkflows%3Fx%3D%3Cb%3E\"";
        assert!(with.contains(start) && !without.contains("sign-in-start"), "{with}");
        assert!(with.contains("Use another account") && with.contains("&lt;b&gt;"));
        assert!(!with.contains("<b>") && !with.contains("autofocus"));
    }
}
