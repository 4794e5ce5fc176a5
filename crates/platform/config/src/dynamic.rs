//! Translates the Temporal server's dynamic settings to settings of this server.
//!
//! Keys are in lower case here, because the Temporal server ignores their case.
//!
//! Where 0 means unlimited in Temporal, the setting gets its largest value.

use std::{collections::BTreeMap, fmt, time::Duration};

use everspan_outbound::AddressRule;
use everspan_types::duration;
use serde_json::Value;

/// Numbers and sizes with the same meaning in both servers.
const NUMBERS: &[(&str, &str)] = &[
    (
        "admin.matchingnamespacetaskqueuetopartitiondispatchrate",
        "LIMITS_QUEUE_TASKS_PER_SECOND_MAX",
    ),
    (
        "component.nexusoperations.limit.operation.concurrency",
        "LIMITS_PENDING_NEXUS_OPERATIONS_MAX",
    ),
    ("frontend.historymaxpagesize", "LIMITS_HISTORY_PAGE_EVENTS_DEFAULT"),
    ("frontend.maxconcurrentbatchoperationpernamespace", "LIMITS_BATCH_OPERATIONS_MAX"),
    ("frontend.namespacecount", "LIMITS_LONG_POLLS_MAX"),
    ("frontend.namespacerps", "LIMITS_REQUESTS_PER_SECOND_MAX"),
    ("frontend.namespacerps.visibility", "LIMITS_VISIBILITY_REQUESTS_PER_SECOND_MAX"),
    ("frontend.visibilitymaxpagesize", "LIMITS_VISIBILITY_PAGE_EXECUTIONS_MAX"),
    ("history.maximumbufferedeventsbatch", "LIMITS_BUFFERED_EVENTS_MAX"),
    ("history.maximumbufferedeventssizeinbytes", "LIMITS_BUFFERED_BYTES_MAX"),
    ("history.maximumsignalsperexecution", "LIMITS_SIGNALS_MAX"),
    ("history.maxinflightupdatepayloads", "LIMITS_UPDATES_IN_FLIGHT_BYTES_MAX"),
    ("history.maxinflightupdates", "LIMITS_UPDATES_IN_FLIGHT_MAX"),
    (MAX_UPDATES, "LIMITS_UPDATES_MAX"),
    ("history.workflowtaskcompletionbuffersizelimit", "LIMITS_WORKFLOW_TASK_COMPLETION_BYTES_MAX"),
    ("limit.blobsize.error", "LIMITS_BLOB_BYTES_MAX"),
    ("limit.blobsize.warn", "LIMITS_BLOB_BYTES_WARN"),
    ("limit.historycount.error", "LIMITS_HISTORY_EVENTS_MAX"),
    ("limit.historycount.suggestcontinueasnew", "LIMITS_SUGGEST_CONTINUE_AS_NEW_EVENTS"),
    ("limit.historycount.warn", "LIMITS_HISTORY_EVENTS_WARN"),
    ("limit.historysize.error", "LIMITS_HISTORY_BYTES_MAX"),
    ("limit.historysize.suggestcontinueasnew", "LIMITS_SUGGEST_CONTINUE_AS_NEW_BYTES"),
    ("limit.historysize.warn", "LIMITS_HISTORY_BYTES_WARN"),
    ("limit.maxidlength", "LIMITS_ID_BYTES_MAX"),
    ("limit.memosize.error", "LIMITS_MEMO_BYTES_MAX"),
    ("limit.memosize.warn", "LIMITS_MEMO_BYTES_WARN"),
    ("limit.mutablestateactivityfailuresize.error", "LIMITS_ACTIVITY_FAILURE_BYTES_MAX"),
    ("limit.mutablestatesize.error", "LIMITS_STATE_BYTES_MAX"),
    ("limit.numpendingactivities.error", "LIMITS_PENDING_ACTIVITIES_MAX"),
    ("limit.numpendingcancelrequests.error", "LIMITS_PENDING_EXTERNAL_CANCELS_MAX"),
    ("limit.numpendingchildexecutions.error", "LIMITS_PENDING_CHILDREN_MAX"),
    ("limit.numpendingsignals.error", "LIMITS_PENDING_EXTERNAL_SIGNALS_MAX"),
    ("limit.usermetadatadetailssize", "LIMITS_USER_METADATA_DETAILS_BYTES_MAX"),
    ("limit.usermetadatasummarysize", "LIMITS_USER_METADATA_SUMMARY_BYTES_MAX"),
    (
        "nexusoperation.limit.operation.concurrencyperworkflow.max",
        "LIMITS_PENDING_NEXUS_OPERATIONS_MAX",
    ),
    ("worker.batcherconcurrency", "LIMITS_BATCH_EXECUTIONS_AT_ONCE_MAX"),
    ("worker.batcherrps", "LIMITS_BATCH_EXECUTIONS_PER_SECOND_MAX"),
];

