//! `everspan limits concurrency`: limits on how many activities or workflows run at a time, or start per period.

use std::{str::FromStr, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use everspan_admin_api::{
    ConcurrencyLimit, ConcurrencyLimitDescription, ConcurrencyOverride, ConcurrencyScope,
    DescribeConcurrencyLimitRequest, Gate, GateMember, ListConcurrencyLimitsRequest,
    RemoveConcurrencyLimitRequest, SetConcurrencyLimitRequest,
};
use everspan_client::{
    connect::{Client, NodeArgs, connection_failure, user_message},
    output::{cells, table},
    terminal::escape,
};
use everspan_types::{
    concurrency::{PermitCount, RATES_UNSUPPORTED, StartRate},
    stuck::rough,
};
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::confirm::CommandTarget;
use crate::namespace::NamespaceFlag;
use crate::output::OutputFlags;

/// How long a command waits until a new limit has counted what runs.
const COUNTING_MAX: Duration = Duration::from_secs(600);
const COUNTING_POLL: Duration = Duration::from_secs(1);
/// How often a change is sent again after its connection broke, as in a switch-over.
const RETRIES_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Flags of `everspan limits concurrency`.
#[derive(Debug, Args)]
pub(crate) struct ConcurrencyArgs {
    #[command(flatten)]
    namespace: NamespaceFlag,
    #[command(subcommand)]
    command: ConcurrencyCommand,
}

#[derive(Debug, Subcommand)]
enum ConcurrencyCommand {
    /// List the limits, with their numbers of running and queued executions
    List,
    /// Create or change a limit. Omitted settings keep their values. Returns when the limit is in force
    Set {
        #[command(flatten)]
        limit: LimitName,
        #[command(flatten)]
        settings: LimitSettingFlags,
        /// Reason to record with the limit
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Do not ask before `--keep newest` terminates runs that are already queued
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Set a different number of permits for specific keys
    Override {
        #[command(flatten)]
        limit: LimitName,
        /// The fairness key, or the search attribute's value; repeatable
        #[arg(long, value_name = "KEY", required = true)]
        key: Vec<String>,
        /// A number, "unlimited", or "default" to remove the override
        #[arg(long = "permits", visible_alias = "places", value_name = "N")]
        places: OverrideFlag,
        /// Reason to record with the limit
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Remove a limit with its rate and overrides, which releases the work in its queue
    Remove {
        #[command(flatten)]
        limit: LimitName,
    },
    /// Show a limit with its busiest keys, or the running and queued executions of one key
    Show {
        #[command(flatten)]
        limit: LimitName,
        /// The fairness key, or the search attribute's value
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
        /// Maximum number of keys, running executions and queued executions to show
        #[arg(long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
        rows: u32,
    },
}

impl ConcurrencyCommand {
    /// True if the request has fields that a node before release 0.6.0 would ignore.
    fn needs_rates(&self) -> bool {
        match self {
            Self::List => false,
            Self::Set { settings, .. } if settings.rate.is_some() || settings.keep.is_some() => {
                true
            }
            Self::Set { limit, .. }
            | Self::Override { limit, .. }
            | Self::Remove { limit }
            | Self::Show { limit, .. } => limit.activity_type.is_some(),
        }
    }
}

/// What `set` changes.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct LimitSettingFlags {
    /// Maximum concurrent executions, per key if the limit has keys. 0 blocks all new ones. With "unlimited",
    /// a key has no maximum unless you set one with `everspan limits concurrency override`
    #[arg(long = "permits", visible_alias = "places", value_name = "N")]
    places: Option<PermitsFlag>,
    /// Maximum starts per period, such as 100/1m, per key if the limit has keys. "unlimited" removes the rate
    #[arg(long, value_name = "N/PERIOD")]
    rate: Option<RateFlag>,
    /// With "newest", a new workflow run replaces the runs of its key that have not begun. A new limit keeps all
    #[arg(long, value_enum, value_name = "RUNS")]
    keep: Option<KeepFlag>,
}

impl LimitSettingFlags {
    /// Prints the risks of these settings for a limit on workflows of all types.
    fn warn_of_all_types(&self) {
        if self.places.is_some() {
            eprintln!(
                "Warning: this limit counts parents and children with the same key together. Parents that need two \
                 children at once can deadlock. With --workflow-type, a limit counts only the parents"
            );
        }
        if self.keep == Some(KeepFlag::Newest) {
            eprintln!(
                "Warning: without --workflow-type, a new run also replaces runs of other types with the same key"
            );
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum KeepFlag {
    Newest,
    All,
}

/// A rate. None removes it.
#[derive(Clone, Copy, Debug)]
struct RateFlag(Option<StartRate>);

impl FromStr for RateFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rate = (text != "unlimited").then(|| text.parse::<StartRate>()).transpose();
        rate.map(Self).map_err(|error| format!("{error}. To remove a rate, use \"unlimited\""))
    }
}

/// Names a limit by its scope, or by its number.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct LimitName {
    /// The limit counts the activities of this task queue
    #[arg(long, value_name = "NAME", conflicts_with_all = ["workflow_type", "by_attribute"])]
    task_queue: Option<String>,
    /// The limit counts the activities of this type, on all task queues
    #[arg(long, value_name = "NAME")]
    #[arg(conflicts_with_all = ["task_queue", "workflow_type", "by_attribute", "limit"])]
    activity_type: Option<String>,
    /// The limit counts the workflows of this type
    #[arg(long, value_name = "NAME")]
    workflow_type: Option<String>,
    /// Apply the limit to each fairness key separately. Used alone, it covers workflows of all types
    #[arg(long, conflicts_with = "by_attribute")]
    by_fairness_key: bool,
    /// Apply the limit to each value of this search attribute separately. Used alone, it covers workflows of all
    /// types
    #[arg(long, value_name = "NAME")]
    by_attribute: Option<String>,
    /// The number of an existing limit, instead of the flags above
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    #[arg(conflicts_with_all = ["task_queue", "workflow_type", "by_fairness_key", "by_attribute"])]
    limit: Option<u64>,
}

impl LimitName {
    /// The scope and the number for a request.
    fn fields(&self) -> Result<(Option<ConcurrencyScope>, u64), String> {
        // An unset variable in a script must not widen the limit to all workflows.
        let names =
            [&self.task_queue, &self.activity_type, &self.workflow_type, &self.by_attribute];
        if names.iter().any(|name| name.as_deref() == Some("")) {
            return Err("the name of a task queue, type or attribute is empty".into());
        }
        let scope = ConcurrencyScope {
            task_queue: self.task_queue.clone().unwrap_or_default(),
            activity_type: self.activity_type.clone().unwrap_or_default(),
            workflow_type: self.workflow_type.clone().unwrap_or_default(),
            by_fairness_key: self.by_fairness_key,
            by_attribute: self.by_attribute.clone().unwrap_or_default(),
        };
        Ok((Some(scope), self.limit.unwrap_or(0)))
    }
}

#[derive(Clone, Copy, Debug)]
struct PermitsFlag(PermitCount);

impl FromStr for PermitsFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "unlimited" {
            return Ok(Self(PermitCount::Unlimited));
        }
        let places = text.parse().map(|places| Self(PermitCount::AtMost(places)));
        places.map_err(|_| format!("{text:?} is neither a whole number nor \"unlimited\""))
    }
}

