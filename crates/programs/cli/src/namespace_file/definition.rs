//! The whole file: reads and checks it, and writes it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use everspan_config::nearest;
use everspan_proto::common::Payload;
use everspan_types::{
    concurrency::ConcurrencyScope,
    expected_duration, link_template,
    retention::{
        COMPLETED_KEY, COMPLETED_OFF, RETENTION_HINT, RETENTION_MIN, Retention, parse_completed,
        period,
    },
};
use everspan_visibility::{self as visibility, AttributeType, Query};
use toml_edit::Document;

use super::{
    entry::{TomlEntry, key},
    limits::{self, ConcurrencyLimit},
    notifications::Notification,
    owners::{self, Part},
    schedules::ScheduleDefinition,
    section::{self, FileError, FileResult, Section},
};
use crate::{
    api_client::input::json_payload,
    search_attributes::{parse_type, type_name},
};

const KEYS: &str = "namespace owner description email retention retention_completed data links expected_durations \
    search_attributes limits concurrency_limits task_queues schedules notifications";
/// The only key of a task queue.
pub(super) const RETRY_LOST: &str = "retry_lost_activities";

/// Types of search attributes, by name.
pub(super) type AttributeTypes = BTreeMap<String, i32>;

/// What the server has already.
pub(super) struct ServerAttributes<'s> {
    pub(super) types: &'s AttributeTypes,
    /// False if those that the file omits are deleted.
    pub(super) are_kept: bool,
    /// Those of all files that are applied together.
    pub(super) declared: &'s AttributeTypes,
}

/// A namespace's own settings. Those that a file omits stay as they are.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) description: Option<String>,
    pub(super) email: Option<String>,
    pub(super) retention: Option<Duration>,
    /// The inner None is "off".
    pub(super) retention_completed: Option<Option<Duration>>,
    pub(super) data: BTreeMap<String, String>,
    /// Link templates by name. An empty one removes its link.
    pub(super) links: BTreeMap<String, String>,
    /// By workflow type. None removes one.
    pub(super) expected_durations: BTreeMap<String, Option<Duration>>,
}

#[derive(Debug, Default)]
pub(super) struct Definition {
    pub(super) name: Option<String>,
    pub(super) owner: Option<String>,
    pub(super) settings: Settings,
    pub(super) attributes: AttributeTypes,
    pub(super) quotas: BTreeMap<String, u64>,
    pub(super) limits: BTreeMap<ConcurrencyScope, ConcurrencyLimit>,
    /// Whether each task queue retries lost activities.
    pub(super) task_queues: BTreeMap<String, bool>,
    pub(super) schedules: BTreeMap<String, ScheduleDefinition>,
    pub(super) notifications: BTreeMap<String, Notification>,
}

impl Settings {
    fn read(root: Section<'_>) -> FileResult<Self> {
        let retention = root.duration("retention")?.map(|kept| Duration::from_secs(kept.as_secs()));
        if retention.is_some_and(|kept| kept < RETENTION_MIN) {
            return Err(root.error("retention", RETENTION_HINT));
        }
        let retention_completed = root.parse("retention_completed", |text| {
            let longest = Retention::uniform(retention.unwrap_or(Duration::MAX));
            longest.with_update(None, Some(&text.to_owned())).and_then(|_| parse_completed(text))
        })?;
        let data = root.section("data")?.each(|name, value| match name {
            COMPLETED_KEY => Err("use `retention_completed`".to_owned()),
            _ if owners::is_data_key(name) => Err("use `owner`".to_owned()),
            _ if link_template::name_of(name).is_some() => Err("use `[links]`".to_owned()),
            _ if expected_duration::type_of(name).is_some() => {
                Err("use `[expected_durations]`".to_owned())
            }
            _ => section::text(value),
        })?;
        let expected_durations = root.section("expected_durations")?.each(|name, value| {
            expected_duration::parse(name, &section::text(value)?)
                .map(Some)
                .map_err(|error| error.to_string())
        })?;
        let links = root.section("links")?.each(|name, value| {
            let template = section::text(value)?;
            link_template::check(name, &template)
                .map(|()| template)
                .map_err(|error| error.to_string())
        })?;
        Ok(Self {
            description: root.name("description")?,
            email: root.name("email")?,
            retention,
            retention_completed,
            data,
            links,
            expected_durations,
        })
    }

