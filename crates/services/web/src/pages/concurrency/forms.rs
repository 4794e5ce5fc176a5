//! Creates, changes and removes a concurrency limit.

use std::collections::BTreeMap;

use everspan_admin_api::{
    ConcurrencyLimit, ConcurrencyOverride, ConcurrencyScope, ListConcurrencyLimitsRequest,
    RateOverride, RemoveConcurrencyLimitRequest, SetConcurrencyLimitRequest, StartRate,
};
use everspan_types::{
    concurrency::{PermitCount, StartRates},
    rpc::Needs,
};
use maud::{Html, html};
use tonic::Status;

use super::{LIST, TITLE, all, number_in, rule};
use crate::{
    answer,
    frame::SidebarEntry,
    pages::{
        collection::{Collection, EntryForm, FormContent, FormOutcome, FormRequest},
        confirmation::Weight,
    },
    paths::Address,
    pieces::{
        form::{self, Field, FieldErrors, FormFields},
        text,
    },
    run::permits,
};

const COLLECTION: Collection =
    Collection { segment: LIST, title: TITLE, sidebar_entry: SidebarEntry::Concurrency };
const UNLIMITED: &str = "unlimited";
const KINDS: [(&str, &str); 3] = [
    ("activities", "Activities of a task queue"),
    ("activity-type", "Activities of a type"),
    ("workflows", "Workflows of a type"),
];
const KEYS: [(&str, &str); 3] = [
    ("", "All of them together"),
    ("fairness", "Each fairness key"),
    ("attribute", "Each value of a search attribute"),
];
/// Name of the checkbox with which the user confirms that saving a concurrency limit terminates existing runs.
const TERMINATE: &str = "terminate";
const NEWEST: &str = "newest";
const KEEPS: [(&str, &str); 2] = [("all", "Keep all"), (NEWEST, "Keep only the newest (debounce)")];

fn read_rates(text: &str) -> Result<StartRates, String> {
    if text.is_empty() {
        return Ok(StartRates::default());
    }
    text.parse::<StartRates>().map_err(|error| text::capital(&error.to_string()))
}

fn rate_field(label: &str, value: &str, wrong: &FieldErrors) -> Html {
    html! {
        (Field::new("rate", label).value(value).wrong(wrong.of("rate")).placeholder(UNLIMITED))
        p."hint soft small" { "Starts per period, such as " code { "100/1m" } " or " code { "500/min + 100000/day" } "." }
    }
}

fn keep_field(chosen: &str, wrong: &FieldErrors) -> Html {
    let confirmation = wrong.of(TERMINATE);
    html! {
        (form::choice("keep", "Workflows that have not begun", &KEEPS, chosen))
        p."hint soft small" { "With debounce, a new run terminates the earlier runs of its key that have not begun." }
        @if !confirmation.is_empty() {
            p."hint fail small" role="alert" { "Debounce also applies to existing runs. To continue, confirm this:" }
            (form::tick(TERMINATE, confirmation, false))
        }
    }
}

/// Parses a concurrency limit's number of permits (how many may run at once). `None` means unlimited.
fn read_permits(text: &str) -> Result<Option<u32>, String> {
    text.parse()
        .map(PermitCount::count)
        .map_err(|_| format!("“{text}” is neither a whole number nor “{UNLIMITED}”"))
}

fn typed_permits(permits: Option<u32>) -> String {
    permits.map_or_else(|| UNLIMITED.to_owned(), |permits| permits.to_string())
}

/// A multi-line form field for a concurrency limit's per-key overrides, one on each line.
struct OverrideLines<T> {
    name: &'static str,
    /// Name of the hidden field that holds the original lines, to detect the user's edits.
    before: &'static str,
    label: &'static str,
    /// A description of the value on each line, and an example line.
    value: (&'static str, &'static str),
    read: fn(&str) -> Result<T, String>,
}

const PERMIT_LINES: OverrideLines<Option<u32>> = OverrideLines {
    name: "overrides",
    before: "before",
    label: "Overrides",
    value: ("a number of permits", "gold = 10"),
    read: read_permits,
};
const RATE_LINES: OverrideLines<StartRates> = OverrideLines {
    name: "rate_overrides",
    before: "rate_overrides_before",
    label: "Rates of single keys",
    value: ("a rate", "gold = 2000/1m"),
    read: |text| text.parse::<StartRates>().map_err(|error| text::capital(&error.to_string())),
};

/// The per-key overrides of a concurrency limit that the user added or changed, and the keys whose overrides were
/// removed.
type OverrideEdits<T> = (Vec<(String, T)>, Vec<String>);