/// The places of a key. None removes its override.
#[derive(Clone, Copy, Debug)]
struct OverrideFlag(Option<PermitCount>);

impl FromStr for OverrideFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "default" {
            return Ok(Self(None));
        }
        let places = text.parse().map(|PermitsFlag(places)| Self(Some(places)));
        places.map_err(|_| format!("{text:?} is not a whole number, \"unlimited\" or \"default\""))
    }
}

/// The action to confirm, if the change enables debounce on a limit that has queued runs.
async fn replacement_of_queued(
    client: &mut Client,
    change: &SetConcurrencyLimitRequest,
) -> Result<Option<String>, String> {
    if change.keep_newest != Some(true) {
        return Ok(None);
    }
    let request =
        ListConcurrencyLimitsRequest { namespace: change.namespace.clone(), include_usage: true };
    let found = retried(async || client.list_concurrency_limits(request.clone()).await).await;
    let limit = found.map_err(user_message)?.limits.into_iter().find(|limit| {
        (limit.number == change.number || limit.scope == change.scope)
            && !limit.keep_newest
            && limit.scope.as_ref().is_some_and(|scope| !scope.counts_activities())
    });
    let queued = match limit.map(|limit| limit.usage.map(|usage| usage.waiter_count)) {
        None | Some(Some(0)) => return Ok(None),
        Some(count) => count.map_or_else(|| "unknown".to_owned(), |count| count.to_string()),
    };
    Ok(Some(format!("Terminate all but the newest queued run of each key (queued: {queued})")))
}

