//! `everspan pause` and `resume`: hold all work of one kind during an incident, and release it.

mod names;
mod timeouts;

use clap::Args;
use everspan_admin_api::{ConcurrencyLimit, ListStuckRequest, PauseWorkRequest, ResumeWorkRequest};
use everspan_proto::workflowservice as api;
use everspan_types::{
    concurrency::{ConcurrencyScope, StartRate},
    remedy::pause_command,
    stuck::{PAUSED_BY_RULE, StuckCause},
};
use serde_json::json;
use uuid::Uuid;

use self::timeouts::Timeouts;
use crate::{
    api_client::{
        self,
        error::{ClientError, Result},
        flags::{CommonFlags, not_blank},
        printer,
        session::Session,
    },
    plural::{counted_as, pluralize},
};

/// The work to pause or resume.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct WorkFlags {
    /// The activities of this type, on all task queues
    #[arg(long, value_name = "NAME", value_parser = not_blank)]
    activity_type: Option<String>,
    /// The activities of this task queue. Its workflow tasks continue
    #[arg(long, short = 't', value_name = "NAME", value_parser = not_blank)]
    task_queue: Option<String>,
    /// The workflows of this type that have not begun. Those that have begun continue
    #[arg(long, value_name = "NAME", value_parser = not_blank)]
    workflow_type: Option<String>,
}

impl WorkFlags {
    fn scope(&self) -> Result<ConcurrencyScope> {
        let Self { activity_type, task_queue, workflow_type } = self;
        ConcurrencyScope::of(
            task_queue.clone(),
            activity_type.clone(),
            workflow_type.clone(),
            None,
            false,
        )
        .map_err(|error| ClientError::Input(error.to_string()))
    }
}

/// Flags of `everspan pause`.
#[derive(Debug, Args)]
pub(crate) struct PauseArgs {
    #[command(flatten)]
    work: WorkFlags,
    /// Reason that `everspan stuck` and the web UI show
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    reason: Option<String>,
    #[command(flatten, next_help_heading = everspan_client::connect::HEADING)]
    common: CommonFlags,
}

/// Flags of `everspan resume`.
#[derive(Debug, Args)]
pub(crate) struct ResumeArgs {
    #[command(flatten)]
    work: WorkFlags,
    /// Start no more than this, such as 50/s, until nothing has waited for two minutes [default: all at once]
    #[arg(long, value_name = "N/PERIOD")]
    rate: Option<StartRate>,
    #[command(flatten, next_help_heading = everspan_client::connect::HEADING)]
    common: CommonFlags,
}

/// Runs `everspan pause`.
pub(crate) fn pause(args: &PauseArgs) -> Result<()> {
    api_client::run(&args.common, async |session| {
        let (out, scope) = (&session.out, args.work.scope()?);
        let request = session.with_headers(PauseWorkRequest {
            namespace: session.namespace(),
            scope: Some((&scope).into()),
            reason: args.reason.clone().unwrap_or_default(),
            identity: session.identity(),
        });
        let paused = session.admin().await?.pause_work(request).await.map_err(ClientError::Call)?;
        let limit = paused.into_inner().limit.unwrap_or_default();
        out.line(&format!("Paused the {scope}. {}", waiting_text(&limit)))?;
        if scope.counts_activities() {
            out.line("Those in a retry backoff or queued under another limit are counted when their turn comes")?;
        }
        if limit.is_counting {
            printer::warn(
                "some shards have not yet counted their waiting work, so there may be more",
            );
        }
        // The pause holds, whatever becomes of these checks.
        if waiting(&limit).unwrap_or(0) == 0 {
            match names::doubt(session, &scope).await {
                Ok(doubt) => doubt.iter().for_each(|text| printer::warn(text)),
                Err(error) => printer::warn(&format!("cannot check the name: {error}")),
            }
        }
        let timeouts = Timeouts::find(session, limit.number).await;
        match &timeouts {
            Ok(found) => found.warnings().iter().for_each(|text| printer::warn(text)),
            Err(error) => {
                printer::warn(&format!("cannot check the waiting work for timeouts: {error}"))
            }
        }
        if let Some(command) = pause_command("resume", &session.namespace(), &scope) {
            out.line(&format!("To resume: {command}{} [--rate 50/s]", session.address_flag()))?;
        }
        let timeouts = timeouts.ok().map(|found| found.to_json());
        out.json(&json!({ "waiting": waiting(&limit), "timeouts": timeouts }).to_string())
    })
}