impl<T: PartialEq> OverrideLines<T> {
    fn parse(&self, text: &str) -> Result<BTreeMap<String, T>, String> {
        let (mut all, (what, example)) = (BTreeMap::new(), self.value);
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let pair = line.rsplit_once('=').filter(|(key, _)| !key.trim().is_empty());
            let (key, value) =
                pair.ok_or_else(|| format!("“{line}” is not a key and {what}, such as {example}"))?;
            if all.insert(key.trim().to_owned(), (self.read)(value.trim())?).is_some() {
                return Err(format!("“{}” is listed twice", key.trim()));
            }
        }
        Ok(all)
    }

    fn edits(&self, sent: &FormFields, wrong: &mut FieldErrors) -> OverrideEdits<T> {
        let after = wrong.read_or_default(self.name, self.parse(sent.get(self.name)));
        let before = self.parse(sent.get(self.before)).unwrap_or_default();
        let removed = before.keys().filter(|key| !after.contains_key(*key)).cloned().collect();
        (after.into_iter().filter(|(key, value)| before.get(key) != Some(value)).collect(), removed)
    }

    /// Draws the form field for a concurrency limit's per-key overrides. `present` holds the current ones, each as a
    /// key and its value as text.
    fn draw(&self, request: &FormRequest, present: &[(&str, String)], wrong: &FieldErrors) -> Html {
        // Other keys would not survive as a line.
        let typable =
            present.iter().filter(|(key, _)| key.trim() == *key && !key.contains(char::is_control));
        let lines: Vec<String> = typable.map(|(key, value)| format!("{key} = {value}")).collect();
        let omitted = present.len() - lines.len();
        let value =
            |name| if request.is_submitted { request.sent.lines(name) } else { lines.join("\n") };
        html! {
            (form::lines(self.name, self.label, &value(self.name), wrong.of(self.name)))
            input type="hidden" name=(self.before) value=(value(self.before));
            p."hint soft small" {
                "One per line, such as " code { (self.value.1) } " or " code { "staff = unlimited" } "."
                @if omitted > 0 {
                    " Keys that cannot be written on one line are unchanged: " (text::number(omitted)) "."
                }
            }
        }
    }
}

/// Asks the user to confirm if enabling debounce on a concurrency limit with this scope would terminate existing runs.
/// `None` if the form can be saved without asking.
async fn ask_to_terminate(
    request: &FormRequest,
    scope: Option<ConcurrencyScope>,
) -> Option<FormOutcome> {
    if request.sent.is_on(TERMINATE) {
        return None;
    }
    let namespace = request.namespace.clone();
    let count =
        ListConcurrencyLimitsRequest { namespace, count_replaced: scope, ..Default::default() };
    let confirmation = match request.visit.admin().list_concurrency_limits(count).await {
        Ok(found) => found.get_ref().replacement()?,
        refused => return Some(FormOutcome::of_save(refused)),
    };
    let mut wrong = FieldErrors::default();
    wrong.add(TERMINATE, confirmation);
    Some(FormOutcome::Invalid(wrong))
}

/// Saves the concurrency limit, and redirects to its page.
async fn save(request: &FormRequest, change: SetConcurrencyLimitRequest) -> FormOutcome {
    let FormRequest { visit, namespace, sent, .. } = request;
    let change = SetConcurrencyLimitRequest {
        namespace: namespace.clone(),
        reason: sent.word("reason").to_owned(),
        identity: visit.identity(),
        ..change
    };
    match visit.admin().set_concurrency_limit(change).await {
        Ok(limit) => {
            let to = permits::address(namespace, limit.get_ref().number, "");
            FormOutcome::Page(answer::redirect(&to))
        }
        refused => FormOutcome::of_save(refused),
    }
}

/// Fetches the concurrency limit that the form's URL names. Fails unless the user may change it.
async fn requested_limit(
    request: &FormRequest,
    include_usage: bool,
) -> Result<ConcurrencyLimit, Status> {
    let FormRequest { visit, namespace, id, .. } = request;
    visit.check(Needs::Write, Some(namespace))?;
    let number = number_in(id)?;
    let found =
        all(visit, namespace, include_usage).await?.into_iter().find(|l| l.number == number);
    found.ok_or_else(|| Status::not_found(format!("there is no concurrency limit {number}")))
}

pub(super) struct CreateLimit;

