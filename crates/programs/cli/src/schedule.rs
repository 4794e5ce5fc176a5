//! `everspan schedule`. Flags are those of `temporal schedule`.

mod actions;
mod definition;
mod describe;

use clap::{Args, Subcommand};
use everspan_proto::{
    common::{Memo, Payload, SearchAttributes},
    workflowservice as api,
};
use uuid::Uuid;

use crate::{
    api_client::{
        self, ApiCommandArgs,
        error::Result,
        flags::not_blank,
        input::{self, json_pair},
        printer,
        session::Session,
    },
    namespace_file,
};
use definition::DefinitionFlags;

/// Flags of `everspan schedule`.
pub(crate) type ScheduleArgs = ApiCommandArgs<ScheduleCommand>;

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Create a schedule, and show its next times
    Create(CreateFlags),
    /// List schedules
    List(describe::ListFlags),
    /// Show a schedule, its next times and its recent runs
    Describe(ScheduleFlag),
    /// Replace a schedule. Omitted flags return to their defaults, except the workflow ID and the schedule's state
    Update(UpdateFlags),
    /// Pause or resume a schedule
    Toggle(actions::ToggleFlags),
    /// Start the schedule's workflow now
    Trigger(actions::TriggerFlags),
    /// Start the workflow for each of the schedule's times in a range
    Backfill(actions::BackfillFlags),
    /// Delete a schedule. Its running workflows continue
    Delete(ScheduleFlag),
}

#[derive(Debug, Args)]
pub(crate) struct ScheduleFlag {
    /// Schedule ID
    #[arg(long, short = 's', value_name = "ID", value_parser = not_blank)]
    schedule_id: String,
}

#[derive(Debug, Args)]
pub(crate) struct UpdateFlags {
    #[command(flatten)]
    id: ScheduleFlag,
    #[command(flatten)]
    definition: DefinitionFlags,
}

#[derive(Debug, Args)]
pub(crate) struct CreateFlags {
    #[command(flatten)]
    schedule: UpdateFlags,
    /// An entry of the schedule's own memo. Repeatable
    #[arg(long, value_name = "KEY=JSON", value_parser = json_pair)]
    schedule_memo: Vec<(String, Payload)>,
    /// A search attribute of the schedule itself. Repeatable
    #[arg(long, value_name = "KEY=JSON", value_parser = json_pair)]
    schedule_search_attribute: Vec<(String, Payload)>,
}

/// Runs the command.
pub(crate) fn run(args: &ScheduleArgs) -> Result<()> {
    api_client::run(&args.common, async |session| match &args.command {
        ScheduleCommand::Create(flags) => create(session, flags).await,
        ScheduleCommand::List(flags) => describe::list(session, flags).await,
        ScheduleCommand::Describe(ScheduleFlag { schedule_id: id }) => {
            describe::print(&session.out, id, session.describe_schedule(id).await?)
        }
        ScheduleCommand::Update(flags) => update(session, flags).await,
        ScheduleCommand::Toggle(flags) => actions::toggle(session, flags).await,
        ScheduleCommand::Trigger(flags) => actions::trigger(session, flags).await,
        ScheduleCommand::Backfill(flags) => actions::backfill(session, flags).await,
        ScheduleCommand::Delete(flag) => actions::delete(session, &flag.schedule_id).await,
    })
}

async fn create(session: &Session<'_>, flags: &CreateFlags) -> Result<()> {
    let id = &flags.schedule.id.schedule_id;
    let request = api::CreateScheduleRequest {
        namespace: session.namespace(),
        schedule_id: id.clone(),
        schedule: Some(flags.schedule.definition.schedule()?),
        initial_patch: None,
        identity: session.identity(),
        request_id: Uuid::new_v4().to_string(),
        memo: input::fields(&flags.schedule_memo).map(|fields| Memo { fields }),
        search_attributes: input::fields(&flags.schedule_search_attribute)
            .map(|indexed_fields| SearchAttributes { indexed_fields }),
    };
    session.call(&request).await?;
    print_changed(session, id, session.describe_schedule(id).await?)
}

async fn update(session: &Session<'_>, flags: &UpdateFlags) -> Result<()> {
    let (id, new) = (&flags.id.schedule_id, flags.definition.schedule()?);
    let before = session.describe_schedule(id).await?;
    session
        .update_schedule(id, |old| api::UpdateScheduleRequest {
            schedule: Some(
                flags.definition.keep_state(new.clone(), old.schedule.unwrap_or_default()),
            ),
            ..Default::default()
        })
        .await?;
    let after = session.describe_schedule(id).await?;
    // The update replaces the whole definition, so an omitted flag removes something. Standard output has the result.
    for line in namespace_file::schedule_differences(id, before, after.clone()) {
        printer::warn(&line);
    }
    print_changed(session, id, after)
}

/// Prints a schedule that was just created or updated, and warns if it will never run by itself.
fn print_changed(
    session: &Session<'_>,
    id: &str,
    described: api::DescribeScheduleResponse,
) -> Result<()> {
    if described.info.as_ref().is_none_or(|info| info.future_action_times.is_empty()) {
        printer::warn(&format!(
            "the schedule {id} has no future time, so it runs only when it is triggered"
        ));
    }
    describe::print(&session.out, id, described)
}
