//! `everspan namespace`: manages namespaces. Flags and JSON fields are those of
//! `temporal operator namespace`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use everspan_admin_api::GetClusterRequest;
use everspan_api_json::output::message_to_json;
use everspan_client::{
    connect::{Client, NodeArgs, pair, user_message},
    output::{cells, table},
    terminal::escape,
};
use everspan_proto::{
    enums::ArchivalState,
    namespace::{NamespaceConfig, NamespaceInfo, UpdateNamespaceInfo},
    operatorservice::{DeleteNamespaceRequest, operator_service_client::OperatorServiceClient},
    workflowservice as api,
};
use everspan_rpcs::counts::NamespaceContents;
use everspan_types::{
    duration, expected_duration, link_template,
    retention::{
        COMPLETED_KEY, COMPLETED_OFF, CONFIRMED_FEATURE, RETENTION_HINT, Retention, parse_completed,
    },
};
use tonic::{Code, metadata::MetadataValue};

use crate::{
    api_client::{
        codec::CodecFlags,
        flags::{CommonFlags, without_color},
    },
    confirm::CommandTarget,
    namespace::{NamespaceFlag, not_blank, without_default},
    namespace_file,
    output::OutputFlags,
    plural::pluralize,
    retention::{ApiClient, Counter, RETENTION_DEFAULT, expired_runs, periods},
};

/// Longest wait to learn whether a server is Everspan.
const SERVER_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Flags of `everspan namespace`.
#[derive(Debug, Args)]
pub(crate) struct ManageNamespacesArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    output: OutputFlags,
    #[arg(long, value_parser = without_color, hide = true, global = true)]
    color: Option<String>,
    #[command(subcommand)]
    command: GroupCommand,
}

#[derive(Debug, Subcommand)]
enum GroupCommand {
    #[command(flatten)]
    Manage(NamespaceCommand),
    /// Print a namespace's settings, limits, schedules and notifications as a file for `everspan apply`
    Export {
        #[command(flatten)]
        target: NamespaceTarget,
        #[command(flatten)]
        codec: CodecFlags,
    },
}

#[derive(Debug, Subcommand)]
enum NamespaceCommand {
    /// Create a namespace
    #[command(mut_arg("namespace", without_default))]
    Create {
        #[command(flatten)]
        target: NamespaceTarget,
        #[command(flatten)]
        settings: SettingFlags,
    },
    /// List the namespaces that you can access
    List,
    /// Show a namespace's settings
    Describe(NamespaceTarget),
    /// Change the given settings of a namespace. Asks before shortening a retention period
    #[command(mut_arg("namespace", without_default))]
    #[command(mut_group("settings", |group: ArgGroup| group.required(true)))]
    Update {
        #[command(flatten)]
        target: NamespaceTarget,
        #[command(flatten)]
        settings: SettingFlags,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
    /// Delete a namespace with all its workflows. Counts them, and asks
    #[command(mut_arg("namespace", without_default))]
    Delete {
        #[command(flatten)]
        target: NamespaceTarget,
        /// Do not ask for confirmation
        #[arg(long, short = 'y')]
        yes: bool,
    },
}

#[derive(Debug, Args)]
struct NamespaceTarget {
    /// The same as --namespace
    #[arg(value_name = "NAME", value_parser = not_blank, conflicts_with = "namespace")]
    name: Option<String>,
    #[command(flatten)]
    flag: NamespaceFlag,
}

impl NamespaceTarget {
    fn name_or_default(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.flag.name())
    }

    /// A change never falls back to the `default` namespace.
    fn name_or_exit(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.flag.name_or_exit())
    }
}

