//! `everspan notify`: webhooks and Slack messages about workflows.

use clap::Subcommand;
use everspan_admin_api::{
    AddSubscriptionRequest, AddedSubscription, ListSubscriptionsRequest, SubscriptionInfo,
    SubscriptionRequest,
};
use everspan_client::{
    connect::{Client, user_message},
    output::{cells, table},
    terminal::escape,
};
use everspan_types::remedy::namespace_flag;

use crate::{backup::progress::inform, namespace::NamespaceCommandArgs};

/// Flags of `everspan notify`.
pub(crate) type NotifyArgs = NamespaceCommandArgs<NotifyCommand>;

#[derive(Debug, Subcommand)]
pub(crate) enum NotifyCommand {
    /// Subscribe a URL to events, and print the secret that signs them
    Add {
        /// Webhook URL, or - to read it from standard input
        url: String,
        /// Comma-separated events: failed, timed-out, stuck, completed
        #[arg(long, value_name = "EVENTS", default_value = "failed,timed-out,stuck")]
        on: String,
        /// Only for workflows that match this filter, as in `workflow list`
        #[arg(long, short = 'q', value_name = "FILTER")]
        query: Option<String>,
        /// webhook or slack [default: slack for hooks.slack.com, or else webhook]
        #[arg(long)]
        format: Option<String>,
        /// Name of the subscription [default: its format]
        #[arg(long)]
        name: Option<String>,
    },
    /// List the subscriptions, with their backlogs
    List,
    /// Show a subscription's recent delivery attempts, newest first
    Deliveries {
        /// Name of the subscription
        name: String,
    },
    /// Send a test event. Exits with 1 unless the receiver accepts it
    Test {
        /// Name of the subscription
        name: String,
    },
    /// Remove a subscription and its undelivered events
    Remove {
        /// Name of the subscription
        name: String,
    },
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &NotifyArgs) -> Result<(), String> {
    args.node.run(command(args))
}

impl NotifyArgs {
    fn print(&self, value: &impl serde::Serialize, text: &str) -> Result<(), String> {
        self.output.show(value, || text.to_owned())
    }
}

async fn command(args: &NotifyArgs) -> Result<(), String> {
    let mut client = args.node.connect(false).await.map_err(|e| e.to_string())?;
    let namespace = args.namespace.name();
    match &args.command {
        NotifyCommand::Add { url, on, query, format, name } => {
            let request = AddSubscriptionRequest {
                replace: false,
                namespace,
                name: name.clone().unwrap_or_default(),
                url: read_url(url)?,
                format: format.clone().unwrap_or_default(),
                events: on.split(',').map(|event| event.trim().to_owned()).collect(),
                filter: query.clone().unwrap_or_default(),
            };
            let added = client.add_subscription(request).await.map_err(user_message)?.into_inner();
            explain(&added, &(namespace_flag(&args.namespace.name()) + &args.node.address_flag()));
            let end = if added.secret.is_empty() { "" } else { "\n" };
            args.print(&added, &format!("{}{end}", added.secret))
        }
        NotifyCommand::List => {
            let all = list(&mut client, namespace).await?;
            args.print(&all, &format_subscriptions(&all))
        }
        NotifyCommand::Deliveries { name } => {
            let found =
                list(&mut client, namespace).await?.into_iter().find(|one| one.name == *name);
            let found = found.ok_or_else(|| format!("there is no subscription {name}"))?;
            args.print(&found.deliveries, &deliveries(&found))
        }
        NotifyCommand::Test { name } => {
            let request = SubscriptionRequest { namespace, name: name.clone() };
            let sent = client.test_subscription(request).await.map_err(user_message)?.into_inner();
            args.print(
                &sent,
                &format!("{}, after {} ms\n", escape(&sent.outcome), sent.duration_ms),
            )?;
            if sent.is_accepted {
                Ok(())
            } else {
                Err("the receiver did not accept the test".into())
            }
        }
        NotifyCommand::Remove { name } => {
            let request = SubscriptionRequest { namespace, name: name.clone() };
            client.remove_subscription(request).await.map_err(user_message)?;
            args.print(&serde_json::json!({ "removed": name }), "")
        }
    }
}

fn read_url(argument: &str) -> Result<String, String> {
    if argument != "-" {
        return Ok(argument.to_owned());
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).map_err(|e| format!("standard input: {e}"))?;
    Ok(line.trim().to_owned())
}

/// Writes to standard error, so that scripts get only the secret.
fn explain(added: &AddedSubscription, flags: &str) {
    let name = added.subscription.as_ref().map_or("", |info| &info.name);
    inform(&format!(
        "Added the subscription {name}. Try it with `everspan notify test {name}{flags}`."
    ));
    if !added.has_links {
        inform("Its events have no links until the server has http.public_url.");
    }
    if !added.secret.is_empty() {
        inform("The secret is shown only once. The receiver checks signatures with it:");
    }
}

async fn list(client: &mut Client, namespace: String) -> Result<Vec<SubscriptionInfo>, String> {
    let reply =
        client.list_subscriptions(ListSubscriptionsRequest { namespace, urls: Vec::new() }).await;
    let all = reply.map_err(user_message)?.into_inner().subscriptions;
    if all.iter().any(|one| one.is_incomplete) {
        inform("Some shards did not respond, so backlogs and deliveries may be missing.");
    }
    Ok(all)
}

fn format_subscriptions(all: &[SubscriptionInfo]) -> String {
    let mut rows =
        vec![cells(["NAME", "TO", "ON", "WAITING", "DROPPED", "LAST DELIVERY", "FILTER"])];
    for one in all {
        let last = match one.pause_reason.as_str() {
            "" => one.deliveries.first().map_or("none".into(), |last| last.outcome.clone()),
            reason => format!("paused: {reason}"),
        };
        let (waiting, dropped) = (one.waiting.to_string(), one.dropped.to_string());
        rows.push(cells([
            &one.name,
            &one.origin,
            &one.events.join(","),
            &waiting,
            &dropped,
            &last,
            &one.filter,
        ]));
    }
    table(&rows)
}

fn deliveries(subscription: &SubscriptionInfo) -> String {
    let mut rows = vec![cells(["TIME", "ID", "TYPE", "EVENTS", "TOOK", "OUTCOME"])];
    for one in &subscription.deliveries {
        let (events, took) = (one.events.to_string(), format!("{} ms", one.duration_ms));
        rows.push(cells([&one.time, &one.id, &one.event_type, &events, &took, &one.outcome]));
    }
    table(&rows)
}
