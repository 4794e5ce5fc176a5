//! `everspan limits`: limits of single namespaces.

mod concurrency;
pub(crate) mod sizes;

use std::str::FromStr;

use clap::{Args, Subcommand};
use everspan_admin_api::{
    Limits, ListNamespaceLimitsRequest, NamespaceLimits, SetNamespaceLimitsRequest,
};
use everspan_types::amount::{self, rough_size};

use everspan_client::connect::{NodeArgs, user_message};
use everspan_client::output::{cells, table};

use crate::namespace::{NamespaceFlag, without_default};
use crate::output::OutputFlags;

const LIST_HELP: &str = "Show only this namespace, even if it has no quotas of its own";

/// Flags of `everspan limits`.
#[derive(Debug, Args)]
pub(crate) struct LimitsArgs {
    /// Which node to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: LimitsCommand,
}

/// The subcommands of `everspan limits`.
#[derive(Debug, Subcommand)]
pub(crate) enum LimitsCommand {
    /// Set a namespace's quotas and size limits. Each is a number, or "default" for the configured value. A quota can be
    /// "none". Omitted ones are unchanged
    #[command(mut_arg("namespace", without_default))]
    Set {
        #[command(flatten)]
        namespace: NamespaceFlag,
        /// The limits.
        #[command(flatten)]
        limits: LimitFlags,
        /// Lower size limits without confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// List the namespaces that have their own quotas, and their usage
    #[command(mut_arg("namespace", |flag| flag.help(LIST_HELP)))]
    List {
        #[command(flatten)]
        namespace: NamespaceFlag,
    },
    /// Reset a namespace's quotas and size limits to the configured defaults
    #[command(mut_arg("namespace", without_default))]
    Clear {
        #[command(flatten)]
        namespace: NamespaceFlag,
        /// Lower size limits without confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Limit how many activities or workflows run at a time or start per period, or debounce workflows
    Concurrency(Box<concurrency::ConcurrencyArgs>),
}

/// The limits of `everspan limits set`.
#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct LimitFlags {
    /// Requests per second on each node, except lists and counts
    #[arg(long, value_name = "N")]
    pub(crate) requests: Option<Amount>,
    /// List and count requests per second on each node
    #[arg(long, value_name = "N")]
    pub(crate) lists: Option<Amount>,
    /// Concurrent long-running requests, such as polls and queries, per method and node
    #[arg(long, value_name = "N")]
    pub(crate) waiting_calls: Option<Amount>,
    /// Executions that clients start per second
    #[arg(long, value_name = "N")]
    pub(crate) starts: Option<Amount>,
    /// Number of open executions at which new starts are rejected
    #[arg(long, value_name = "N")]
    pub(crate) open: Option<Amount>,
    /// Total history size at which new starts are rejected, such as 500MB or 10GB
    #[arg(long, value_name = "SIZE")]
    pub(crate) stored_bytes: Option<Size>,
    /// Largest input or result, such as 32MiB. Requests may be twice as large
    #[arg(long, value_name = "SIZE")]
    pub(crate) payload_bytes: Option<Size>,
    /// History size at which a run is terminated, such as 1GiB
    #[arg(long, value_name = "SIZE")]
    pub(crate) history_bytes: Option<Size>,
    /// Number of events at which a run is terminated
    #[arg(long, value_name = "N")]
    pub(crate) history_events: Option<Amount>,
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &LimitsArgs) -> Result<(), String> {
    args.node.run(command(args))
}

async fn command(args: &LimitsArgs) -> Result<(), String> {
    let mut client = args
        .node
        .connect(false)
        .await
        .map_err(|e| e.to_string())?
        .max_decoding_message_size(usize::MAX);
    let (namespace, (set, reset), yes) = match &args.command {
        LimitsCommand::Concurrency(own) => {
            return concurrency::run(client, own, &args.node, args.output).await;
        }
        LimitsCommand::List { namespace } => {
            let namespace = namespace.name_or_all().unwrap_or_default();
            let found = client.list_namespace_limits(ListNamespaceLimitsRequest {
                namespace,
                include_defaults: false,
            });
            let found = found.await.map_err(user_message)?.into_inner().namespaces;
            return args.output.show(&found, || format_limits(&found));
        }
        LimitsCommand::Set { namespace, limits, yes } => (namespace, changes(limits), *yes),
        LimitsCommand::Clear { namespace, yes } => {
            let default = || Some(Amount::Default);
            let all = LimitFlags {
                requests: default(),
                lists: default(),
                waiting_calls: default(),
                starts: default(),
                open: default(),
                stored_bytes: default().map(Size),
                payload_bytes: default().map(Size),
                history_bytes: default().map(Size),
                history_events: default(),
            };
            (namespace, changes(&all), *yes)
        }
    };
    let request =
        SetNamespaceLimitsRequest { namespace: namespace.name_or_exit(), set: Some(set), reset };
    sizes::prepare(&mut client, &args.node, &request, yes).await?;
    let now = client.set_namespace_limits(request).await.map_err(user_message)?.into_inner();
    args.output.show(&now, || format_limits(std::slice::from_ref(&now)))
}

/// Returns the limits to set, and the names of limits to reset to the configuration.
fn changes(flags: &LimitFlags) -> (Limits, Vec<String>) {
    let mut reset = Vec::new();
    let mut limit = |name: &str, amount: Option<Amount>| match amount? {
        Amount::Number(number) => Some(number),
        Amount::Default => {
            reset.push(name.to_owned());
            None
        }
    };
    let set = Limits {
        requests: limit("requests", flags.requests),
        lists: limit("lists", flags.lists),
        waiting_calls: limit("waiting_calls", flags.waiting_calls),
        starts: limit("starts", flags.starts),
        open: limit("open", flags.open),
        stored_bytes: limit("stored_bytes", flags.stored_bytes.map(|Size(amount)| amount)),
        payload_bytes: limit("payload_bytes", flags.payload_bytes.map(|Size(amount)| amount)),
        history_bytes: limit("history_bytes", flags.history_bytes.map(|Size(amount)| amount)),
        history_events: limit("history_events", flags.history_events),
    };
    (set, reset)
}

fn format_limits(namespaces: &[NamespaceLimits]) -> String {
    let mut rows = vec![cells([
        "NAMESPACE",
        "REQUESTS",
        "LISTS",
        "WAITING CALLS",
        "STARTS",
        "OPEN EXECUTIONS",
        "STORED BYTES",
    ])];
    rows.extend(namespaces.iter().map(|namespace| {
        let (own, in_force) =
            (namespace.own.unwrap_or_default(), namespace.in_force.unwrap_or_default());
        let limit = |own: Option<u64>, in_force: Option<u64>, shown: fn(u64) -> String| {
            let text = match own.or(in_force).unwrap_or(0) {
                0 => "none".to_owned(),
                number => shown(number),
            };
            if own.is_some() { text } else { format!("default: {text}") }
        };
        let number = |own, in_force| limit(own, in_force, |number| number.to_string());
        let open = number(own.open, in_force.open);
        let stored = limit(own.stored_bytes, in_force.stored_bytes, amount::exact_size);
        cells([
            &namespace.namespace,
            &number(own.requests, in_force.requests),
            &number(own.lists, in_force.lists),
            &number(own.waiting_calls, in_force.waiting_calls),
            &number(own.starts, in_force.starts),
            &format!("{} ({open})", namespace.open),
            &format!("{} ({stored})", rough_size(namespace.stored_bytes)),
        ])
    }));
    table(&rows) + &sizes::format_size_limits(namespaces)
}

/// A limit on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Amount {
    /// The limit of the configuration.
    Default,
    /// This number; 0: no limit.
    Number(u64),
}

