//! `everspan import` and `everspan export`: workflows and histories to and from other servers.

mod args;
mod files;
mod tell;

use everspan_migration::{Migration, Remote, Report, Selection};

pub use args::{ExportArgs, ImportArgs};
pub(crate) use files::export;

use crate::{connect, output::say};
use tell::{Progress, told};

/// Namespace of a command that names none.
const NAMESPACE: &str = "default";
const NEW_STARTS: &str = "workflows keep beginning on the old server: \
    give their clients the new address, and repeat the command";

/// Runs `everspan import`.
///
/// # Errors
/// The message for the user.
pub(crate) fn import(args: &ImportArgs) -> Result<(), String> {
    connect::run(async {
        match &args.from.address {
            Some(_) => migrate(args).await,
            None => files::import(args).await,
        }
    })
}

async fn migrate(args: &ImportArgs) -> Result<(), String> {
    let from = args.from.node("--from")?.access(args.rate).await?;
    // Only the old server needs protection from this command.
    let to = args.to.node("--to")?.access(0).await?;
    let every = Remote::new(from.clone(), "");
    let names = match args.namespace.is_empty() {
        true => every.namespaces().await.map_err(|e| e.to_string())?,
        false => args.namespace.clone(),
    };
    let migrations: Vec<Migration> = names
        .into_iter()
        .map(|namespace| Migration {
            from: Remote::new(from.clone(), &namespace),
            to: Remote::new(to.clone(), &namespace),
            namespace,
        })
        .collect();
    for migration in &migrations {
        migration.check_servers().await.map_err(|e| e.to_string())?;
        if !args.plan {
            migration.check_roles().await.map_err(|e| e.to_string())?;
        }
    }
    let selection =
        Selection { query: args.query.clone().unwrap_or_default(), closed: args.closed };
    let progress = Progress::new(args.json);
    let mut reports: Vec<Report> = Vec::new();
    for migration in &migrations {
        let tell = |report: &Report| progress.tell(report);
        let done = if args.plan {
            migration.plan(&selection, tell).await
        } else if args.undo {
            migration.undo(&selection, tell).await
        } else {
            migration.run(&selection, tell).await
        };
        reports.push(done.map_err(|e| format!("{e}\n{}", again(args)))?);
    }
    if args.json {
        say(&(serde_json::to_string_pretty(&reports).map_err(|e| e.to_string())? + "\n"));
    } else {
        for report in &reports {
            say(&told(report, args.plan));
            schedules(report)
                .for_each(|one| say(&format!("schedule {}: {}\n", one.schedule_id, one.reason)));
        }
    }
    let refused: u64 = reports.iter().map(|report| report.refused).sum();
    match refused {
        0 if reports.iter().any(|report| report.has_new_starts) => Err(NEW_STARTS.into()),
        0 if !args.plan && reports.iter().any(|report| schedules(report).next().is_some()) => {
            Err("not all schedules have moved".into())
        }
        0 => Ok(()),
        _ if args.plan => Ok(()),
        1 => Err("1 workflow did not move".into()),
        _ => Err(format!("{refused} workflows did not move")),
    }
}

/// The schedules that need attention.
fn schedules(report: &Report) -> impl Iterator<Item = &everspan_migration::ScheduleReport> {
    report.refused_schedules.iter().chain(&report.schedule_faults)
}

/// What to do after an error.
fn again(args: &ImportArgs) -> &'static str {
    match args.plan {
        true => "nothing has changed",
        false => "repeat the command: it goes on where it stood",
    }
}