    /// These settings, and the old ones in place of those that are omitted.
    pub(super) fn over(&self, old: &Self) -> Self {
        Self {
            description: self.description.clone().or(old.description.clone()),
            email: self.email.clone().or(old.email.clone()),
            retention: self.retention.or(old.retention),
            retention_completed: self.retention_completed.or(old.retention_completed),
            data: old.data.clone().into_iter().chain(self.data.clone()).collect(),
            links: old.links.clone().into_iter().chain(self.links.clone()).collect(),
            expected_durations: old
                .expected_durations
                .clone()
                .into_iter()
                .chain(self.expected_durations.clone())
                .collect(),
        }
    }

    pub(super) fn periods(&self) -> Retention {
        Retention {
            closed: self.retention.unwrap_or_default(),
            completed: self.retention_completed.flatten(),
        }
    }

    /// The namespace's data in the API.
    pub(super) fn api_data(&self) -> std::collections::HashMap<String, String> {
        let completed =
            self.retention_completed.map(|kept| kept.map_or(COMPLETED_OFF.to_owned(), period));
        self.data
            .clone()
            .into_iter()
            .chain(self.links.iter().map(|(name, link)| (link_template::key(name), link.clone())))
            .chain(self.expected_durations.iter().map(|(name, time)| {
                (
                    expected_duration::key(name),
                    time.map(everspan_types::duration::compact).unwrap_or_default(),
                )
            }))
            .chain(completed.map(|text| (COMPLETED_KEY.to_owned(), text)))
            .collect()
    }

    pub(super) fn entry(&self) -> TomlEntry {
        let mut entry = TomlEntry::default();
        entry
            .put("description", self.description.clone())
            .put("email", self.email.clone())
            .put("retention", self.retention.map(period))
            .put("retention_completed", self.retention_completed.flatten().map(period));
        for (name, value) in &self.data {
            entry.put_at(&["data", name], &value.as_str().into());
        }
        for (name, template) in self.links.iter().filter(|(_, template)| !template.is_empty()) {
            entry.put_at(&["links", name], &template.as_str().into());
        }
        for (name, time) in &self.expected_durations {
            if let Some(time) = time.map(everspan_types::duration::compact) {
                entry.put_at(&["expected_durations", name], &time.as_str().into());
            }
        }
        entry
    }
}

/// The search attributes that a file may use. None until the server has been asked.
struct UsableAttributes(Option<AttributeTypes>);

impl UsableAttributes {
    fn type_of(&self, name: &str) -> Result<Option<String>, String> {
        let Some(known) = &self.0 else { return Ok(None) };
        let system = visibility::settable_system_attribute(name).map(str::to_owned);
        let kind = known.get(name).map(|kind| type_name(*kind)).or(system);
        kind.map(Some).ok_or_else(|| {
            format!(
                "[search_attributes] does not have {name}{}",
                nearest(name, known.keys().map(String::as_str))
            )
        })
    }

    fn check_value(&self, name: &str, payload: &Payload) -> Result<(), String> {
        let Some(kind) = self.type_of(name)? else { return Ok(()) };
        let mut typed = payload.clone();
        typed.metadata.insert("type".into(), kind.clone().into());
        let is_unset = matches!(&payload.data[..], b"" | b"null" | b"[]");
        let is_list = kind == "Keyword" && visibility::is_several_keywords(payload);
        if is_unset || is_list || visibility::is_valid(&typed) {
            Ok(())
        } else {
            Err(format!("must be a {kind} value"))
        }
    }

    fn check_filter(&self, filter: &str) -> Result<(), String> {
        let Some(known) = &self.0 else { return Ok(()) };
        let custom = |name: &str| AttributeType::from_name(&type_name(*known.get(name)?));
        Query::parse(filter, &custom).map(drop).map_err(|error| error.to_string())
    }
}

fn read_attributes(
    section: Section<'_>,
    server: Option<&ServerAttributes<'_>>,
) -> FileResult<AttributeTypes> {
    section.each(|name, value| {
        let kind = parse_type(&section::text(value)?)?;
        match server.and_then(|server| server.types.get(name)) {
            _ if visibility::is_system_attribute(name) => {
                Err("every namespace has this attribute".to_owned())
            }
            Some(&old) if old != kind => {
                Err(format!("it has the type {}, which cannot change", type_name(old)))
            }
            _ => Ok(kind),
        }
    })
}

