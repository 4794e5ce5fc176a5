//! Form fields and the CSRF token.

use everspan_proto::common::Payloads;
use maud::{Html, Output, ToHtml, html};
use uuid::Uuid;

use super::{encoded, payload};

/// Name suffix of the hidden field in which the browser sends a value that the codec has encoded.
const ENCODED: &str = "-encoded";
/// Name of the hidden field with the CSRF token.
pub(crate) const TOKEN: &str = "form-token";
/// Name of the hidden field that tells a repeated form from a new one with the same content.
const FORM_ID: &str = "form-id";

/// The CSRF token and the form ID, which every form on a page sends as hidden fields.
#[derive(Clone, Debug)]
pub(crate) struct FormToken {
    /// The value of the cookie that forms must match.
    pub(crate) cookie: String,
    /// A random ID that differs each time a page is loaded.
    id: String,
}

impl FormToken {
    /// Creates a token from the browser's CSRF cookie, or a random one if it has none.
    pub(crate) fn new(cookie: Option<String>) -> Self {
        let random = || Uuid::new_v4().simple().to_string();
        Self { cookie: cookie.unwrap_or_else(random), id: random() }
    }

    /// Returns the token with the ID of the submitted form, so that submitting it again counts as a duplicate.
    pub(crate) fn for_resubmission(&self, sent: &FormFields) -> Self {
        Self { cookie: self.cookie.clone(), id: sent.get(FORM_ID).to_owned() }
    }
}

/// The validation errors of a form, by field name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct FieldErrors(Vec<(&'static str, String)>);

impl FieldErrors {
    pub(crate) fn add(&mut self, field: &'static str, reason: impl Into<String>) {
        self.0.push((field, reason.into()));
    }

    /// What is wrong with a field; empty if nothing is.
    pub(crate) fn of(&self, field: &str) -> &str {
        self.0.iter().find(|(known, _)| *known == field).map_or("", |(_, reason)| reason)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a field's parsed value, or records its error and returns `None`.
    pub(crate) fn read<T>(&mut self, field: &'static str, value: Result<T, String>) -> Option<T> {
        value.map_err(|reason| self.add(field, reason)).ok()
    }

    /// Like [`Self::read`], but returns the default value on an error.
    pub(crate) fn read_or_default<T: Default>(
        &mut self,
        field: &'static str,
        value: Result<T, String>,
    ) -> T {
        self.read(field, value).unwrap_or_default()
    }
}

/// A field of one line with its label.
pub(crate) struct Field<'f> {
    pub(crate) name: &'f str,
    pub(crate) label: &'f str,
    pub(crate) value: &'f str,
    pub(crate) placeholder: &'f str,
    /// The HTML ID of a `datalist` with suggestions for the field; may be empty.
    pub(crate) list: &'f str,
    /// The HTML input type, such as `datetime-local`.
    pub(crate) kind: &'f str,
    /// The validation error; empty if there is none.
    pub(crate) wrong: &'f str,
    pub(crate) is_required: bool,
}

impl<'f> Field<'f> {
    pub(crate) fn new(name: &'f str, label: &'f str) -> Self {
        Self {
            name,
            label,
            value: "",
            placeholder: "",
            list: "",
            kind: "text",
            wrong: "",
            is_required: false,
        }
    }

    pub(crate) fn value(self, value: &'f str) -> Self {
        Self { value, ..self }
    }

    pub(crate) fn placeholder(self, placeholder: &'f str) -> Self {
        Self { placeholder, ..self }
    }

    pub(crate) fn list(self, list: &'f str) -> Self {
        Self { list, ..self }
    }

    pub(crate) fn kind(self, kind: &'f str) -> Self {
        Self { kind, ..self }
    }

    pub(crate) fn wrong(self, wrong: &'f str) -> Self {
        Self { wrong, ..self }
    }

    pub(crate) fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

impl ToHtml for Field<'_> {
    fn append_html_to(&self, output: &mut Output) {
        let id = id(self.name);
        let list = (!self.list.is_empty()).then_some(self.list);
        output.push(html! {
            label for=(id) { (self.label) }
            input.field id=(id) name=(self.name) type=(self.kind) value=(self.value)
                placeholder=(self.placeholder) list=[list] required[self.is_required] autocomplete="off"
                spellcheck="false" aria-invalid=[flag(self.wrong)] aria-describedby=[describes(&id, self.wrong)];
            (field_error(&id, self.wrong))
        });
    }
}

/// Draws a drop-down list. Each choice is a value and its label.
pub(crate) fn choice(
    name: &str,
    label: &str,
    choices: &[(impl AsRef<str>, impl AsRef<str>)],
    chosen: &str,
) -> Html {
    html! {
        label for=(id(name)) { (label) }
        span.choice {
            select.field id=(id(name)) name=(name) {
                @for (value, label) in choices {
                    option value=(value.as_ref()) selected[value.as_ref() == chosen] { (label.as_ref()) }
                }
            }
        }
    }
}

/// The ID of a field's element. It has a prefix, so that it cannot collide with the IDs of icons and page parts.
fn id(name: &str) -> String {
    format!("field-{name}")
}

fn flag(wrong: &str) -> Option<&'static str> {
    (!wrong.is_empty()).then_some("true")
}

/// The ID of a field's error message, for `aria-describedby`; `None` if there is no error.
fn describes(id: &str, wrong: &str) -> Option<String> {
    (!wrong.is_empty()).then(|| format!("{id}-wrong"))
}