impl Amount {
    fn read(text: &str, number: impl FnOnce(&str) -> Option<u64>) -> Option<Self> {
        match text {
            "default" => Some(Self::Default),
            text if amount::is_unlimited(text) => Some(Self::Number(0)),
            // Reject 0: most people would read it as the opposite of what the server does.
            text => number(text).filter(|number| *number > 0).map(Self::Number),
        }
    }
}

impl FromStr for Amount {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(text, amount::count).ok_or_else(|| {
            format!("{text:?} is neither a whole number above 0, nor \"none\" or \"default\"")
        })
    }
}

/// A limit in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size(pub(crate) Amount);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Amount::read(text, amount::size).map(Self).ok_or_else(|| {
            format!("{text:?} is neither a size such as 500MB, 1.5GB or 10Gi, nor \"none\" or \"default\"")
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn sizes_parse_with_units() {
        for (text, bytes) in [
            ("10GB", 10_000_000_000),
            ("10 gb", 10_000_000_000),
            ("1GiB", 1 << 30),
            ("5kB", 5_000),
            ("7", 7),
            ("7B", 7),
            ("none", 0),
            ("unlimited", 0),
        ] {
            assert_eq!(text.parse(), Ok(Size(Amount::Number(bytes))), "{text}");
        }
        assert_eq!("default".parse(), Ok(Size(Amount::Default)));
        for bad in ["", "0", "0GB", "GB", "-1", "1,5GB", "10XB", "99999999999TB", "ten", "1G"] {
            assert!(bad.parse::<Size>().is_err(), "{bad}");
        }
    }

    #[test]
    fn limit_amount_must_be_positive_integer() {
        assert_eq!("500".parse(), Ok(Amount::Number(500)));
        for bad in ["", "0", "-5", "1.5", "5/s", "Default"] {
            assert!(bad.parse::<Amount>().is_err(), "{bad}");
        }
    }
}
