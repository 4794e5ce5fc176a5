//! The file's `[notifications.NAME]`. A URL is a secret, so the file names a variable, and the server tells only its origin.

use everspan_admin_api::{AddSubscriptionRequest, SubscriptionInfo};
use everspan_types::notification::NotifyOn;
use url::Url;

use super::{
    entry::TomlEntry,
    section::{FileResult, Section},
};

const SLACK: &str = "https://hooks.slack.com";
const DEFAULT_EVENTS: [NotifyOn; 3] = [NotifyOn::Failed, NotifyOn::TimedOut, NotifyOn::Stuck];

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Notification {
    pub(super) variable: String,
    /// None if the variable is not set.
    pub(super) url: Option<String>,
    /// None if neither the variable nor the server tells it.
    pub(super) origin: Option<String>,
    /// None for the default of the origin.
    format: Option<String>,
    events: Vec<NotifyOn>,
    pub(super) query: String,
    /// For one on the server: whether it has the file's URL. None if they were not compared.
    pub(super) has_same_url: Option<bool>,
}

fn event(name: &str) -> Result<NotifyOn, &'static str> {
    let found = NotifyOn::ALL.into_iter().find(|on| on.name() == name);
    found.ok_or("the events are failed, timed-out, stuck and completed")
}

impl Notification {
    pub(super) fn read(section: Section<'_>) -> FileResult<Self> {
        if section.keys().any(|key| key == "url") {
            return Err(section.error(
                "url",
                "a URL is a secret: put it in a variable, and name that in `url_env`",
            ));
        }
        let variable = section.allow("url_env on query format")?.required_name("url_env")?;
        if !variable.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            return Err(section.error("url_env", "must be the name of an environment variable"));
        }
        let url = std::env::var(&variable)
            .ok()
            .map(|url| url.trim().to_owned())
            .filter(|url| !url.is_empty());
        let origin = url.as_deref().map(|url| {
            let parsed =
                Url::parse(url).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
            let origin = parsed.map(|url| url.origin().ascii_serialization());
            origin.ok_or_else(|| {
                section.error("url_env", format!("the value of {variable} is not an HTTP URL"))
            })
        });
        let mut events = section.parse_list("on", event)?;
        if events.is_empty() && section.keys().any(|key| key == "on") {
            return Err(section.error("on", "needs at least one event"));
        }
        events.sort();
        events.dedup();
        Ok(Self {
            origin: origin.transpose()?,
            format: section.parse("format", |text| match text {
                "webhook" | "slack" => Ok(text.to_owned()),
                _ => Err("must be \"webhook\" or \"slack\""),
            })?,
            events: if events.is_empty() { DEFAULT_EVENTS.into() } else { events },
            query: section.text("query")?.unwrap_or_default().trim().to_owned(),
            variable,
            url,
            has_same_url: None,
        })
    }

    pub(super) fn of(info: SubscriptionInfo) -> Self {
        Self {
            variable: format!("NOTIFY_{}_URL", info.name.to_ascii_uppercase().replace('-', "_")),
            url: None,
            origin: Some(info.origin),
            format: Some(info.format),
            events: info.events.iter().filter_map(|name| event(name).ok()).collect(),
            query: info.filter,
            has_same_url: None,
        }
    }

    fn event_names(&self) -> Vec<String> {
        self.events.iter().map(|on| on.name().to_owned()).collect()
    }

    /// The keys, after one for the receiver.
    fn entry_with(&self, key: &str, receiver: Option<&str>) -> TomlEntry {
        let default = if self.origin.as_deref() == Some(SLACK) { "slack" } else { "webhook" };
        let mut entry = TomlEntry::default();
        entry
            .put(key, receiver)
            .put("on", (self.events != DEFAULT_EVENTS).then(|| self.event_names()))
            .put("query", self.query.as_str())
            .put("format", self.format.as_deref().filter(|format| *format != default));
        entry
    }

    pub(super) fn entry(&self) -> TomlEntry {
        self.entry_with("url_env", Some(&self.variable))
    }

    /// What can be compared with the server's subscription.
    pub(super) fn comparable_entry(&self) -> TomlEntry {
        let mut entry = self.entry_with("origin", self.origin.as_deref());
        entry.put("url", (self.has_same_url == Some(false)).then_some("(another URL)"));
        entry
    }

    pub(super) fn request(
        &self,
        namespace: String,
        name: &str,
        replace: bool,
    ) -> AddSubscriptionRequest {
        AddSubscriptionRequest {
            replace,
            namespace,
            name: name.to_owned(),
            url: self.url.clone().unwrap_or_default(),
            format: self.format.clone().unwrap_or_default(),
            events: self.event_names(),
            filter: self.query.clone(),
        }
    }
}
