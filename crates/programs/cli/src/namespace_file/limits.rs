//! The file's `[limits]` and `[[concurrency_limits]]`. Keys are the flags of `everspan limits`.

use std::collections::BTreeMap;

use everspan_admin_api as admin;
use everspan_types::{
    Limits, amount,
    concurrency::{ConcurrencyScope, PermitCount, StartRates},
    size_limits::SizeOverrides,
};
use serde_json::Value;

use super::{
    entry::TomlEntry,
    section::{FileResult, Section},
};

type QuotaField = fn(&mut admin::Limits) -> &mut Option<u64>;

/// Quotas and size limits, by their names in the admin API.
pub(super) const QUOTAS: [(&str, QuotaField); 9] = [
    ("requests", |limits| &mut limits.requests),
    ("lists", |limits| &mut limits.lists),
    ("waiting_calls", |limits| &mut limits.waiting_calls),
    ("starts", |limits| &mut limits.starts),
    ("open", |limits| &mut limits.open),
    ("stored_bytes", |limits| &mut limits.stored_bytes),
    ("payload_bytes", |limits| &mut limits.payload_bytes),
    ("history_bytes", |limits| &mut limits.history_bytes),
    ("history_events", |limits| &mut limits.history_events),
];

/// 0 is no limit.
pub(super) fn read_quotas(section: Section<'_>) -> FileResult<BTreeMap<String, u64>> {
    section.allow(&QUOTAS.map(|(name, _)| name).join(" "))?.each(|name, value| {
        let (text, is_size) = (super::section::text(value)?, name.ends_with("_bytes"));
        let is_quota = name != "payload_bytes" && !name.starts_with("history_");
        if is_quota && amount::is_unlimited(&text) {
            return Ok(0);
        }
        let number = if is_size { amount::size(&text) } else { amount::count(&text) };
        let expected = if is_size { "a size such as \"10GB\"" } else { "a whole number above 0" };
        let or_none = if is_quota { ", or \"none\"" } else { "" };
        let number =
            number.filter(|number| *number > 0).ok_or(format!("must be {expected}{or_none}"))?;
        let own = |field| (name == field).then_some(number);
        let sizes = SizeOverrides {
            payload_bytes: own("payload_bytes"),
            history_bytes: own("history_bytes"),
            history_events: own("history_events"),
        };
        // Only the server knows its memory budget.
        match sizes.check(&Limits::default(), u64::MAX, false) {
            Err(_) if name == "payload_bytes" => Err("must be from 1KiB to 64MiB".to_owned()),
            Err(_) if name == "history_bytes" => Err("must be from 64KiB to 64GiB".to_owned()),
            Err(_) => Err("must be at least 16".to_owned()),
            Ok(()) => Ok(number),
        }
    })
}

