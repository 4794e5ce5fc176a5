//! Form fields and the CSRF token.

use everspan_proto::common::Payloads;
use maud::{Markup, html};
use uuid::Uuid;

use super::{encoded, payload};

/// End of the name of the field in which the browser puts what the codec made of a text.
const ENCODED: &str = "-encoded";
/// Name of the hidden field with the token.
pub(crate) const TOKEN: &str = "form-token";
/// Name of the hidden field that tells a repeated form from a new one with the same content.
const FORM_ID: &str = "form-id";

/// The hidden values of a page's forms.
#[derive(Clone, Debug)]
pub(crate) struct FormToken {
    /// The value of the cookie that forms must match.
    pub(crate) cookie: String,
    /// Differs each time that a page is loaded.
    id: String,
}

impl FormToken {
    /// For a browser with this cookie, or without one.
    pub(crate) fn new(cookie: Option<String>) -> Self {
        let random = || Uuid::new_v4().simple().to_string();
        Self { cookie: cookie.unwrap_or_else(random), id: random() }
    }

    /// The token with the ID of a form that was sent.
    pub(crate) fn for_resubmission(&self, sent: &FormFields) -> Self {
        Self { cookie: self.cookie.clone(), id: sent.get(FORM_ID).to_owned() }
    }
}

/// What is wrong with the fields of a form, by their names.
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

    /// Takes a value that was read from a field, or notes why it was not.
    pub(crate) fn read<T>(&mut self, field: &'static str, value: Result<T, String>) -> Option<T> {
        value.map_err(|reason| self.add(field, reason)).ok()
    }

    /// The value of a field, or its default if it has an error.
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
    /// ID of a list with suggestions; may be empty.
    pub(crate) list: &'f str,
    /// What the browser lets readers type, such as `datetime-local`.
    pub(crate) kind: &'f str,
    /// What is wrong with it; may be empty.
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

impl maud::Render for Field<'_> {
    fn render(&self) -> Markup {
        let id = id(self.name);
        let list = (!self.list.is_empty()).then_some(self.list);
        html! {
            label for=(id) { (self.label) }
            input.field id=(id) name=(self.name) type=(self.kind) value=(self.value)
                placeholder=(self.placeholder) list=[list] required[self.is_required] autocomplete="off"
                spellcheck="false" aria-invalid=[flag(self.wrong)] aria-describedby=[describes(&id, self.wrong)];
            (field_error(&id, self.wrong))
        }
    }
}

/// A choice between some values, each with its label.
pub(crate) fn choice(
    name: &str,
    label: &str,
    choices: &[(impl AsRef<str>, impl AsRef<str>)],
    chosen: &str,
) -> Markup {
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

/// The ID of a field's element. Icons and parts of pages have IDs, too.
fn id(name: &str) -> String {
    format!("field-{name}")
}

fn flag(wrong: &str) -> Option<&'static str> {
    (!wrong.is_empty()).then_some("true")
}

/// The ID of the text about what is wrong with a field.
fn describes(id: &str, wrong: &str) -> Option<String> {
    (!wrong.is_empty()).then(|| format!("{id}-wrong"))
}

fn field_error(id: &str, wrong: &str) -> Markup {
    html! { @if !wrong.is_empty() { p.wrong id={ (id) "-wrong" } role="alert" { (wrong) } } }
}

/// A field of several lines. `wrong` says what is wrong with it, and may be empty.
pub(crate) fn lines(name: &str, label: &str, value: &str, wrong: &str) -> Markup {
    let id = id(name);
    html! {
        label for=(id) { (label) }
        textarea.field id=(id) name=(name) rows="5" spellcheck="false" aria-invalid=[flag(wrong)]
            aria-describedby=[describes(&id, wrong)] { (value) }
        (field_error(&id, wrong))
    }
}

/// A field for a JSON value.
pub(crate) fn json(name: &str, label: &str, value: &str) -> Markup {
    json_or(name, label, value, "")
}

/// A field for a JSON value, which may have an error.
pub(crate) fn json_or(name: &str, label: &str, value: &str, wrong: &str) -> Markup {
    html! {
        (lines(name, label, value, wrong))
        input type="hidden" name={ (name) (ENCODED) } data-encodes=(name);
    }
}

/// A box to tick. Browsers send "on" for it, or nothing.
pub(crate) fn tick(name: &str, label: &str, is_on: bool) -> Markup {
    html! { label.tick { input type="checkbox" name=(name) checked[is_on]; (label) } }
}

/// The hidden fields with the token.
pub(crate) fn token(token: &FormToken) -> Markup {
    html! {
        input type="hidden" name=(TOKEN) value=(token.cookie);
        input type="hidden" name=(FORM_ID) value=(token.id);
    }
}

/// True if the reader left a field of [`json`] as it was. `sent` is its [`FormFields::json`].
pub(crate) fn is_unchanged(sent: &str, shown: &str) -> bool {
    let shown = shown.replace("\r\n", "\n");
    sent == shown.trim() || sent == encoded::fallback(&shown).trim()
}

/// A button that changes something at once. `fields` are hidden.
pub(crate) fn button(
    label: &str,
    to: &str,
    form_token: &FormToken,
    fields: &[(&str, &str)],
) -> Markup {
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

    /// The payloads in a field of [`json`]: those that a codec made of the reader's text, or the text itself.
    ///
    /// # Errors
    /// If the text is no JSON.
    pub(crate) fn payloads(&self, name: &str) -> Result<Option<Payloads>, String> {
        match self.get(&format!("{name}{ENCODED}")) {
            "" => payload::parse_json_values(self.get(name)),
            encoded => payload::parse_codec_json(encoded).map(Some),
        }
    }

    /// The value with which to show a field of [`json`] again. With a codec, browsers send only its payloads.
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

    /// A hash of the form's address, ID and content. `None` if it has no ID.
    pub(crate) fn request_id(&self, address: &str) -> Option<Uuid> {
        if self.get(FORM_ID).is_empty() {
            return None;
        }
        let hash = |id: Uuid, text: &str| Uuid::new_v5(&id, text.trim().as_bytes());
        // A batch job's form is counted and confirmed again before it is repeated.
        let content = self.0.iter().filter(|(name, _)| !matches!(name.as_str(), "count" | "sure"));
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

    /// The lines of a field, as the server writes them. Browsers send each with a carriage return.
    pub(crate) fn lines(&self, name: &str) -> String {
        self.get(name).replace("\r\n", "\n").trim().to_owned()
    }

    /// True if a box is ticked.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        !self.get(name).is_empty()
    }

    /// The text of a field, without spaces around it.
    pub(crate) fn word(&self, name: &str) -> &str {
        self.get(name).trim()
    }
}