// The API reads an empty text as "unchanged", so these flags reject one.
#[derive(Debug, Args)]
#[group(id = "settings", multiple = true)]
struct SettingFlags {
    /// How long to keep closed runs, with a unit, such as 36h or 30d. A new namespace's default is 3d
    #[arg(long, value_name = "TIME", value_parser = retention_flag)]
    retention: Option<Duration>,
    /// A shorter retention for runs that completed or continued as new. `off` removes it
    #[arg(long, value_name = "TIME", value_parser = completed_entry)]
    retention_completed: Option<String>,
    /// What the namespace is for
    #[arg(long, value_name = "TEXT", value_parser = not_blank)]
    description: Option<String>,
    /// The owner's email address
    #[arg(long, value_name = "ADDRESS", value_parser = not_blank)]
    email: Option<String>,
    /// Set a custom metadata entry. Repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    data: Vec<(String, String)>,
    /// Link runs to an address, such as `logs=https://logs.example/?q={workflow_id}`. `NAME=` removes one. Repeatable
    #[arg(long, value_name = "NAME=URL", value_parser = link_entry)]
    link: Vec<(String, String)>,
    /// Report open runs of a type as overdue after this time, such as `Order=30m`. `TYPE=` removes one. Repeatable
    #[arg(long, value_name = "TYPE=TIME", value_parser = duration_entry)]
    expected_duration: Vec<(String, String)>,
    /// Archive the histories of closed runs
    #[arg(long, value_name = "STATE", ignore_case = true)]
    history_archival_state: Option<ArchivalSwitch>,
    /// Where to archive histories
    #[arg(long, value_name = "URI", value_parser = not_blank)]
    history_uri: Option<String>,
    /// Archive the searchable tables of closed runs
    #[arg(long, value_name = "STATE", ignore_case = true)]
    visibility_archival_state: Option<ArchivalSwitch>,
    /// Where to archive the tables
    #[arg(long, value_name = "URI", value_parser = not_blank)]
    visibility_uri: Option<String>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ArchivalSwitch {
    Enabled,
    Disabled,
}

fn retention_flag(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|_| RETENTION_HINT.to_owned())
}

/// The entry is stored as text, so it must be in a form that earlier releases read too.
fn completed_entry(text: &str) -> Result<String, String> {
    let completed = parse_completed(text).map_err(|error| error.to_string())?;
    Ok(match duration::nanos(text, duration::DurationSyntax::Days) {
        Ok(_) => text.to_owned(),
        Err(_) => Retention { completed, ..Retention::default() }.completed_entry(),
    })
}

/// The entry of the namespace's data that sets or removes a link.
fn link_entry(text: &str) -> Result<(String, String), String> {
    let (name, template) = text.split_once('=').ok_or("expected NAME=URL")?;
    if !template.is_empty() {
        link_template::check(name, template).map_err(|error| error.to_string())?;
    }
    Ok((link_template::key(name), template.to_owned()))
}

/// The entry of the namespace's data that sets or removes an expected duration.
fn duration_entry(text: &str) -> Result<(String, String), String> {
    let (workflow_type, time) = text.rsplit_once('=').ok_or("expected TYPE=TIME")?;
    let expected = (!time.is_empty())
        .then(|| expected_duration::parse(workflow_type, time))
        .transpose()
        .map_err(|error| error.to_string())?;
    Ok((expected_duration::key(workflow_type), expected.map(duration::compact).unwrap_or_default()))
}

impl SettingFlags {
    /// Other servers would store the retention of completed runs without applying it.
    async fn check_supported(&self, admin: &mut Client) -> Result<(), String> {
        if self.info().data.get(COMPLETED_KEY).is_none_or(|text| text == COMPLETED_OFF) {
            return Ok(());
        }
        let reply = admin.get_cluster(GetClusterRequest { allow_single_node: true });
        match tokio::time::timeout(SERVER_CHECK_TIMEOUT, reply).await {
            Ok(Err(status)) if status.code() == Code::Unimplemented => {
                Err("this server does not support a retention for completed runs".into())
            }
            // A tenant may not read the cluster's state. Only Everspan denies that request.
            _ => Ok(()),
        }
    }

    fn info(&self) -> UpdateNamespaceInfo {
        let completed =
            self.retention_completed.clone().map(|text| (COMPLETED_KEY.to_owned(), text));
        UpdateNamespaceInfo {
            description: self.description.clone().unwrap_or_default(),
            owner_email: self.email.clone().unwrap_or_default(),
            data: self
                .data
                .iter()
                .chain(&self.link)
                .chain(&self.expected_duration)
                .cloned()
                .chain(completed)
                .collect(),
            ..Default::default()
        }
    }

    fn config(&self, default_retention: Option<Duration>) -> Result<NamespaceConfig, String> {
        let state = |switch| match switch {
            None => ArchivalState::Unspecified,
            Some(ArchivalSwitch::Enabled) => ArchivalState::Enabled,
            Some(ArchivalSwitch::Disabled) => ArchivalState::Disabled,
        };
        let retention = self.retention.or(default_retention).map(prost_types::Duration::try_from);
        Ok(NamespaceConfig {
            workflow_execution_retention_ttl: retention.transpose().map_err(|e| e.to_string())?,
            history_archival_state: state(self.history_archival_state).into(),
            history_archival_uri: self.history_uri.clone().unwrap_or_default(),
            visibility_archival_state: state(self.visibility_archival_state).into(),
            visibility_archival_uri: self.visibility_uri.clone().unwrap_or_default(),
            ..Default::default()
        })
    }