/// Runs the command.
pub(super) async fn run(
    mut client: Client,
    args: &ConcurrencyArgs,
    node: &NodeArgs,
    output: OutputFlags,
) -> Result<(), String> {
    let namespace = args.namespace.name();
    if args.command.needs_rates() {
        let request =
            ListConcurrencyLimitsRequest { namespace: namespace.clone(), include_usage: false };
        let found = retried(async || client.list_concurrency_limits(request.clone()).await).await;
        if !found.map_err(user_message)?.supports_rates {
            return Err(RATES_UNSUPPORTED.into());
        }
    }
    let change = |limit: &LimitName, reason: &Option<String>| {
        let (scope, number) = limit.fields()?;
        let (namespace, reason) = (namespace.clone(), reason.clone().unwrap_or_default());
        Ok::<_, String>(SetConcurrencyLimitRequest {
            namespace,
            scope,
            number,
            reason,
            ..Default::default()
        })
    };
    let request = match &args.command {
        ConcurrencyCommand::List => {
            let request = ListConcurrencyLimitsRequest { namespace, include_usage: true };
            let found = client.list_concurrency_limits(request).await.map_err(user_message)?;
            let limits = found.into_inner().limits;
            return output.show(&limits, || listed(&args.namespace.name(), &limits));
        }
        ConcurrencyCommand::Remove { limit } => {
            let (scope, number) = limit.fields()?;
            let request = RemoveConcurrencyLimitRequest { namespace, scope, number };
            let gone = client.remove_concurrency_limit(request).await.map_err(user_message)?;
            let gone = gone.into_inner();
            if gone.is_configured {
                eprintln!(
                    "The node's next start creates this limit again. Remove it from concurrency_limits.create too"
                );
            }
            let text =
                || format!("Removed limit {} on {}\n", gone.number, escape(&gone.description));
            return output.show(&gone, text);
        }
        ConcurrencyCommand::Show { limit, key, rows } => {
            let ((scope, number), key) = (limit.fields()?, key.clone().unwrap_or_default());
            let request = DescribeConcurrencyLimitRequest {
                namespace,
                scope,
                number,
                key,
                rows: *rows,
                ..Default::default()
            };
            let found = client.describe_concurrency_limit(request).await.map_err(user_message)?;
            let found = found.into_inner();
            return output.show(&found, || described(&found));
        }
        ConcurrencyCommand::Set { limit, settings, reason, .. } => SetConcurrencyLimitRequest {
            places: settings.places.and_then(|PermitsFlag(places)| places.count()),
            unlimited: matches!(settings.places, Some(PermitsFlag(PermitCount::Unlimited))),
            rate: settings.rate.and_then(|RateFlag(rate)| rate).map(Into::into),
            remove_rate: matches!(settings.rate, Some(RateFlag(None))),
            keep_newest: settings.keep.map(|keep| keep == KeepFlag::Newest),
            ..change(limit, reason)?
        },
        ConcurrencyCommand::Override { limit, key, places: OverrideFlag(None), reason } => {
            SetConcurrencyLimitRequest { remove_overrides: key.clone(), ..change(limit, reason)? }
        }
        ConcurrencyCommand::Override { limit, key, places: OverrideFlag(Some(places)), reason } => {
            let own =
                |key: &String| ConcurrencyOverride { key: key.clone(), places: places.count() };
            let overrides = key.iter().map(own).collect();
            SetConcurrencyLimitRequest { overrides, ..change(limit, reason)? }
        }
    };
    if let ConcurrencyCommand::Set { yes, .. } = &args.command
        && let Some(action) = replacement_of_queued(&mut client, &request).await?
    {
        CommandTarget::address(node).namespace(&request.namespace).confirm(&action, *yes)?;
    }
    let limit = retried(async || client.set_concurrency_limit(request.clone()).await).await;
    let mut limit = limit.map_err(user_message)?;
    let has_all_types =
        |scope: &ConcurrencyScope| !scope.counts_activities() && scope.workflow_type.is_empty();
    if let ConcurrencyCommand::Set { settings, .. } = &args.command
        && limit.scope.as_ref().is_some_and(has_all_types)
    {
        settings.warn_of_all_types();
    }
    let (number, until) = (limit.number, Instant::now() + COUNTING_MAX);
    if limit.is_counting {
        eprintln!(
            "Limit {number} is set. It grants no permits until it has counted the work that is already running"
        );
    }
    while limit.is_counting {
        if Instant::now() >= until {
            return Err(format!(
                "limit {number} is still counting running work: does every shard have a leader?"
            ));
        }
        tokio::time::sleep(COUNTING_POLL).await;
        let request =
            ListConcurrencyLimitsRequest { namespace: args.namespace.name(), include_usage: false };
        let all = client.list_concurrency_limits(request).await.map_err(user_message)?.into_inner();
        let found = all.limits.into_iter().find(|limit| limit.number == number);
        limit = found.ok_or_else(|| format!("limit {number} was removed meanwhile"))?;
    }
    output.show(&limit, || summary(&limit) + &overrides(&limit))
}