/// Prefixes of the numbers for which 0 or less means no limit. They get the largest value of their setting.
const ZERO_IS_UNLIMITED: [&str; 4] = [
    "history.maximumsignalsperexecution",
    "history.maxinflightupdate",
    MAX_UPDATES,
    "limit.numpending",
];

/// Switches with the same meaning in both servers. If two map to one here, neither may be off.
const SWITCHES: &[(&str, &str)] = &[
    ("component.nexusoperations.usesystemcallbackurl", "NEXUS_USE_SYSTEM_CALLBACK_URL"),
    ("frontend.workercommandsenabled", "QUEUES_WORKER_COMMANDS"),
    ("system.enablecancelactivityworkercommand", "QUEUES_WORKER_COMMANDS"),
    ("system.enablecrossnamespacecommands", "NAMESPACES_CROSS_COMMANDS"),
];

/// Times with the same meaning in both servers. Here they are in milliseconds.
const TIMES: &[(&str, &str)] = &[
    ("history.defaultworkflowtasktimeout", "LIMITS_WORKFLOW_TASK_TIMEOUT_MS_DEFAULT"),
    ("history.workflowtaskheartbeattimeout", "LIMITS_WORKFLOW_TASK_HEARTBEAT_MS_MAX"),
    ("matching.longpollexpirationinterval", POLL),
    // One is the shortest time that a version drains, the other the interval between checks.
    ("matching.wv.versiondrainagestatusrefreshinterval", DRAINAGE),
    ("matching.wv.versiondrainagestatusvisibilitygraceperiod", DRAINAGE),
];
const POLL: &str = "QUEUES_POLL_MS_MAX";
/// Bounds of that setting. The Temporal server has none.
const POLL_MS: (u128, u128) = (1_000, 3_600_000);
const DRAINAGE: &str = "QUEUES_DRAINAGE_INTERVAL_MS";
/// Minimum of this setting. Tests ask for 0.
const DRAINAGE_MS_MIN: u128 = 100;

/// Most updates of a run, and the share of that limit at which the server suggests continue-as-new.
const MAX_UPDATES: &str = "history.maxtotalupdates";
const MAX_UPDATES_SHARE: &str = "history.maxtotalupdates.suggestcontinueasnewthreshold";
const MAX_UPDATES_DEFAULT: f64 = 2_000.0;
const MAX_UPDATES_SHARE_DEFAULT: f64 = 0.9;

/// Lists of allowed callback addresses, in older and newer releases.
const ALLOWED_ADDRESSES: [&str; 2] =
    ["component.callbacks.allowedaddresses", "callback.allowedaddresses"];
/// URL template of callbacks, in older and newer releases, with its ending.
const CALLBACK_URL: [&str; 2] = [
    "component.nexusoperations.callback.endpoint.template",
    "nexusoperation.callback.endpoint.template",
];
const CALLBACK_PATH: &str = "/namespaces/{{.NamespaceName}}/nexus/callback";

/// Lists of names with the same meaning in both servers.
const LISTS: &[(&str, &str)] = &[
    ("frontend.httpallowedhosts", "HTTP_ALLOWED_HOSTS"),
    ("worker.protectednamespaces", "NAMESPACES_PROTECTED"),
];