pub(super) fn quota_value(name: &str, limit: u64) -> Value {
    match i64::try_from(limit) {
        Ok(0) => "none".into(),
        Ok(number) if !name.ends_with("_bytes") => number.into(),
        _ if name.ends_with("_bytes") => amount::exact_size(limit).into(),
        _ => limit.to_string().into(),
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct ConcurrencyLimit {
    pub(super) permits: PermitCount,
    pub(super) rates: StartRates,
    pub(super) keeps_newest: bool,
    pub(super) overrides: BTreeMap<String, KeyOverride>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct KeyOverride {
    pub(super) permits: Option<PermitCount>,
    pub(super) rates: Option<StartRates>,
}

fn read_values(section: Section<'_>) -> FileResult<KeyOverride> {
    let given = section.parse_list("rate", str::parse::<StartRates>)?;
    let rates = StartRates::new(given.iter().flat_map(|rates| rates.iter().copied()));
    let rates = rates.map_err(|error| section.error("rate", error))?;
    let permits = section.parse("permits", str::parse::<PermitCount>)?;
    Ok(KeyOverride { permits, rates: (!given.is_empty()).then_some(rates) })
}

fn permits_value(permits: PermitCount) -> Value {
    permits.count().map_or("unlimited".into(), Value::from)
}

fn rates_value(rates: &StartRates) -> Value {
    match **rates {
        [] | [_] => rates.to_string().into(),
        _ => rates.iter().map(ToString::to_string).collect(),
    }
}

/// The keys that identify a limit.
pub(super) fn scope_entry(scope: &ConcurrencyScope) -> TomlEntry {
    let (scope, mut entry) = (admin::ConcurrencyScope::from(scope), TomlEntry::default());
    entry
        .put("task_queue", scope.task_queue)
        .put("activity_type", scope.activity_type)
        .put("workflow_type", scope.workflow_type)
        .put("by_attribute", scope.by_attribute)
        .put("by_fairness_key", scope.by_fairness_key);
    entry
}

impl ConcurrencyLimit {
    pub(super) fn read(section: Section<'_>) -> FileResult<(ConcurrencyScope, Self)> {
        section.allow("task_queue activity_type workflow_type by_attribute by_fairness_key permits rate keep overrides")?;
        let scope = ConcurrencyScope::of(
            section.name("task_queue")?,
            section.name("activity_type")?,
            section.name("workflow_type")?,
            section.name("by_attribute")?,
            section.switch("by_fairness_key")?.unwrap_or(false),
        );
        let scope = scope.map_err(|error| section.error("", error))?;
        let keeps_newest = section.parse("keep", |text| match text {
            "newest" => {
                scope.check_keeps_newest().map(|()| true).map_err(|error| error.to_string())
            }
            "all" => Ok(false),
            _ => Err("must be \"newest\" or \"all\"".into()),
        })?;
        let (keys, mut overrides) = (section.section("overrides")?, BTreeMap::new());
        for key in keys.keys() {
            let own = read_values(keys.section(key)?.allow("permits rate")?)?;
            if own == KeyOverride::default() || !scope.is_by_key() {
                return Err(
                    keys.error(key, "an override needs `permits` or `rate`, and a limit by key")
                );
            }
            overrides.insert(key.to_owned(), own);
        }
        let KeyOverride { permits, rates } = read_values(section)?;
        let limit = Self {
            permits: permits.unwrap_or(PermitCount::Unlimited),
            rates: rates.unwrap_or_default(),
            keeps_newest: keeps_newest.unwrap_or(false),
            overrides,
        };
        Ok((scope, limit))
    }

    pub(super) fn of(limit: &admin::ConcurrencyLimit) -> Self {
        let mut overrides: BTreeMap<String, KeyOverride> = BTreeMap::new();
        for own in &limit.overrides {
            overrides.entry(own.key.clone()).or_default().permits = Some(own.places.into());
        }
        for own in &limit.rate_overrides {
            overrides.entry(own.key.clone()).or_default().rates = Some(own.start_rates());
        }
        Self {
            permits: limit.places.into(),
            rates: limit.start_rates(),
            keeps_newest: limit.keep_newest,
            overrides,
        }
    }

    pub(super) fn entry(&self, scope: &ConcurrencyScope) -> TomlEntry {
        let mut entry = scope_entry(scope);
        entry
            .put("permits", self.permits.count())
            .put("rate", (!self.rates.is_empty()).then(|| rates_value(&self.rates)))
            .put("keep", self.keeps_newest.then_some("newest"));
        for (key, own) in &self.overrides {
            let permits = own.permits.map(|permits| ("permits", permits_value(permits)));
            let rates = own.rates.as_ref().map(|rates| ("rate", rates_value(rates)));
            entry.put_at(&["overrides", key], &permits.into_iter().chain(rates).collect());
        }
        entry
    }

    /// The request that turns `old` into this limit. It has only the fields that need a change.
    pub(super) fn request(
        &self,
        scope: &ConcurrencyScope,
        old: Option<&Self>,
    ) -> admin::SetConcurrencyLimitRequest {
        let mut request = admin::SetConcurrencyLimitRequest {
            scope: Some(scope.into()),
            places: self.permits.count(),
            unlimited: self.permits == PermitCount::Unlimited,
            keep_newest: Some(self.keeps_newest)
                .filter(|new| *new != old.is_some_and(|old| old.keeps_newest)),
            reason: "everspan apply".into(),
            ..Default::default()
        };
        let (no_overrides, none) = (BTreeMap::new(), KeyOverride::default());
        let before = old.map_or(&no_overrides, |old| &old.overrides);
        for key in self
            .overrides
            .keys()
            .chain(before.keys().filter(|key| !self.overrides.contains_key(*key)))
        {
            let (old, new) =
                (before.get(key).unwrap_or(&none), self.overrides.get(key).unwrap_or(&none));
            match new.permits {
                permits if permits == old.permits => {}
                Some(permits) => request
                    .overrides
                    .push(admin::ConcurrencyOverride { key: key.clone(), places: permits.count() }),
                None => request.remove_overrides.push(key.clone()),
            }
            match &new.rates {
                rates if *rates == old.rates => {}
                Some(rates) => request.rate_overrides.push(admin::RateOverride {
                    key: key.clone(),
                    rates: admin::StartRate::all(rates),
                }),
                None => request.remove_rate_overrides.push(key.clone()),
            }
        }
        match old.map_or(self.rates.is_empty(), |old| old.rates == self.rates) {
            true => request,
            false => request.with_rates(&self.rates),
        }
    }
}