/// Makes an idempotent call, and repeats it if its connection breaks.
async fn retried<T>(
    mut call: impl AsyncFnMut() -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let mut retries = 0;
    loop {
        match call().await {
            Err(status) if retries < RETRIES_MAX && connection_failure(&status).is_some() => {
                retries += 1;
                tokio::time::sleep(RETRY_PAUSE * retries).await;
            }
            reply => return Ok(reply?.into_inner()),
        }
    }
}

fn places(count: Option<u32>) -> String {
    PermitCount::from(count).to_string()
}

fn listed(namespace: &str, limits: &[ConcurrencyLimit]) -> String {
    if limits.is_empty() {
        return format!("Namespace {} has no concurrency limit\n", escape(namespace));
    }
    let mut rows =
        vec![cells(["LIMIT", "COUNTS", "PERMITS", "OVERRIDES", "RUNNING", "QUEUED", "STATE"])];
    rows.extend(limits.iter().map(|limit| {
        let [holders, waiters] = limit.usage.map_or(["?".to_owned(), "?".to_owned()], |usage| {
            [usage.holder_count, usage.waiter_count].map(|count| count.to_string())
        });
        cells([
            &limit.number.to_string(),
            &limit.description,
            &places(limit.places),
            &limit.overrides.len().to_string(),
            &holders,
            &waiters,
            if limit.is_counting { "counting" } else { "in force" },
        ])
    }));
    if limits.iter().any(|limit| limit.rate.is_some()) {
        add_column(&mut rows, "RATE", limits.iter().map(ConcurrencyLimit::rate_text));
    }
    if limits.iter().any(|limit| limit.keep_newest) {
        let keep = limits.iter().map(|limit| if limit.keep_newest { "newest" } else { "all" });
        add_column(&mut rows, "KEEP", keep.map(str::to_owned));
    }
    let is_partial = limits.iter().any(|limit| limit.usage.is_none());
    table(&rows) + if is_partial { "?: a shard did not respond\n" } else { "" }
}

/// Appends a column that only some tables need.
fn add_column(rows: &mut [Vec<String>], head: &str, values: impl Iterator<Item = String>) {
    for (row, cell) in rows.iter_mut().zip(std::iter::once(head.to_owned()).chain(values)) {
        row.push(cell);
    }
}