/// Runs `everspan resume`.
pub(crate) fn resume(args: &ResumeArgs) -> Result<()> {
    api_client::run(&args.common, async |session| {
        let (out, scope) = (&session.out, args.work.scope()?);
        let request = session.with_headers(ResumeWorkRequest {
            namespace: session.namespace(),
            scope: Some((&scope).into()),
            rate: args.rate.map(Into::into),
        });
        let resumed =
            session.admin().await?.resume_work(request).await.map_err(ClientError::Call)?;
        let limit = resumed.into_inner().limit;
        if let Some(limit) = &limit {
            let pace =
                args.rate.map(|rate| format!(" at {}, until the backlog is gone", rate.in_words()));
            let count = waiting(limit)
                .map(|count| format!(". {}", counted_as(count, "was waiting", "were waiting")));
            out.line(&format!(
                "Resumed the {scope}{}{}",
                pace.unwrap_or_default(),
                count.unwrap_or_default()
            ))?;
        }
        let job_id = match scope.activity_type() {
            Some(name) => unpause_activities(session, name, args.rate).await?,
            None => None,
        };
        if limit.is_none() && job_id.is_none() {
            return Err(ClientError::Outcome(format!(
                "the {scope} are not paused. `everspan stuck{}` shows what is",
                session.target_flags()
            )));
        }
        out.json(
            &json!({ "waiting": limit.as_ref().and_then(waiting), "batchJobId": job_id })
                .to_string(),
        )
    })
}

fn waiting(limit: &ConcurrencyLimit) -> Option<u64> {
    limit.usage.map(|usage| usage.waiter_count)
}

fn waiting_text(limit: &ConcurrencyLimit) -> String {
    match waiting(limit) {
        Some(0) => "None is waiting yet".into(),
        Some(count) => counted_as(count, "is waiting", "are waiting"),
        None => "A shard did not report how many are waiting".into(),
    }
}

/// Starts a batch job for the activities of a type that a rule has paused. None if there are none.
async fn unpause_activities(
    session: &Session<'_>,
    activity_type: &str,
    rate: Option<StartRate>,
) -> Result<Option<String>> {
    let namespace = session.namespace();
    let request = ListStuckRequest { namespace: namespace.clone(), ..Default::default() };
    let stuck = session.admin().await?.list_stuck(session.with_headers(request)).await;
    let mut groups = stuck.map_err(ClientError::Call)?.into_inner().warnings;
    groups.retain(|one| {
        one.cause == StuckCause::ActivitiesPaused.name() && one.subject == activity_type
    });
    let (by_rule, by_user): (Vec<_>, Vec<_>) =
        groups.into_iter().partition(|one| one.resume_scope.is_some());
    let Some(paused) = by_rule.first() else { return Ok(None) };
    let rule_id = paused.identity.trim_start_matches(PAUSED_BY_RULE).to_owned();
    let rule = api::DescribeWorkflowRuleRequest { namespace: namespace.clone(), rule_id };
    if session.call(&rule).await.is_ok() {
        return Err(ClientError::Outcome(everspan_rpcs::batch::rule_exists_text(&rule.rule_id)));
    }
    let name = (namespace, Uuid::new_v4().to_string());
    let job = everspan_rpcs::batch::unpause_all(name, activity_type, session.identity(), rate);
    session.call_once(&job).await?;
    session.out.line(&format!(
        "Unpausing the activities that {} paused in {}, with the batch job {}",
        paused.identity,
        pluralize(paused.count, "workflow"),
        job.job_id
    ))?;
    if let Some(others) = by_user.first() {
        let workflows = pluralize(others.count, "workflow");
        printer::warn(&format!("the job also unpauses those that users paused in {workflows}"));
    }
    Ok(Some(job.job_id))
}