/// Features that are always on in this server.
const ALWAYS_ON: &[&str] = &[
    "activity.enablecallbacks",
    "activity.enablestandalone",
    "activity.startdelayenabled",
    "component.nexusoperations.recordcancelrequestcompletionevents",
    "frontend.activityapisenabled",
    "frontend.enablebatcher",
    "frontend.enablebatchoperationsforstandaloneactivities",
    "frontend.enablecancelworkerpollsonshutdown",
    "frontend.enableexecutemultioperation",
    "frontend.enableschedules",
    "frontend.enableupdateworkflowexecution",
    "frontend.enableupdateworkflowexecutionasyncaccepted",
    "frontend.listworkersenabled",
    "frontend.workerheartbeatsenabled",
    "frontend.workerversioningworkflowapis",
    "frontend.workflowpauseenabled",
    "frontend.workflowrulesapisenabled",
    "frontend.workflowtimeskippingenabled",
    "history.allowresetwithpendingchildren",
    "history.enableparentclosepolicy",
    "history.enablerequestidreflinks",
    "history.enablesignalwithstartfromworkflow",
    "history.enablestandaloneactivityoperatorcommands",
    "history.enableupdatecallbacks",
    "history.enableworkflowtaskcompletionpagination",
    "history.externalpayloadsenabled",
    "matching.autoenablev2",
    "matching.enablefairness",
    "nexusoperation.enablestandalone",
    "system.enableactivityeagerexecution",
    "system.enabledeploymentversions",
    "system.enableeagerworkflowstart",
    "system.enablenexus",
    "system.enablesendtargetversionchanged",
    "system.enablestickyquery",
    "worker.enablenamespacebatcher",
    "worker.enablescheduler",
    // The Temporal server does not know these, but tests of SDKs set them.
    "frontend.enableversioningdataapis",
    "frontend.enableversioningworkflowapis",
    "system.enableexecutemultioperation",
];

/// Prefixes of settings without a visible effect here. They concern internals of the Temporal server, or
/// caches and delays that do not exist here.
const INTERNAL: &[&str] = &[
    "component.nexusoperations.metrics",
    "dynamicconfig.",
    "frontend.enablematchingfanoutforpollcancellation",
    "frontend.enableserverversioncheck",
    "frontend.keepalive",
    "frontend.persistence",
    "frontend.rps",
    "frontend.throttledlogrps",
    "history.acquireshard",
    "history.cache",
    "history.chasm",
    "history.enablechasm",
    "history.enabletransitionhistory",
    "history.events",
    "history.hostlevel",
    "history.longpollexpirationinterval",
    "history.memorytimer",
    "history.outbound",
    "history.persistence",
    "history.retentiontimerjitter",
    "history.routinginfocache",
    "history.rps",
    "history.shard",
    "history.throttledlogrps",
    "history.timerprocessor",
    "history.transferprocessor",
    "history.versionmembershipcache",
    "history.visibilityprocessor",
    // This server does not limit how fast runs follow each other.
    "history.workflowidreuseminimalinterval",
    "matching.forwarder",
    "matching.gettasks",
    "matching.maxtaskbatch",
    "matching.maxtaskdeletebatch",
    "matching.maxtaskqueueidletime",
    "matching.numtaskqueue",
    "matching.outstandingtaskappends",
    "matching.persistence",
    "matching.rps",
    "matching.syncmatch",
    "matching.throttledlogrps",
    "matching.updateack",
    "matching.usenewmatcher",
    "nexusoperation.metrics",
    "rpc.",
    "system.clustermetadatarefresh",
    "system.deadlock",
    "system.force",
    "system.historyhealth",
    "system.namespacecache",
    "system.nexusreadthrough",
    "system.persistence",
    "system.refreshnexusendpoints",
    "system.ringpop",
    "system.transactionsizelimit",
    "system.visibilityenable",
    "system.visibilitypersistence",
    "worker.buildidscavenger",
    "worker.executionscanner",
    "worker.historyscanner",
    "worker.pernamespaceworker",
    "worker.persistence",
    "worker.removablebuildid",
    "worker.stickycache",
    "worker.throttledlogrps",
];

/// Settings that have no effect here, with the reason.
const DIFFERENT: &[(&str, &str)] = &[
    ("frontend.workerversioningdataapis", REPLACED),
    ("frontend.workerversioningruleapis", REPLACED),
    ("history.maxbufferedquerycount", "128 queries of a run can wait at once"),
    (
        "matching.pollerhistoryttl",
        "a worker counts as active until five minutes after its last poll",
    ),
    ("system.enabledeployments", REPLACED),
    ("system.visibilitydisableorderbyclause", "lists can always sort by StartTime or CloseTime"),
];
const REPLACED: &str = "worker deployments replace this form of versioning";

/// Why a key in [`INTERNAL`] has no effect.
pub(crate) const INTERNAL_KEY: &str = "it concerns internals of the Temporal server";

/// True if a key becomes a setting of this server.
pub(crate) fn has_setting(key: &str) -> bool {
    let named = NUMBERS.iter().chain(TIMES).chain(SWITCHES).chain(LISTS).map(|(name, _)| *name);
    let mut all = named.chain(ALLOWED_ADDRESSES).chain(CALLBACK_URL).chain([MAX_UPDATES_SHARE]);
    all.any(|name| name.eq_ignore_ascii_case(key))
}