/// What a limit is, and who set it.
fn summary(limit: &ConcurrencyLimit) -> String {
    let amount = match limit.places {
        Some(count) => format!("at most {count} "),
        None if limit.rate.is_some() || limit.keep_newest => String::new(),
        None => "any number of ".to_owned(),
    };
    let scope = match (limit.places, limit.description.split_once(' ')) {
        (Some(1), Some(("workflows", rest))) => format!("workflow {rest}"),
        (Some(1), Some(("activities", rest))) => format!("activity {rest}"),
        _ => limit.description.clone(),
    };
    let mut text = format!("Limit {}: {amount}{}\n", limit.number, escape(&scope));
    if let Some(rate) = limit.start_rate() {
        text += &format!("Rate: at most {}\n", rate.in_words());
    }
    if limit.keep_newest {
        text += "Keep: newest. A new run replaces earlier runs that have not begun\n";
    }
    if !limit.reason.is_empty() {
        text += &format!("Reason: {}\n", escape(&limit.reason));
    }
    if limit.is_counting {
        text += "It is still counting running work, and grants no permits yet\n";
    }
    text
}

fn overrides(limit: &ConcurrencyLimit) -> String {
    if limit.overrides.is_empty() {
        return String::new();
    }
    let mut rows = vec![cells(["OVERRIDE", "PERMITS"])];
    rows.extend(limit.overrides.iter().map(|own| cells([&own.key, &places(own.places)])));
    format!("\n{}", table(&rows))
}

fn described(found: &ConcurrencyLimitDescription) -> String {
    let limit = found.limit.clone().unwrap_or_default();
    let mut text = summary(&limit);
    if let Some(gate) = &found.gate {
        return text + &gate_text(gate);
    }
    let usage = limit.usage.unwrap_or_default();
    text += &format!(
        "Keys in use: {}, running: {}, queued: {}\n",
        usage.key_count, usage.holder_count, usage.waiter_count
    );
    if !found.busiest.is_empty() {
        let mut rows = vec![cells(["KEY", "PERMITS", "RUNNING", "QUEUED"])];
        rows.extend(found.busiest.iter().map(|gate| {
            let [holders, waiters] = [gate.holder_count, gate.waiter_count].map(|n| n.to_string());
            cells([&gate.key, &places(gate.places), &holders, &waiters])
        }));
        if limit.rate.is_some() {
            let recent = found.busiest.iter().map(|gate| gate.recent_starts().to_string());
            add_column(&mut rows, "RECENT STARTS", recent);
            let next = |gate: &Gate| gate.next_start().unwrap_or_else(|| "-".to_owned());
            add_column(&mut rows, "NEXT START", found.busiest.iter().map(next));
        }
        text += &format!("\n{}{}", table(&rows), rest(usage.key_count, found.busiest.len()));
    }
    if found.is_cut_off {
        text += "The server compared only some of the keys, so busier ones may exist\n";
    }
    text + &overrides(&limit)
}

fn gate_text(gate: &Gate) -> String {
    let start = match gate.key.as_str() {
        "" => "Permits".to_owned(),
        key => format!("Permits of {}", escape(key)),
    };
    let next = gate.next_start().map(|when| format!(", next start {when}")).unwrap_or_default();
    let rate =
        gate.recent_starts.map(|count| format!("Starts in the last period: {count}{next}\n"));
    let rate = rate.unwrap_or_default();
    format!(
        "{start}: {}, running: {}, queued: {}\n{rate}{}{}",
        places(gate.places),
        gate.holder_count,
        gate.waiter_count,
        members("HOLDS FOR", &gate.holders, gate.holder_count),
        members("WAITS FOR", &gate.waiters, gate.waiter_count),
    )
}

fn members(head: &str, members: &[GateMember], count: u64) -> String {
    if members.is_empty() {
        return String::new();
    }
    let mut rows = vec![cells([head, "WORKFLOW", "ACTIVITY", "PRIORITY", "RUN"])];
    rows.extend(members.iter().map(|member| {
        let [workflow, activity] = [&member.workflow_id, &member.activity_id]
            .map(|id| if id.is_empty() { "-" } else { id.as_str() });
        let age = rough(Duration::from_secs(member.seconds));
        // A holder that claimed its place never stood in line.
        let priority = if member.priority == 0 { "-".into() } else { member.priority.to_string() };
        cells([&age, workflow, activity, &priority, &member.run_id])
    }));
    format!("\n{}{}", table(&rows), rest(count, members.len()))
}

/// A line for those of `count` that a table does not show.
fn rest(count: u64, shown: usize) -> String {
    match count.saturating_sub(shown as u64) {
        0 => String::new(),
        rest => format!("and {rest} more\n"),
    }
}