    fn registration(&self, name: &str) -> Result<api::RegisterNamespaceRequest, String> {
        let (info, config) = (self.info(), self.config(Some(RETENTION_DEFAULT))?);
        Ok(api::RegisterNamespaceRequest {
            namespace: name.to_owned(),
            description: info.description,
            owner_email: info.owner_email,
            data: info.data,
            workflow_execution_retention_period: config.workflow_execution_retention_ttl,
            history_archival_state: config.history_archival_state,
            history_archival_uri: config.history_archival_uri,
            visibility_archival_state: config.visibility_archival_state,
            visibility_archival_uri: config.visibility_archival_uri,
            ..Default::default()
        })
    }

    fn update(&self, name: &str) -> Result<api::UpdateNamespaceRequest, String> {
        Ok(api::UpdateNamespaceRequest {
            namespace: name.to_owned(),
            update_info: Some(self.info()),
            config: Some(self.config(None)?),
            ..Default::default()
        })
    }
}

/// Runs the command.
pub(crate) fn run(args: &ManageNamespacesArgs) -> Result<(), String> {
    match &args.command {
        GroupCommand::Manage(command) => args.node.run(manage(args, command)),
        GroupCommand::Export { target, codec } => {
            let flags = CommonFlags::of(args.node.clone(), args.output, codec.clone());
            namespace_file::export(&flags, target.name_or_default())
                .map_err(|error| error.to_string())
        }
    }
}

async fn manage(args: &ManageNamespacesArgs, command: &NamespaceCommand) -> Result<(), String> {
    let connection = args.node.connection(false).await.map_err(|e| e.to_string())?;
    let client = &mut ApiClient::new(connection.clone()).max_decoding_message_size(usize::MAX);
    let admin = &mut Client::new(connection.clone());
    let counter = &Counter(connection.clone());
    let (name, title) = match command {
        NamespaceCommand::List => return list(client, args.output).await,
        NamespaceCommand::Delete { target, yes } => {
            let name = target.name_or_exit();
            let id = describe(client, &name).await?.namespace_info.unwrap_or_default().id;
            let action = deletion(counter, &name).await;
            CommandTarget::cluster(admin, &args.node)
                .await
                .namespace(&name)
                .confirm(&action, *yes)?;
            // By its ID, since another namespace may have taken the name during the question.
            let request = DeleteNamespaceRequest { namespace_id: id, ..Default::default() };
            let mut operator = OperatorServiceClient::new(connection);
            operator.delete_namespace(request).await.map_err(user_message)?;
            let text = || {
                format!(
                    "Deleted the namespace {}. Its runs are removed in the background\n",
                    escape(&name)
                )
            };
            return args.output.show(&serde_json::json!({ "deletedNamespace": name }), text);
        }
        NamespaceCommand::Describe(target) => (target.name_or_default(), ""),
        NamespaceCommand::Create { target, settings } => {
            let name = target.name_or_exit();
            settings.check_supported(admin).await?;
            client.register_namespace(settings.registration(&name)?).await.map_err(user_message)?;
            (name, "Created the namespace.\n")
        }
        NamespaceCommand::Update { target, settings, yes } => {
            let name = target.name_or_exit();
            settings.check_supported(admin).await?;
            let mut request = tonic::Request::new(settings.update(&name)?);
            if let Some(action) = retention_effect(client, counter, &name, settings, *yes).await? {
                let cluster = CommandTarget::cluster(admin, &args.node).await;
                cluster.namespace(&name).confirm(&action, *yes)?;
                let feature = MetadataValue::from_static(CONFIRMED_FEATURE);
                request.metadata_mut().insert("supported-features", feature);
            }
            client.update_namespace(request).await.map_err(user_message)?;
            (name, "Updated the namespace.\n")
        }
    };
    let found = describe(client, &name).await.map_err(|error| format!("{title}{error}"))?;
    args.output.show(&to_json(&found)?, || format!("{title}{}", details(found)))
}

async fn describe(
    client: &mut ApiClient,
    name: &str,
) -> Result<api::DescribeNamespaceResponse, String> {
    let request = api::DescribeNamespaceRequest { namespace: name.into(), ..Default::default() };
    Ok(client.describe_namespace(request).await.map_err(user_message)?.into_inner())
}

