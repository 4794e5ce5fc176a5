//! `everspan limits concurrency`: limits on how many activities or workflows run at a time, or start per period.

mod text;

use std::{str::FromStr, time::Duration};

use clap::{Args, Subcommand, ValueEnum};
use everspan_admin_api::{
    ConcurrencyLimit, ConcurrencyOverride, ConcurrencyScope, DescribeConcurrencyLimitRequest,
    ListConcurrencyLimitsRequest, RateOverride, RemoveConcurrencyLimitRequest,
    SetConcurrencyLimitRequest, StartRate,
};
use everspan_client::{
    connect::{Client, NodeArgs, connection_failure, user_message},
    terminal::escape,
};
use everspan_types::concurrency::{PermitCount, StartRates};
use tokio::time::Instant;
use tonic::{Response, Status};

use crate::confirm::CommandTarget;
use crate::namespace::NamespaceFlag;
use crate::output::OutputFlags;

/// How long a command waits until a new limit has counted what runs.
const COUNTING_TIMEOUT: Duration = Duration::from_secs(600);
const COUNTING_POLL_INTERVAL: Duration = Duration::from_secs(1);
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
    /// List the limits, with their numbers of admitted and queued executions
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
        /// Do not ask before `--keep newest` terminates existing runs
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Set different permits or rates for specific keys
    #[command(group(clap::ArgGroup::new("values").required(true).multiple(true).args(["places", "rate"])))]
    Override {
        #[command(flatten)]
        limit: LimitName,
        /// The fairness key, or the search attribute's value; repeatable
        #[arg(long, value_name = "KEY", required = true)]
        key: Vec<String>,
        /// A number, "unlimited", or "default" to remove the override
        #[arg(long = "permits", visible_alias = "places", value_name = "N")]
        places: Option<OverrideFlag<PermitCount>>,
        /// Starts per period, which replace all rates of the limit; repeatable. Or "unlimited", or "default" to remove
        /// the override
        #[arg(long, value_name = "N/PERIOD")]
        rate: Vec<OverrideFlag<StartRates>>,
        /// Reason to record with the limit
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Remove a limit with its rate and overrides, which releases the work in its queue
    Remove {
        #[command(flatten)]
        limit: LimitName,
    },
    /// Show a limit with its busiest keys, or the admitted and queued executions of one key
    Show {
        #[command(flatten)]
        limit: LimitName,
        /// The fairness key, or the search attribute's value
        #[arg(long, value_name = "KEY")]
        key: Option<String>,
        /// Maximum number of keys, admitted executions and queued executions to show
        #[arg(long, value_name = "N", default_value_t = 20)]
        #[arg(value_parser = clap::value_parser!(u32).range(1..=1_000))]
        rows: u32,
    },
}

/// What `set` changes.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct LimitSettingFlags {
    /// Maximum concurrent executions, per key if the limit has keys. 0 blocks all new ones. With "unlimited",
    /// a key has no maximum unless you set one with `everspan limits concurrency override`
    #[arg(long = "permits", visible_alias = "places", value_name = "N")]
    places: Option<PermitCount>,
    /// Maximum starts per period, such as 100/1m, per key if the limit has keys. Repeat it for several rates. They
    /// replace all earlier ones, and "unlimited" removes them
    #[arg(long, value_name = "N/PERIOD", value_parser = rates_flag)]
    rate: Vec<StartRates>,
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

fn rates_flag(text: &str) -> Result<StartRates, String> {
    text.parse().map_err(|error| format!("{error}. To remove a rate, use \"unlimited\""))
}

/// Combines the values of a repeated `--rate`.
fn combine_rates(given: &[StartRates]) -> Result<StartRates, String> {
    if given.len() > 1 && given.iter().any(|rates| rates.is_empty()) {
        return Err("--rate unlimited cannot be combined with another --rate".into());
    }
    let rates = given.iter().flat_map(|rates| rates.iter().copied());
    StartRates::new(rates).map_err(|error| error.to_string())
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

/// The permits or rates of a key. None removes its override.
#[derive(Clone, Debug)]
struct OverrideFlag<T>(Option<T>);

impl<T: FromStr<Err = everspan_types::Error>> FromStr for OverrideFlag<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let value = (text != "default").then(|| text.parse()).transpose();
        value.map(Self).map_err(|error| format!("{error}. To remove an override, use \"default\""))
    }
}

/// Adds the overrides of these keys to a request.
fn add_overrides(
    request: &mut SetConcurrencyLimitRequest,
    keys: &[String],
    permits: Option<&OverrideFlag<PermitCount>>,
    rates: &[OverrideFlag<StartRates>],
) -> Result<(), String> {
    match permits {
        None => {}
        Some(OverrideFlag(None)) => request.remove_overrides = keys.to_vec(),
        Some(OverrideFlag(Some(permits))) => {
            let own =
                |key: &String| ConcurrencyOverride { key: key.clone(), places: permits.count() };
            request.overrides = keys.iter().map(own).collect();
        }
    }
    match rates {
        [] => {}
        [OverrideFlag(None)] => request.remove_rate_overrides = keys.to_vec(),
        _ => {
            let given: Option<Vec<_>> = rates.iter().map(|flag| flag.0.clone()).collect();
            let given = given.ok_or("--rate default cannot be combined with another --rate")?;
            let rates = StartRate::all(&combine_rates(&given)?);
            let own = |key: &String| RateOverride { key: key.clone(), rates: rates.clone() };
            request.rate_overrides = keys.iter().map(own).collect();
        }
    }
    Ok(())
}