impl EntryForm for CreateLimit {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        visit.check(Needs::Write, Some(namespace))?;
        let field = |name: &'static str, label: &'static str| {
            Field::new(name, label).value(sent.word(name)).wrong(wrong.of(name))
        };
        Ok(FormContent {
            title: "Create a limit".into(),
            text: html! { p { "Running executions count towards the limit, and continue. New ones are queued until a \
            permit is free and the rate allows a start." } },
            to: Address::within(namespace, &[LIST, "new"]).get(),
            fields: html! {
                (form::choice("kind", "Applies to", &KINDS, sent.get("kind")))
                (field("name", "Task queue or type"))
                p."hint soft small" { "Without a workflow type, a limit by key counts all workflows." }
                (form::choice("key", "Count permits for", &KEYS, sent.get("key")))
                (field("attribute", "Search attribute").placeholder("Only for a limit per search attribute value, such \
                    as CustomerId"))
                (field("places", "Permits").placeholder(UNLIMITED))
                p."hint soft small" { "How many may run at a time." }
                (rate_field("Rate", sent.word("rate"), wrong))
                (keep_field(sent.get("keep"), wrong))
                (field("reason", "Reason"))
            },
            button: "Create",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, sent, .. } = request;
        visit.check(Needs::Write, Some(namespace))?;
        let mut wrong = FieldErrors::default();
        let keeps_newest = sent.get("keep") == NEWEST;
        let rates = read_rates(sent.word("rate"));
        let permits = match sent.word("places") {
            "" if keeps_newest || rates != Ok(StartRates::default()) => Ok(None),
            "" => Err("A number of permits or a rate is required".to_owned()),
            typed => read_permits(typed),
        };
        let permits = wrong.read_or_default("places", permits);
        let rates = wrong.read_or_default("rate", rates);
        let (name, key) = (sent.word("name").to_owned(), sent.get("key"));
        let mut scope = ConcurrencyScope {
            by_fairness_key: key == "fairness",
            by_attribute: sent.word("attribute").to_owned(),
            ..ConcurrencyScope::default()
        };
        let kind = sent.get("kind");
        let (field, missing) = match kind {
            "workflows" => (&mut scope.workflow_type, "A workflow type is required"),
            "activity-type" => (&mut scope.activity_type, "An activity type is required"),
            _ => (&mut scope.task_queue, "A task queue is required"),
        };
        if name.is_empty() && (kind != "workflows" || key.is_empty()) {
            wrong.add("name", missing);
        }
        *field = name;
        match (key == "attribute", scope.by_attribute.is_empty()) {
            (true, true) => wrong.add("attribute", "A search attribute is required"),
            (false, false) => {
                wrong.add("attribute", "Choose each value of a search attribute above")
            }
            _ => {}
        }
        if !wrong.is_empty() {
            return Ok(FormOutcome::Invalid(wrong));
        }
        let (scope, unlimited) = (Some(scope), permits.is_none());
        if let Some(old) = all(visit, namespace, false).await?.iter().find(|old| old.scope == scope)
        {
            let why = format!("There is a limit on {} already: change that one", old.description);
            return Ok(FormOutcome::Refused(why));
        }
        if keeps_newest && let Some(confirmation) = ask_to_terminate(request, scope.clone()).await {
            return Ok(confirmation);
        }
        let change = SetConcurrencyLimitRequest {
            scope,
            places: permits,
            unlimited,
            keep_newest: keeps_newest.then_some(true),
            ..Default::default()
        };
        Ok(save(request, if rates.is_empty() { change } else { change.with_rates(&rates) }).await)
    }
}

pub(super) struct ChangeLimit;

