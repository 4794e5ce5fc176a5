//! Link templates of a namespace, which lead from a run or an activity to a team's logs, traces or dashboards.
//!
//! They are entries of the namespace's data, so every client can set them, and backups and standbys have them.

use std::{collections::BTreeMap, time::Duration};

use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{Error, Time};

/// A link's name follows this prefix in a key of the namespace's data.
const KEY_PREFIX: &str = "everspan.link.";
/// Most links of one namespace.
pub const LINKS_MAX: usize = 10;
const NAME_MAX: usize = 32;
const TEMPLATE_MAX: usize = 2_000;
const PLACEHOLDERS: [&str; 12] = [
    "namespace",
    "workflow_id",
    "run_id",
    "workflow_type",
    "task_queue",
    "start_time",
    "end_time",
    "start_time_ms",
    "end_time_ms",
    "activity_id",
    "activity_type",
    "worker",
];

const ENCODED_IN_VALUES: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// People paste addresses with these characters, but they would end a link in a chat message.
const ENCODED_IN_TEMPLATES: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`').add(b'{').add(b'|').add(b'}');

/// The key of a link in the namespace's data.
#[must_use]
pub fn key(name: &str) -> String {
    format!("{KEY_PREFIX}{name}")
}

/// The name of the link that has this key in the namespace's data. None for other keys.
#[must_use]
pub fn name_of(key: &str) -> Option<&str> {
    key.strip_prefix(KEY_PREFIX)
}

/// The host and port of an `http` or `https` address. None for every other text.
#[must_use]
pub fn web_host(address: &str) -> Option<&str> {
    let rest = address.strip_prefix("https://").or_else(|| address.strip_prefix("http://"))?;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    rest.split(['/', '?', '#']).next().filter(|host| !host.is_empty() && host.chars().all(is_plain))
}

/// Splits a template into literal texts, each with the placeholder after it. Other braces, as in JSON, are literal.
fn parts(template: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let mut rest = Some(template);
    std::iter::from_fn(move || {
        let text = rest.take()?;
        let found = text.match_indices('{').find_map(|(at, _)| {
            let (word, after) = text[at + 1..].split_once('}')?;
            let is_word = word.chars().all(|c| c.is_ascii_alphabetic() || c == '_');
            (is_word && !word.is_empty()).then_some((&text[..at], word, after))
        });
        let Some((literal, word, after)) = found else { return Some((text, None)) };
        rest = Some(after);
        Some((literal, Some(word)))
    })
}

/// Checks a link's name and template.
///
/// # Errors
/// `INVALID_ARGUMENT`.
pub fn check(name: &str, template: &str) -> Result<(), Error> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !(1..=NAME_MAX).contains(&name.len()) || !name.chars().all(is_plain) {
        return Err(Error::invalid(format!(
            "a link's name has 1 to {NAME_MAX} letters, digits, - and _"
        )));
    }
    if template.len() > TEMPLATE_MAX {
        return Err(Error::invalid(format!("the link {name} is longer than {TEMPLATE_MAX} bytes")));
    }
    // Whoever starts a workflow chooses the values, and must not choose the host.
    if web_host(template).is_none() {
        return Err(Error::invalid(format!(
            "the link {name} must begin with http:// or https:// and a host, without placeholders or credentials"
        )));
    }
    match parts(template).filter_map(|(_, word)| word).find(|word| !PLACEHOLDERS.contains(word)) {
        Some(word) => Err(Error::invalid(format!(
            "the link {name} has the unknown placeholder {{{word}}}; use one of {}",
            PLACEHOLDERS.join(", ")
        ))),
        None => Ok(()),
    }
}

/// The values for the placeholders. Those that do not apply are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkValues<'v> {
    pub namespace: &'v str,
    pub workflow_id: &'v str,
    pub run_id: &'v str,
    pub workflow_type: &'v str,
    pub task_queue: &'v str,
    pub start_time: Time,
    pub end_time: Time,
    pub activity_id: &'v str,
    pub activity_type: &'v str,
    pub worker: &'v str,
}

impl LinkValues<'_> {
    fn get(&self, placeholder: &str) -> Option<String> {
        // Whole seconds, which include both ends.
        let start = self.start_time.since(Time::ZERO).as_secs();
        let end = self.end_time.since(Time::ZERO).as_secs() + 1;
        let rfc3339 = |seconds| (Time::ZERO + Duration::from_secs(seconds)).to_proto().to_string();
        let text = match placeholder {
            "start_time" => return Some(rfc3339(start)),
            "end_time" => return Some(rfc3339(end)),
            "start_time_ms" => return Some((start * 1_000).to_string()),
            "end_time_ms" => return Some((end * 1_000).to_string()),
            "namespace" => self.namespace,
            "workflow_id" => self.workflow_id,
            "run_id" => self.run_id,
            "workflow_type" => self.workflow_type,
            "task_queue" => self.task_queue,
            "activity_id" => self.activity_id,
            "activity_type" => self.activity_type,
            "worker" => self.worker,
            _ => "",
        };
        (!text.is_empty()).then(|| text.to_owned())
    }
}

/// The templates of a namespace by name.
#[derive(Clone, Debug, Default)]
pub struct LinkTemplates(BTreeMap<String, String>);

impl LinkTemplates {
    /// Reads a namespace's data. Ignores invalid entries, since earlier releases accept any data.
    pub fn from_data<'d>(data: impl IntoIterator<Item = (&'d String, &'d String)>) -> Self {
        let links = data.into_iter().filter_map(|(key, template)| {
            let name = name_of(key).filter(|name| check(name, template).is_ok())?;
            Some((name.to_owned(), template.clone()))
        });
        Self(links.collect())
    }

    /// The name and address of each link for which `values` has everything.
    #[must_use]
    pub fn fill(&self, values: &LinkValues<'_>) -> Vec<(&str, String)> {
        let address = |template: &str| {
            let mut address = String::new();
            for (literal, placeholder) in parts(template) {
                address.extend(utf8_percent_encode(literal, ENCODED_IN_TEMPLATES));
                if let Some(placeholder) = placeholder {
                    let value = values.get(placeholder)?;
                    address.extend(utf8_percent_encode(&value, ENCODED_IN_VALUES));
                }
            }
            Some(address)
        };
        let links = self.0.iter();
        links.filter_map(|(name, template)| Some((name.as_str(), address(template)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(template: &str, values: &LinkValues<'_>) -> Option<String> {
        let data = BTreeMap::from([(key("logs"), template.to_owned())]);
        LinkTemplates::from_data(&data).fill(values).pop().map(|(_, address)| address)
    }

    #[test]
    fn values_are_encoded_and_not_read_as_placeholders() {
        let values = LinkValues { workflow_id: "a&b/ü {run_id}", ..LinkValues::default() };
        assert_eq!(
            fill(r#"https://logs.example/?q={"id":"{workflow_id}"}&x=%20"#, &values).unwrap(),
            "https://logs.example/?q=%7B%22id%22:%22a%26b%2F%C3%BC%20%7Brun_id%7D%22%7D&x=%20"
        );
    }

    #[test]
    fn time_range_is_widened_to_whole_seconds() {
        let [start_time, end_time] = [1_500, 2_100].map(Time::from_millis);
        let values = LinkValues { start_time, end_time, ..LinkValues::default() };
        assert_eq!(
            fill("http://h/{start_time_ms}-{end_time_ms}/{start_time}", &values).unwrap(),
            "http://h/1000-3000/1970-01-01T00%3A00%3A01Z"
        );
    }

    #[test]
    fn link_is_omitted_if_a_value_does_not_apply() {
        assert_eq!(fill("http://h/{activity_id}", &LinkValues::default()), None);
    }

    #[test]
    fn invalid_templates_are_rejected_and_ignored_if_already_stored() {
        let values = LinkValues { workflow_id: "w", ..LinkValues::default() };
        for template in [
            "",
            "javascript:alert(1)//https://h",
            "https://",
            "https://h{workflow_id}",
            "https://user@h/",
            "https://h/{workflowId}",
        ] {
            assert!(check("logs", template).is_err(), "{template}");
            assert_eq!(fill(template, &values), None);
        }
        assert!(check("a|b", "https://h").is_err());
        assert_eq!(check("logs", "http://[::1]:3000/{workflow_id}"), Ok(()));
    }
}