/// A dynamic setting that would matter on the Temporal server, and has no effect here.
#[derive(Debug)]
pub struct UnusedKey {
    pub key: String,
    /// None if only an entry of its list has no effect.
    value: Option<String>,
    /// None for an unknown key.
    pub reason: Option<String>,
}

/// Names the key with its value.
impl fmt::Display for UnusedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{}={value} has no effect", self.key)?,
            None => write!(f, "{}: an entry has no effect", self.key)?,
        }
        self.reason.iter().try_for_each(|reason| write!(f, ": {reason}"))
    }
}

/// Dynamic settings, translated to those of this server.
#[derive(Debug, Default)]
pub struct TranslatedSettings {
    /// Settings of this server, by environment variable.
    pub settings: BTreeMap<String, String>,
    pub unused: Vec<UnusedKey>,
    /// The key from which each variable comes.
    pub origins: BTreeMap<String, String>,
    /// Keys without a visible effect.
    pub(crate) internal: Vec<String>,
}

impl TranslatedSettings {
    /// Translates keys and their values. If a key occurs twice, the last value counts.
    #[must_use]
    pub fn new(given: &[(String, Value)]) -> Self {
        let by_key: BTreeMap<String, &(String, Value)> =
            given.iter().map(|setting| (setting.0.to_ascii_lowercase(), setting)).collect();
        let mut all = Self::default();
        for (known, setting) in &by_key {
            if let Err(why) = all.take(known, setting) {
                let (key, value) = (setting.0.clone(), Some(text(&setting.1)));
                all.unused.push(UnusedKey { key, value, reason: (!why.is_empty()).then_some(why) });
            }
            for variable in all.settings.keys() {
                all.origins.entry(variable.clone()).or_insert_with(|| setting.0.clone());
            }
        }
        let number = |key: &str| by_key.get(key).and_then(|(_, value)| text(value).parse().ok());
        let most: Option<f64> =
            all.settings.get("EVERSPAN_LIMITS_UPDATES_MAX").and_then(|most| most.parse().ok());
        let share = number(MAX_UPDATES_SHARE);
        // A share of 0 turns the suggestion off.
        if (most.is_some() || share.is_some()) && share != Some(0.0) {
            let suggested: f64 =
                most.unwrap_or(MAX_UPDATES_DEFAULT) * share.unwrap_or(MAX_UPDATES_SHARE_DEFAULT);
            all.set(
                "LIMITS_SUGGEST_CONTINUE_AS_NEW_UPDATES",
                suggested.ceil().max(1.0).to_string(),
            );
        }
        all
    }

    fn set(&mut self, name: &str, value: String) {
        self.settings.insert(format!("EVERSPAN_{name}"), value);
    }

    /// Translates one setting, whose key is `known`. An error gives the reason why the setting has no effect,
    /// or is empty.
    fn take(&mut self, known: &str, (key, value): &(String, Value)) -> Result<(), String> {
        let named = |table: &'static [(&str, &'static str)]| {
            table.iter().find(|(name, _)| *name == known).map(|(_, ours)| *ours)
        };
        if ALLOWED_ADDRESSES.contains(&known) {
            let (rules, wrong) = allowed_addresses(value);
            self.set("NEXUS_ALLOWED_ADDRESSES", rules);
            let unused = |why| UnusedKey { key: key.clone(), value: None, reason: Some(why) };
            self.unused.extend(wrong.into_iter().map(unused));
            return Ok(());
        }
        if let Some(url) = value.as_str().and_then(|url| url.strip_suffix(CALLBACK_PATH))
            && CALLBACK_URL.contains(&known)
        {
            self.set("NEXUS_PUBLIC_URL", url.to_owned());
        } else if let Some(name) = named(LISTS) {
            let names = value.as_array().ok_or("it must be a list of names")?;
            self.set(name, names.iter().map(text).collect::<Vec<_>>().join(","));
        } else if let Some(name) = named(NUMBERS)
            && ZERO_IS_UNLIMITED.iter().any(|start| known.starts_with(start))
            && text(value).parse().is_ok_and(|limit: f64| limit <= 0.0)
            && let Some(most) = largest_value(name)
        {
            self.set(name, most.to_string());
        } else if let Some(name) = named(NUMBERS) {
            // The Temporal server accepts fractional rates.
            let fraction = value.as_f64().filter(|_| value.is_f64());
            self.set(name, fraction.map_or_else(|| text(value), |rate| rate.ceil().to_string()));
        } else if let Some(name) = named(TIMES) {
            self.set_time(name, duration::flag(&text(value)).map_err(|e| e.to_string())?);
        } else if let Some(name) = named(SWITCHES) {
            let before = self.settings.get(&format!("EVERSPAN_{name}"));
            let is_on = is_true(value) && before.is_none_or(|before| before == "true");
            self.set(name, is_on.to_string());
        } else if ALWAYS_ON.contains(&known) {
            return if is_true(value) { Ok(()) } else { Err("this is always on".into()) };
        } else if let Some(why) = named(DIFFERENT) {
            return Err(why.into());
        } else if INTERNAL.iter().any(|beginning| known.starts_with(beginning)) {
            self.internal.push(key.clone());
        } else if known != MAX_UPDATES_SHARE {
            return Err(String::new());
        }
        Ok(())
    }

    /// Sets a time. If two settings of the Temporal server map to one here, the longer time counts.
    fn set_time(&mut self, name: &str, time: Duration) {
        let before = self.settings.get(&format!("EVERSPAN_{name}"));
        let before = before.and_then(|before| before.parse().ok()).unwrap_or(0);
        let (least, most) = match name {
            DRAINAGE => (DRAINAGE_MS_MIN, u128::MAX),
            POLL => POLL_MS,
            _ => (0, u128::MAX),
        };
        self.set(name, time.as_millis().max(before).clamp(least, most).to_string());
    }
}