/// Without `server`, it does not check the uses of search attributes.
pub(super) fn read(text: &str, server: Option<&ServerAttributes<'_>>) -> FileResult<Definition> {
    let document = Document::parse(text).map_err(|error| FileError {
        offset: error.span().map_or(0, |span| span.start),
        message: error.message().trim().replace('\n', ", "),
    })?;
    let root = Section::root(document.as_table()).allow(KEYS)?;
    let mut file = Definition {
        name: root.name("namespace")?,
        owner: root.parse("owner", |name| match key(name) == name {
            true => Ok(name.to_owned()),
            false => Err("a name has only letters, digits, - and _"),
        })?,
        settings: Settings::read(root)?,
        attributes: read_attributes(root.section("search_attributes")?, server)?,
        quotas: limits::read_quotas(root.section("limits")?)?,
        ..Definition::default()
    };
    let usable = UsableAttributes(server.map(|server| {
        let kept = server.types.clone().into_iter().filter(|_| server.are_kept);
        kept.chain(server.declared.clone()).collect()
    }));
    for section in root.list("concurrency_limits")? {
        let (scope, limit) = ConcurrencyLimit::read(section)?;
        section.parse("by_attribute", |name| match usable.type_of(name)?.as_deref() {
            None | Some("Keyword" | "Int") => Ok(()),
            Some(kind) => {
                Err(format!("{name} has the type {kind}, but a limit needs Keyword or Int"))
            }
        })?;
        if file.limits.insert(scope.clone(), limit).is_some() {
            return Err(section.error("", format!("the file already has a limit on {scope}")));
        }
    }
    let queues = root.section("task_queues")?;
    for name in queues.keys() {
        let retries = queues.section(name)?.allow(RETRY_LOST)?.switch(RETRY_LOST)?;
        file.task_queues.insert(name.to_owned(), retries.unwrap_or(false));
    }
    let (schedules, notifications) = (root.section("schedules")?, root.section("notifications")?);
    for id in schedules.keys() {
        let check = |name: &str, payload: &Payload| usable.check_value(name, payload);
        file.schedules
            .insert(id.to_owned(), ScheduleDefinition::read(schedules.section(id)?, id, &check)?);
    }
    for name in notifications.keys() {
        let section = notifications.section(name)?;
        if key(name) != name || name.starts_with('-') {
            return Err(notifications.error(name, "a name has only letters, digits, - and _"));
        }
        file.notifications.insert(name.to_owned(), Notification::read(section)?);
        section.parse("query", |filter| usable.check_filter(filter))?;
    }
    Ok(file)
}

impl Definition {
    /// The keys of its parts, for an owner's list.
    pub(super) fn part_keys(&self) -> BTreeSet<String> {
        let settings = &self.settings;
        let all = (settings.retention.map(|_| Part::Retention).into_iter())
            .chain(settings.retention_completed.map(|_| Part::CompletedRetention))
            .chain(settings.links.keys().map(|name| Part::Link(name)))
            .chain(settings.expected_durations.keys().map(|name| Part::ExpectedDuration(name)))
            .chain(self.attributes.keys().map(|name| Part::Attribute(name)))
            .chain(self.quotas.keys().map(|name| Part::Quota(name)))
            .chain(self.limits.keys().map(Part::Limit))
            .chain(self.task_queues.keys().map(|name| Part::TaskQueue(name)))
            .chain(self.notifications.keys().map(|name| Part::Notification(name)));
        all.map(Part::key).collect()
    }

    /// Gives each schedule the mark of the owner, if there is one.
    pub(super) fn mark_schedules(&mut self) {
        let mark = self.owner.as_ref().map(|name| json_payload(&format!("\"{name}\"")));
        self.schedules.values_mut().for_each(|schedule| schedule.owner_mark.clone_from(&mark));
    }