/// What the user must confirm, if the settings shorten a retention period. `yes` also confirms the present one, which
/// another client may have shortened within the last day.
async fn retention_effect(
    client: &mut ApiClient,
    counter: &Counter,
    name: &str,
    settings: &SettingFlags,
    yes: bool,
) -> Result<Option<String>, String> {
    let entry = settings.info().data.remove(COMPLETED_KEY);
    if settings.retention.is_none() && entry.is_none() {
        return Ok(None);
    }
    let old = Retention::from_description(&describe(client, name).await?);
    let new =
        old.with_update(settings.retention, entry.as_ref()).map_err(|error| error.to_string())?;
    let change = match periods(new) {
        to if new.is_shorter_than(old) => {
            format!("Change the retention from {} to {to}", periods(old))
        }
        to if yes && new == old => format!("Confirm the retention of {to}"),
        _ => return Ok(None),
    };
    Ok(Some(format!("{change}, and delete {}", expired_runs(counter, name, new).await)))
}

/// What the user must confirm before a namespace is deleted. A count that fails does not prevent that.
async fn deletion(counter: &Counter, name: &str) -> String {
    match NamespaceContents::count(counter, name).await {
        Some(NamespaceContents { runs, open_runs, schedules }) => {
            let (runs, schedules) = (pluralize(runs, "run"), pluralize(schedules, "schedule"));
            format!("Permanently delete {runs} ({open_runs} open), {schedules} and everything else")
        }
        None => "Permanently delete an unknown number of runs, and everything else".into(),
    }
}

async fn list(client: &mut ApiClient, output: OutputFlags) -> Result<(), String> {
    let (mut request, mut all) = (api::ListNamespacesRequest::default(), Vec::new());
    loop {
        let page =
            client.list_namespaces(request.clone()).await.map_err(user_message)?.into_inner();
        all.extend(page.namespaces);
        if page.next_page_token.is_empty() {
            break;
        }
        request.next_page_token = page.next_page_token;
    }
    let json = all.iter().map(to_json).collect::<Result<Vec<_>, _>>()?;
    let mut rows = vec![cells(["NAME", "STATE", "RETENTION", "DESCRIPTION"])];
    for found in all {
        let kept = periods(Retention::from_description(&found));
        let info = found.namespace_info.unwrap_or_default();
        rows.push(cells([&info.name, &state(&info), &kept, &info.description]));
    }
    output.show(&json, || table(&rows))
}

fn to_json(found: &api::DescribeNamespaceResponse) -> Result<serde_json::Value, String> {
    let json = message_to_json(found, false).and_then(|json| serde_json::from_str(&json));
    json.map_err(|error| format!("cannot write JSON: {error}"))
}

fn details(found: api::DescribeNamespaceResponse) -> String {
    let retention = Retention::from_description(&found);
    let (info, config) =
        (found.namespace_info.unwrap_or_default(), found.config.unwrap_or_default());
    let archival = |state| if state == ArchivalState::Enabled { "enabled" } else { "disabled" };
    let mut rows = vec![
        cells(["Name", &info.name]),
        cells(["ID", &info.id]),
        cells(["State", &state(&info)]),
        cells(["Description", &info.description]),
        cells(["Owner", &info.owner_email]),
        cells(["Retention", &periods(retention)]),
        cells(["History archival", archival(config.history_archival_state())]),
        cells(["History URI", &config.history_archival_uri]),
        cells(["Visibility archival", archival(config.visibility_archival_state())]),
        cells(["Visibility URI", &config.visibility_archival_uri]),
    ];
    rows.retain(|row| !row[1].is_empty());
    let mut data = Vec::from_iter(&info.data);
    data.retain(|(key, _)| *key != COMPLETED_KEY);
    data.sort();
    rows.extend(data.into_iter().map(|(key, value)| {
        let (label, name) = match (link_template::name_of(key), expected_duration::type_of(key)) {
            (Some(name), _) => ("Link", name),
            (_, Some(name)) => ("Expected duration", name),
            _ => ("Data", key.as_str()),
        };
        cells([label, &format!("{name}={value}")])
    }));
    table(&rows)
}

fn state(info: &NamespaceInfo) -> String {
    let name = info.state().as_str_name().trim_start_matches("NAMESPACE_STATE_");
    name.to_ascii_lowercase().replace('_', "-")
}