/// The upper bound of a setting.
fn largest_value(name: &str) -> Option<i128> {
    let variable = format!("EVERSPAN_{name}");
    let setting =
        crate::settings::settings().into_iter().find(|setting| setting.variable() == variable)?;
    setting.range.as_ref().map(|range| *range.end())
}

/// Formats a value as people type it.
fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// True if a switch is on, by the rules of the Temporal server.
fn is_true(value: &Value) -> bool {
    matches!(text(value).as_str(), "true" | "True" | "TRUE" | "t" | "T" | "1")
}

/// Returns the setting for a list such as `[{"Pattern": "localhost:*", "AllowInsecure": true}]`, and the
/// errors of invalid entries. Both servers skip invalid entries.
fn allowed_addresses(value: &Value) -> (String, Vec<String>) {
    let (mut rules, mut wrong) = (Vec::new(), Vec::new());
    let entries = value.as_array().map(Vec::as_slice).unwrap_or_default();
    if entries.is_empty() && value.as_array().is_none() {
        wrong.push(format!("{value} is not a list"));
    }
    for entry in entries {
        let field = |name: &str| {
            let mut fields = entry.as_object().into_iter().flatten();
            fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value)
        };
        let pattern = field("Pattern").and_then(Value::as_str).unwrap_or_default();
        let allows_http = field("AllowInsecure").and_then(Value::as_bool).unwrap_or_default();
        match AddressRule::new(pattern, allows_http) {
            Ok(rule) => rules.push(rule.to_string()),
            Err(why) => wrong.push(why.to_string()),
        }
    }
    (rules.join(","), wrong)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn translate_pairs(given: &[(&str, &str)]) -> TranslatedSettings {
        let value = |value: &str| {
            serde_json::from_str(value).unwrap_or_else(|_| Value::String(value.to_owned()))
        };
        let given: Vec<_> = given.iter().map(|(key, text)| ((*key).into(), value(text))).collect();
        TranslatedSettings::new(&given)
    }

    #[test]
    fn dynamic_config_keys_map_to_existing_settings() {
        let reference = crate::reference();
        for (_, name) in NUMBERS.iter().chain(TIMES).chain(SWITCHES).chain(LISTS) {
            assert!(reference.contains(&format!("# EVERSPAN_{name}\n")), "{name}");
        }
    }

    #[test]
    fn each_known_dynamic_config_key_is_applied_or_reported() {
        for (key, _) in [NUMBERS, TIMES, SWITCHES, LISTS, DIFFERENT].concat() {
            let all = translate_pairs(&[(key, "7")]);
            assert_ne!(all.settings.is_empty(), all.unused.is_empty(), "{key}");
        }
        for key in ALWAYS_ON.iter().chain(INTERNAL) {
            let all = translate_pairs(&[(key, "false")]);
            assert_eq!(all.unused.len() + all.internal.len(), 1, "{key}");
        }
    }

    #[test]
    fn zero_in_dynamic_config_limit_means_unlimited() {
        let is_meant = |key: &&str| ZERO_IS_UNLIMITED.iter().any(|start| key.starts_with(start));
        let keys = NUMBERS.iter().map(|(key, _)| *key).filter(is_meant);
        let all = translate_pairs(&keys.map(|key| (key, "0")).collect::<Vec<_>>());
        let limits = crate::Config::load(None, all.settings).unwrap().limits;
        assert_eq!((limits.signals_max, limits.pending_children_max), (100_000_000, 1_000_000));
        assert_eq!((limits.updates_max, limits.suggest_continue_as_new_updates), (100_000, 90_000));
    }

    #[test]
    fn dynamic_config_keys_are_unique_and_lowercase() {
        let known = [NUMBERS, TIMES, SWITCHES, LISTS, DIFFERENT].concat();
        let known = known.iter().map(|(key, _)| *key).chain(ALWAYS_ON.iter().copied());
        let mut seen = std::collections::BTreeSet::new();
        for key in known {
            assert!(seen.insert(key) && key == key.to_ascii_lowercase(), "{key}");
            assert!(!INTERNAL.iter().any(|begin| key.starts_with(begin)), "{key}");
        }
    }

    #[test]
    fn drainage_interval_is_longer_of_refresh_interval_and_grace_period() {
        let drainage = |refresh, grace| {
            let all = translate_pairs(&[
                ("matching.wv.VersionDrainageStatusRefreshInterval", refresh),
                ("matching.wv.VersionDrainageStatusVisibilityGracePeriod", grace),
            ]);
            assert!(all.unused.is_empty(), "{:?}", all.unused);
            all.settings["EVERSPAN_QUEUES_DRAINAGE_INTERVAL_MS"].clone()
        };
        assert_eq!(drainage("1", "10"), "10000");
        assert_eq!(drainage("\"1500ms\"", "1s"), "1500");
        assert_eq!(drainage("0s", "0"), "100");
    }

    #[test]
    fn last_value_of_repeated_dynamic_config_key_wins() {
        let all = translate_pairs(&[("worker.batcherRPS", "5"), ("WORKER.batcherrps", "7.5")]);
        assert_eq!(all.settings["EVERSPAN_LIMITS_BATCH_EXECUTIONS_PER_SECOND_MAX"], "8");
    }

    #[test]
    fn lower_update_limit_lowers_continue_as_new_suggestion() {
        let suggested = |given: &[(&str, &str)]| {
            let name = "EVERSPAN_LIMITS_SUGGEST_CONTINUE_AS_NEW_UPDATES";
            translate_pairs(given).settings.get(name).cloned()
        };
        let (most, share) = ("history.maxTotalUpdates", MAX_UPDATES_SHARE);
        assert_eq!(suggested(&[(most, "5")]).unwrap(), "5");
        assert_eq!(suggested(&[(most, "100"), (share, "0.5")]).unwrap(), "50");
        assert_eq!(suggested(&[(share, "0.5")]).unwrap(), "1000");
        assert_eq!(suggested(&[(share, "0")]), None);
        assert_eq!(suggested(&[]), None);
    }

    #[test]
    fn only_dynamic_config_values_that_server_does_not_honour_are_reported() {
        let quiet = translate_pairs(&[
            ("frontend.enableUpdateWorkflowExecution", "true"),
            ("frontend.ListWorkersEnabled", "True"),
            ("history.workflowIdReuseMinimalInterval", "0s"),
            ("matching.rps", "12000"),
            ("system.forceSearchAttributesCacheRefreshOnRead", "true"),
        ]);
        assert!(quiet.unused.is_empty() && quiet.settings.is_empty(), "{quiet:?}");
        let translation = translate_pairs(&[
            ("frontend.enableSchedules", "false"),
            ("frontend.workerVersioningDataAPIs", "true"),
            ("history.unheardOf", "x"),
            ("history.workflowTaskHeartbeatTimeout", "soon"),
        ]);
        let unused: Vec<_> = translation.unused.iter().map(ToString::to_string).collect();
        assert_eq!(
            unused.join("\n"),
            format!(
                "frontend.enableSchedules=false has no effect: this is always on\n\
                 frontend.workerVersioningDataAPIs=true has no effect: {REPLACED}\n\
                 history.unheardOf=x has no effect\n\
                 history.workflowTaskHeartbeatTimeout=soon has no effect: \"soon\" is not a duration such as 90s, \
                 1h30m or 7d"
            )
        );
    }
}