impl EntryForm for ChangeLimit {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, wrong: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { namespace, id, sent, is_submitted, .. } = request;
        let limit = requested_limit(request, false).await?;
        let own_permits: Vec<_> = limit
            .overrides
            .iter()
            .map(|own| (own.key.as_str(), typed_permits(own.places)))
            .collect();
        let own_rates: Vec<_> = limit
            .rate_overrides
            .iter()
            .map(|own| (own.key.as_str(), own.start_rates().to_string()))
            .collect();
        let value = |name, present: String| if *is_submitted { sent.lines(name) } else { present };
        let permits = value("places", typed_permits(limit.places));
        let permits_before = value("places_before", typed_permits(limit.places));
        let rates = limit.start_rates().to_string();
        let (rate, rate_before) = (value("rate", rates.clone()), value("rate_before", rates));
        let keep = if limit.keep_newest { NEWEST } else { "all" };
        let (keep, keep_before) =
            (value("keep", keep.to_owned()), value("keep_before", keep.to_owned()));
        let counts_activities =
            limit.scope.as_ref().is_some_and(ConcurrencyScope::counts_activities);
        let reason = value("reason", limit.reason.clone());
        let is_by_key = limit.scope.as_ref().is_some_and(ConcurrencyScope::is_by_key);
        let (label, rate_label) =
            if is_by_key { ("Permits per key", "Rate per key") } else { ("Permits", "Rate") };
        Ok(FormContent {
            title: "Change the limit".into(),
            text: html! { p { "It counts " (limit.description)
            ". Lowering the limit does not interrupt running work." } },
            to: Address::within(namespace, &[LIST, id, "change"]).get(),
            fields: html! {
                (Field::new("places", label).value(&permits).wrong(wrong.of("places")).required())
                input type="hidden" name="places_before" value=(permits_before);
                @if is_by_key { (PERMIT_LINES.draw(request, &own_permits, wrong)) }
                (rate_field(rate_label, &rate, wrong))
                input type="hidden" name="rate_before" value=(rate_before);
                @if is_by_key { (RATE_LINES.draw(request, &own_rates, wrong)) }
                @if !counts_activities {
                    (keep_field(&keep, wrong))
                    input type="hidden" name="keep_before" value=(keep_before);
                }
                (Field::new("reason", "Reason").value(&reason))
            },
            button: "Save",
            weight: Weight::Usual,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { id, sent, .. } = request;
        let mut wrong = FieldErrors::default();
        let permits = wrong.read_or_default("places", read_permits(sent.word("places")));
        let (overrides, remove_overrides) = PERMIT_LINES.edits(sent, &mut wrong);
        let rates = wrong.read_or_default("rate", read_rates(sent.word("rate")));
        let (rate_overrides, remove_rate_overrides) = RATE_LINES.edits(sent, &mut wrong);
        if !wrong.is_empty() {
            return Ok(FormOutcome::Invalid(wrong));
        }
        // Only the user's edits are sent, so that concurrent changes of other settings stay.
        let (limit, keep) = (requested_limit(request, false).await?, sent.get("keep"));
        let keep_newest = (keep != sent.get("keep_before")).then_some(keep == NEWEST);
        if keep_newest == Some(true)
            && let Some(confirmation) = ask_to_terminate(request, limit.scope).await
        {
            return Ok(confirmation);
        }
        let is_edited = read_permits(sent.word("places_before")) != Ok(permits);
        let permits = if is_edited { permits } else { limit.places };
        let rated = |(key, rates)| RateOverride { key, rates: StartRate::all(&rates) };
        let change = SetConcurrencyLimitRequest {
            number: number_in(id)?,
            places: permits,
            unlimited: permits.is_none(),
            keep_newest,
            overrides: overrides
                .into_iter()
                .map(|(key, permits)| ConcurrencyOverride { key, places: permits })
                .collect(),
            remove_overrides,
            rate_overrides: rate_overrides.into_iter().map(rated).collect(),
            remove_rate_overrides,
            ..Default::default()
        };
        let is_rate_edited = read_rates(sent.word("rate_before")).as_ref() != Ok(&rates);
        Ok(save(request, if is_rate_edited { change.with_rates(&rates) } else { change }).await)
    }
}

pub(super) struct RemoveLimit;

impl EntryForm for RemoveLimit {
    const COLLECTION: Collection = COLLECTION;

    async fn content(request: &FormRequest, _: &FieldErrors) -> Result<FormContent, Status> {
        let FormRequest { namespace, id, .. } = request;
        let limit = requested_limit(request, true).await?;
        Ok(FormContent {
            title: "Remove the limit?".into(),
            text: html! {
                p { "It counts " (limit.description) ". " (rule(&limit)) "." }
                p {
                    @match limit.usage.map(|usage| usage.waiter_count) {
                        Some(0) => "Nothing is queued for its permits.",
                        Some(1) => "The one queued for a permit starts immediately.",
                        Some(count) => { "All " (text::number(count)) " queued for a permit start immediately." },
                        None => "All work queued for a permit starts immediately.",
                    }
                }
                @if limit.is_configured {
                    p { "The node's next start creates it again. Remove it from " code { "concurrency_limits.create" } " too." }
                }
            },
            to: Address::within(namespace, &[LIST, id, "remove"]).get(),
            fields: html! {},
            button: "Remove",
            weight: Weight::Danger,
        })
    }

    async fn submit(request: &FormRequest) -> Result<FormOutcome, Status> {
        let FormRequest { visit, namespace, id, .. } = request;
        let number = number_in(id)?;
        let remove =
            RemoveConcurrencyLimitRequest { namespace: namespace.clone(), scope: None, number };
        Ok(FormOutcome::of_delete(visit.admin().remove_concurrency_limit(remove).await))
    }
}
