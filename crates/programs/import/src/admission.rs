//! The checks that a family must pass before the migration terminates any of its runs.

use everspan_admin_api::ImportStage;

use crate::{
    duplicate_runs::DuplicateRunAction,
    error::{Error, Result, none_if_missing},
    migration::Migration,
    move_blockers,
    schedules::HeldSchedules,
    source::{Ending, Member, Source},
    steps::SourceStatus,
    unknown_fields::{self, UnknownFields},
};

impl Migration {
    /// Checks that a family may move. Returns an action if its first member is a duplicate run that ends instead of
    /// moving.
    pub(crate) async fn admit(
        &self,
        family: &[&Member],
        held: &HeldSchedules,
    ) -> Result<Option<DuplicateRunAction>> {
        let open = || family.iter().copied().filter(|one| one.on_source == SourceStatus::Open);
        self.check_blockers(open(), held)?;
        let mut replacing = Vec::new();
        for member in open() {
            match self.duplicate_run_action(member).await.map_err(|error| about(member, error))? {
                action @ (DuplicateRunAction::Merge | DuplicateRunAction::Drop) => {
                    return Ok(Some(action));
                }
                DuplicateRunAction::Replace => replacing.push(member),
                DuplicateRunAction::Move | DuplicateRunAction::Refuse(_) => {}
            }
        }
        self.check_idle(open())?;
        // A duplicate run cannot be copied while the run that it replaces is open, so its history is checked without a
        // copy.
        for member in open().filter(|_| !replacing.is_empty()) {
            self.examine(member).await.map_err(|error| about(member, error))?;
        }
        for duplicate_run in replacing {
            self.replace_by_duplicate_run(duplicate_run).await?;
        }
        Ok(None)
    }

    /// Checks the open runs among these for blockers, by their descriptions on the old server.
    pub(crate) fn check_blockers<'m>(
        &self,
        members: impl IntoIterator<Item = &'m Member>,
        held: &HeldSchedules,
    ) -> Result<()> {
        for member in members.into_iter().filter(|member| member.on_source == SourceStatus::Open) {
            let description = &member.description;
            let why = move_blockers::blocker(description)
                .or_else(|| member.distant_relative.clone())
                .or_else(|| held.blocker(description));
            why.map_or(Ok(()), |why| Err(Error::Invalid(why)))
                .and_then(|()| self.check_known(&member.unknown_fields))
                .map_err(|error| about(member, error))?;
        }
        Ok(())
    }

    /// Checks that no worker is running an activity of the open runs among these.
    pub(crate) fn check_idle<'m>(
        &self,
        members: impl IntoIterator<Item = &'m Member>,
    ) -> Result<()> {
        let mut open = members.into_iter().filter(|member| member.on_source == SourceStatus::Open);
        open.try_for_each(|member| match self.running_activity(member) {
            Some(activity_type) => Err(Error::RunningActivity {
                workflow_id: member.execution.workflow_id.clone(),
                activity_type: activity_type.to_owned(),
            }),
            None => Ok(()),
        })
    }

    pub(crate) fn running_activity<'m>(&self, member: &'m Member) -> Option<&'m str> {
        move_blockers::running_activity(&member.description, &self.options.async_activities)
    }

    /// Checks that no move to another server has ended one of these runs. Its copy here would run beside that one.
    pub(crate) async fn check_destination(&self, runs: &[(&Member, ImportStage)]) -> Result<()> {
        // This cluster may have been restored from a backup of that one.
        if runs.iter().any(|(_, stage)| *stage == ImportStage::Begun) {
            return Ok(());
        }
        let this_server = self.to.destination().await?;
        match runs
            .iter()
            .find_map(|(member, _)| Some((member, member.moved_elsewhere(this_server)?)))
        {
            Some((member, to)) => Err(Error::Invalid(format!(
                "the workflow {:?} was migrated to {to}, which is another cluster: delete its copy on {}",
                member.execution.workflow_id, this_server.address
            ))),
            None => Ok(()),
        }
    }

    /// Explains a run that is open on the old server, although it has begun here.
    pub(crate) async fn on_both_servers(&self, member: &Member) -> Result<String> {
        let new_server = Source { remote: &self.to, namespace: &self.namespace };
        let ending = none_if_missing(new_server.inspect(&member.execution, None).await)?
            .and_then(|run| run.ending);
        Ok(match ending {
            Some(Ending::Moved(_)) => format!(
                "it came from {0}, which still has its terminated run: delete the run {1} on {0}, and repeat the command",
                self.to.address(),
                member.execution.run_id
            ),
            _ => "it has resumed on the new server, but is still open on the old server".into(),
        })
    }

    pub(crate) fn check_known(&self, fields: &UnknownFields) -> Result<()> {
        if fields.is_empty() || self.options.drops_unknown_fields {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "this release does not know {}: upgrade Everspan, or pass --drop-unknown-fields",
            unknown_fields::format_fields(fields)
        )))
    }
}

/// Names the member that blocks the move of its family.
pub(crate) fn about(member: &Member, error: Error) -> Error {
    match error {
        Error::Invalid(why) => {
            let id = &member.execution.workflow_id;
            Error::Invalid(format!("the workflow {id:?} cannot be migrated: {why}"))
        }
        error => error,
    }
}