fn field_error(id: &str, wrong: &str) -> Html {
    html! { @if !wrong.is_empty() { p.wrong id={ (id) "-wrong" } role="alert" { (wrong) } } }
}

/// Draws a multi-line text field. `wrong` is its validation error, or empty.
pub(crate) fn lines(name: &str, label: &str, value: &str, wrong: &str) -> Html {
    let id = id(name);
    html! {
        label for=(id) { (label) }
        textarea.field id=(id) name=(name) rows="5" spellcheck="false" aria-invalid=[flag(wrong)]
            aria-describedby=[describes(&id, wrong)] { (value) }
        (field_error(&id, wrong))
    }
}

/// Draws a form field for a JSON value.
pub(crate) fn json(name: &str, label: &str, value: &str) -> Html {
    json_or(name, label, value, "")
}

/// Draws a form field for a JSON value. `wrong` is its validation error, or empty.
pub(crate) fn json_or(name: &str, label: &str, value: &str, wrong: &str) -> Html {
    html! {
        (lines(name, label, value, wrong))
        input type="hidden" name={ (name) (ENCODED) } data-encodes=(name);
    }
}

/// Draws a checkbox. Browsers send "on" if it is checked, and otherwise nothing.
pub(crate) fn tick(name: &str, label: &str, is_on: bool) -> Html {
    html! { label.tick { input type="checkbox" name=(name) checked[is_on]; (label) } }
}

/// Draws the hidden fields with the CSRF token and the form ID.
pub(crate) fn token(token: &FormToken) -> Html {
    html! {
        input type="hidden" name=(TOKEN) value=(token.cookie);
        input type="hidden" name=(FORM_ID) value=(token.id);
    }
}

/// True if the user did not edit a [`json`] form field. `shown` is the value that the form displayed, and `sent` the
/// submitted one, from [`FormFields::json`].
pub(crate) fn is_unchanged(sent: &str, shown: &str) -> bool {
    let shown = shown.replace("\r\n", "\n");
    sent == shown.trim() || sent == encoded::fallback(&shown).trim()
}

/// Draws a button that posts a change without confirmation. `fields` are sent as hidden fields.
pub(crate) fn button(
    label: &str,
    to: &str,
    form_token: &FormToken,
    fields: &[(&str, &str)],
) -> Html {
    html! {
        form method="post" action=(to) {
            (token(form_token))
            @for (name, value) in fields { input type="hidden" name=(name) value=(value); }
            button.button data-change { (label) }
        }
    }
}

/// The fields of a form that a browser sent.
#[derive(Debug)]
pub(crate) struct FormFields(pub(crate) Vec<(String, String)>);

impl FormFields {
    /// The text of a field; empty if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// The payloads of a [`json`] field: those that the codec encoded in the browser, or else the entered text. A form
    /// that stores them calls `Visit::payloads` instead.
    ///
    /// # Errors
    /// If the text is not valid JSON.
    pub(crate) fn payloads(&self, name: &str) -> Result<Option<Payloads>, String> {
        match self.get(&format!("{name}{ENCODED}")) {
            "" => payload::parse_json_values(self.get(name)),
            encoded => payload::parse_codec_json(encoded).map(Some),
        }
    }

    /// True if a [`json`] field has a text that no codec has encoded.
    pub(crate) fn is_plain(&self, name: &str) -> bool {
        !self.word(name).is_empty() && self.get(&format!("{name}{ENCODED}")).is_empty()
    }

    /// The value with which to redisplay a submitted [`json`] field. With a codec, browsers send only the encoded
    /// payloads.
    pub(crate) fn json(&self, name: &str) -> String {
        match payload::parse_codec_json(self.get(&format!("{name}{ENCODED}"))) {
            Ok(made) => {
                // Also those that the codec left plain, so that the browser sends the same form again.
                let embed = |one| {
                    let text = encoded::fallback(&payload::whole(std::slice::from_ref(one)));
                    encoded::embed(one, encoded::PayloadFormat::Whole, &text)
                };
                made.payloads.iter().map(embed).collect::<Vec<_>>().join("\n")
            }
            Err(_) => self.lines(name),
        }
    }

    /// Derives a request ID by hashing the form's URL, form ID and content, so that a duplicate submission gets the
    /// same one. `None` if the form has no form ID.
    pub(crate) fn request_id(&self, address: &str) -> Option<Uuid> {
        if self.get(FORM_ID).is_empty() {
            return None;
        }
        let hash = |id: Uuid, text: &str| Uuid::new_v5(&id, text.trim().as_bytes());
        // A batch job's form is counted and confirmed again before it is repeated.
        let content =
            self.0.iter().filter(|(name, _)| !matches!(name.as_str(), "count" | "sure" | "later"));
        Some(content.fold(hash(Uuid::NAMESPACE_URL, address), |id, (name, value)| {
            let id = hash(id, name);
            // The JSON of the same payloads varies with who wrote it.
            match name.ends_with(ENCODED).then(|| payload::parse_codec_json(value)) {
                Some(Ok(made)) => made
                    .payloads
                    .iter()
                    .fold(id, |id, one| hash(id, &encoded::to_json(one).to_string())),
                _ => hash(id, value),
            }
        }))
    }

    /// The text of a multi-line field, trimmed and with the browser's CRLF line breaks converted to LF.
    pub(crate) fn lines(&self, name: &str) -> String {
        self.get(name).replace("\r\n", "\n").trim().to_owned()
    }

    /// True if a checkbox is checked.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// The text of a field, without spaces around it.
    pub(crate) fn word(&self, name: &str) -> &str {
        self.get(name).trim()
    }
}
