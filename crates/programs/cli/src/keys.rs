//! `everspan keys`: API keys for clients.

use std::time::Duration;

use clap::{Args, Subcommand};
use everspan_admin_api::{ApiKey, CreateApiKeyRequest, ListApiKeysRequest, RevokeApiKeyRequest};

use everspan_client::connect::{NodeArgs, user_message};
use everspan_client::output::{cells, table};

use crate::backup::progress::inform;
use crate::namespace::{NamespaceFlag, without_default};
use crate::output::OutputFlags;

/// Flags of `everspan keys`.
#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    /// Which node to ask.
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) output: OutputFlags,
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: KeysCommand,
}

/// The subcommands of `everspan keys`.
#[derive(Debug, Subcommand)]
pub(crate) enum KeysCommand {
    /// Issue a key, and print it
    #[command(mut_arg("namespace", without_default))]
    Create {
        #[command(flatten)]
        namespace: NamespaceFlag,
        /// Grant the role in all namespaces
        #[arg(long, conflicts_with = "namespace")]
        all_namespaces: bool,
        /// Role: worker, read, write or admin
        #[arg(long)]
        role: String,
        /// Time until the key expires, such as 90d, 12h or 30m, or "never"
        #[arg(long, value_name = "TIME", default_value = "90d")]
        expires_in: Lifetime,
        /// What the key is for
        #[arg(long, value_name = "TEXT", default_value = "")]
        description: String,
    },
    /// List the keys, without their secrets
    List,
    /// Revoke a key on all nodes
    Revoke {
        /// ID of the key
        id: String,
    },
}

/// Runs the command.
///
/// # Errors
/// The message for the user.
pub(crate) fn run(args: &KeysArgs) -> Result<(), String> {
    args.node.run(command(args))
}

async fn command(args: &KeysArgs) -> Result<(), String> {
    let mut client = args.node.connect(false).await.map_err(|e| e.to_string())?;
    match &args.command {
        KeysCommand::Create { .. } if args.output.format() == crate::output::OutputFormat::None => {
            Err("a new key is shown only once, and --output none would discard it".into())
        }
        KeysCommand::Create { namespace, all_namespaces, role, expires_in, description } => {
            let request = CreateApiKeyRequest {
                namespace: if *all_namespaces { String::new() } else { namespace.name_or_exit() },
                role: role.clone(),
                expires_in: expires_in.0.map_or(0, |time| time.as_secs()),
                description: description.clone(),
            };
            let created = client.create_api_key(request).await.map_err(user_message)?.into_inner();
            // Print only the key to standard output, for scripts.
            if args.output.is_text() {
                eprintln!("The key is shown only once. Clients send it with --api-key or api_key:");
            }
            args.output.show(&created, || format!("{}\n", created.key))
        }
        KeysCommand::List => {
            let keys = client.list_api_keys(ListApiKeysRequest {}).await.map_err(user_message)?;
            let keys = keys.into_inner().keys;
            args.output.show(&keys, || format_keys(&keys))
        }
        KeysCommand::Revoke { id } => {
            let request = RevokeApiKeyRequest { id: id.clone() };
            client.revoke_api_key(request).await.map_err(user_message)?;
            if let Some(reason) = crate::role::refusal_reason(&mut client).await {
                inform(&format!("The key is revoked only here, because {reason}."));
            }
            args.output.show(&serde_json::json!({ "revoked": id }), String::new)
        }
    }
}

fn format_keys(keys: &[ApiKey]) -> String {
    let mut rows =
        vec![cells(["ID", "NAMESPACE", "ROLE", "CREATED", "EXPIRES", "ISSUER", "DESCRIPTION"])];
    rows.extend(keys.iter().map(|key| {
        let expires = match key.expires.as_str() {
            "" => "never".to_owned(),
            at if key.is_expired => format!("{at} (expired)"),
            at => at.to_owned(),
        };
        let namespace = if key.namespace.is_empty() { "(all)" } else { &key.namespace };
        cells([
            &key.id,
            namespace,
            &key.role,
            &key.created,
            &expires,
            &key.issuer,
            &key.description,
        ])
    }));
    table(&rows)
}

/// Validity of a key; `None`: unlimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lifetime(pub(crate) Option<Duration>);

impl std::str::FromStr for Lifetime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "never" || everspan_types::amount::is_unlimited(text) {
            return Ok(Self(None));
        }
        match everspan_types::duration::parse(text) {
            Ok(time) if time.as_secs() > 0 => Ok(Self(Some(time))),
            Ok(_) => Err("a key must be valid for at least one second".into()),
            Err(_) => Err(format!(
                "{text:?} is neither a duration such as 90d, 12h or 1h30m, nor \"never\""
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn key_lifetime_parses_units_and_rejects_invalid_values() {
        for (text, seconds) in [("90d", 7_776_000), ("1w", 604_800), ("1h30m", 5_400), ("5s", 5)] {
            let Lifetime(time) = text.parse().unwrap();
            assert_eq!(time.unwrap().as_secs(), seconds);
        }
        assert_eq!("never".parse(), Ok(Lifetime(None)));
        for bad in ["", "d", "0d", "5", "-1d", "500ms", "1M", "1ä", "999999999999999999d"] {
            assert!(bad.parse::<Lifetime>().is_err(), "{bad}");
        }
    }
}