    /// The keys and tables in this definition that only Everspan has.
    pub(super) fn extensions(&self) -> Vec<&'static str> {
        let all = [
            ("retention_completed", self.settings.retention_completed.flatten().is_some()),
            ("[links]", !self.settings.links.is_empty()),
            ("[expected_durations]", !self.settings.expected_durations.is_empty()),
            ("[limits]", !self.quotas.is_empty()),
            ("[[concurrency_limits]]", !self.limits.is_empty()),
            ("[task_queues]", !self.task_queues.is_empty()),
            ("[notifications]", !self.notifications.is_empty()),
        ];
        all.into_iter().filter_map(|(name, is_used)| is_used.then_some(name)).collect()
    }

    pub(super) fn write(&self, name: &str) -> String {
        let (mut head, mut attributes, mut quotas) =
            (TomlEntry::default(), TomlEntry::default(), TomlEntry::default());
        for (name, kind) in &self.attributes {
            attributes.put(name, type_name(*kind));
        }
        for (name, limit) in &self.quotas {
            quotas.put(name, limits::quota_value(name, *limit));
        }
        let mut tables =
            vec![("[search_attributes]".to_owned(), attributes), ("[limits]".to_owned(), quotas)];
        tables.extend(
            self.limits
                .iter()
                .map(|(scope, limit)| ("[[concurrency_limits]]".into(), limit.entry(scope))),
        );
        for (name, retries) in &self.task_queues {
            let mut entry = TomlEntry::default();
            entry.put(RETRY_LOST, *retries);
            tables.push((format!("[task_queues.{}]", key(name)), entry));
        }
        tables.extend(
            self.schedules
                .iter()
                .map(|(id, one)| (format!("[schedules.{}]", key(id)), one.entry(id))),
        );
        tables.extend(
            self.notifications
                .iter()
                .map(|(name, one)| (format!("[notifications.{}]", key(name)), one.entry())),
        );
        let mut lines =
            [head.put("namespace", name).lines(), self.settings.entry().lines()].concat();
        for (title, entry) in tables.into_iter().filter(|(_, entry)| !entry.lines().is_empty()) {
            lines.extend([String::new(), title]);
            lines.extend_from_slice(entry.lines());
        }
        lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUIDE: &str = include_str!("../../../../../docs/guides/apply.md");
    const PIECES: [&str; 12] = [
        "",
        "\"",
        "[",
        "]",
        "\n",
        ".",
        "=",
        "{",
        "é",
        "-1",
        "99999999999999999999",
        "9223372036854775807",
    ];

    #[test]
    fn stored_keys_of_parts_are_unchanged() {
        let text = "retention_completed = '1h'\nlinks.l = 'http://h'\nexpected_durations.T = '1h'\n\
            search_attributes.A = 'Int'\nlimits.open = 1\ntask_queues.q.retry_lost_activities = true\n\
            notifications.n.url_env = 'UNSET'\n[[concurrency_limits]]\nworkflow_type = 'T'\nby_attribute = 'A'";
        let list = r#"["concurrency_limits workflow_type = \"T\", by_attribute = \"A\"","expected_durations.T","#.to_owned()
            + r#""limits.open","links.l","notifications.n","retention_completed","search_attributes.A","task_queues.q"]"#;
        let file = read(text, None).unwrap();
        assert_eq!(
            owners::data_entry("a", &file.part_keys()),
            ("everspan.owner.a".to_owned(), list)
        );
    }

    #[test]
    fn fuzzed_file_is_rejected_with_a_line_or_survives_an_export() {
        let seed = GUIDE.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
        let (mut state, mut accepted) = (1_u64, 0);
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % below
        };
        for _ in 0..2_000 {
            let mut chars: Vec<char> = seed.chars().collect();
            for _ in 0..=random(3) {
                let at = random(chars.len() - 4);
                chars.splice(at..at + random(4), PIECES[random(PIECES.len())].chars());
            }
            let text = String::from_iter(chars);
            match read(&text, None) {
                Err(error) => assert!(error.line(&text) <= text.lines().count() + 1, "{text}"),
                Ok(file) => {
                    let exported = file.write("shop");
                    assert_eq!(
                        read(&exported, None).expect(&text).write("shop"),
                        exported,
                        "{text}"
                    );
                    accepted += 1;
                }
            }
        }
        assert!(accepted > 50, "{accepted}");
    }
}