fn list_request(namespace: &str) -> ListConcurrencyLimitsRequest {
    ListConcurrencyLimitsRequest { namespace: namespace.to_owned(), ..Default::default() }
}

/// The limit that a request changes, if it exists.
async fn current_limit(
    client: &mut Client,
    change: &SetConcurrencyLimitRequest,
) -> Result<Option<ConcurrencyLimit>, String> {
    let request = list_request(&change.namespace);
    let found =
        call_with_retries(async || client.list_concurrency_limits(request.clone()).await).await;
    let found = found.map_err(user_message)?;
    let is_meant =
        |limit: &ConcurrencyLimit| limit.number == change.number || limit.scope == change.scope;
    Ok(found.limits.into_iter().find(is_meant))
}

/// The action to confirm, if the change enables debounce and that would terminate existing runs.
async fn replacement(
    client: &mut Client,
    change: &SetConcurrencyLimitRequest,
    old: Option<&ConcurrencyLimit>,
) -> Result<Option<String>, String> {
    let is_enabled = change.keep_newest == Some(true) && old.is_none_or(|old| !old.keep_newest);
    let scope = old.map_or(&change.scope, |old| &old.scope).clone().unwrap_or_default();
    // The change itself reports a limit that does not exist.
    let Some(described) = scope.read().ok().filter(|_| is_enabled) else { return Ok(None) };
    let request = ListConcurrencyLimitsRequest {
        count_replaced: Some(scope),
        ..list_request(&change.namespace)
    };
    let found =
        call_with_retries(async || client.list_concurrency_limits(request.clone()).await).await;
    let limit = if old.is_some() { "the limit" } else { "a new limit" };
    let action = found.map_err(user_message)?.replacement();
    Ok(action
        .map(|action| format!("{action}, to keep only the newest under {limit} on {described},")))
}

/// Runs the command.
pub(super) async fn run(
    mut client: Client,
    args: &ConcurrencyArgs,
    node: &NodeArgs,
    output: OutputFlags,
) -> Result<(), String> {
    let namespace = args.namespace.name();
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
            let request = ListConcurrencyLimitsRequest {
                include_usage: true,
                include_pauses: true,
                ..list_request(&namespace)
            };
            let found = client.list_concurrency_limits(request).await.map_err(user_message)?;
            let limits = found.into_inner().limits;
            return output.show(&limits, || text::format_list(&args.namespace.name(), &limits));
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
            if gone.pause.is_some() {
                eprintln!("The work stays paused until `everspan resume`");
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
            return output.show(&found, || text::format_description(&found));
        }
        ConcurrencyCommand::Set { limit, settings, reason, .. } => {
            let request = SetConcurrencyLimitRequest {
                places: settings.places.and_then(PermitCount::count),
                unlimited: settings.places == Some(PermitCount::Unlimited),
                keep_newest: settings.keep.map(|keep| keep == KeepFlag::Newest),
                ..change(limit, reason)?
            };
            match settings.rate.as_slice() {
                [] => request,
                rates => request.with_rates(&combine_rates(rates)?),
            }
        }
        ConcurrencyCommand::Override { limit, key, places, rate, reason } => {
            let mut request = change(limit, reason)?;
            add_overrides(&mut request, key, places.as_ref(), rate)?;
            request
        }
    };
    let old = current_limit(&mut client, &request).await?;
    if let ConcurrencyCommand::Set { yes, .. } = &args.command
        && let Some(action) = replacement(&mut client, &request, old.as_ref()).await?
    {
        CommandTarget::address(node).namespace(&request.namespace).confirm(&action, *yes)?;
    }
    let limit =
        call_with_retries(async || client.set_concurrency_limit(request.clone()).await).await;
    let mut limit = limit.map_err(user_message)?;
    let has_all_types =
        |scope: &ConcurrencyScope| !scope.counts_activities() && scope.workflow_type.is_empty();
    if let ConcurrencyCommand::Set { settings, .. } = &args.command
        && limit.scope.as_ref().is_some_and(has_all_types)
    {
        settings.warn_of_all_types();
    }
    let (number, until) = (limit.number, Instant::now() + COUNTING_TIMEOUT);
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
        tokio::time::sleep(COUNTING_POLL_INTERVAL).await;
        let request = list_request(&args.namespace.name());
        let all = client.list_concurrency_limits(request).await.map_err(user_message)?.into_inner();
        let found = all.limits.into_iter().find(|limit| limit.number == number);
        limit = found.ok_or_else(|| format!("limit {number} was removed meanwhile"))?;
    }
    let keys = match &args.command {
        ConcurrencyCommand::Override { key, .. } => key.as_slice(),
        _ => &[],
    };
    let change = text::change(old.as_ref(), &limit, keys);
    output.show(&limit, || change + &text::summary(&limit) + &text::overrides(&limit))
}

/// Makes an idempotent call, and repeats it if its connection breaks.
async fn call_with_retries<T>(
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
