//! `everspan import` and `everspan export`: workflows and histories to and from other servers.

mod args;
mod destination;
mod files;
mod reports;

use everspan_import::{Migration, Remote, Report, Selection};

pub(crate) use args::{ExportArgs, ImportArgs};
pub(crate) use files::export;

use crate::{namespace, plural::pluralize};
use args::Mode;
use reports::{Progress, format_report};

const NEW_STARTS: &str = "workflows are still being started on the old server: give their clients the new address, and repeat the command";

/// Runs `everspan import`.
///
/// # Errors
/// The message for the user.
pub(crate) fn import(args: &ImportArgs) -> Result<(), String> {
    args.destination()?.run(async {
        match &args.from.address {
            Some(_) => migrate(args).await,
            None => files::import(args).await,
        }
    })
}

/// Refuses to move all namespaces from a shell that names one: either may be meant.
fn check_all_are_meant(mode: Mode) -> Result<(), String> {
    if let (Some(name), Mode::Move | Mode::Undo) = (namespace::variable(), mode) {
        return Err(format!(
            "{} is {name:?}, but without --namespace this command migrates all namespaces: add --namespace, or \
             unset the variable",
            namespace::VARIABLE
        ));
    }
    namespace::warn_of_all();
    Ok(())
}

async fn migrate(args: &ImportArgs) -> Result<(), String> {
    if args.namespace.is_empty() {
        check_all_are_meant(args.mode())?;
    }
    let from = args.source()?.access(args.rate).await.map_err(|e| e.to_string())?;
    // Only the old server needs protection from this command.
    let to = args.destination()?.access(0).await.map_err(|e| e.to_string())?;
    let every = Remote::new(from.clone(), "");
    let names = match args.namespace.is_empty() {
        true => every.namespaces().await.map_err(|e| e.to_string())?,
        false => args.namespace.clone(),
    };
    let migrations: Vec<Migration> = names
        .into_iter()
        .map(|namespace| {
            let [from, to] = [&from, &to].map(|access| Remote::new(access.clone(), &namespace));
            Migration::new(from, to, namespace, args.options())
        })
        .collect();
    let mode = args.mode();
    for migration in &migrations {
        migration.check_servers().await.map_err(|e| e.to_string())?;
        if matches!(mode, Mode::Move | Mode::Undo) {
            migration.check_roles().await.map_err(|e| e.to_string())?;
        }
    }
    let selection = Selection { query: args.query.clone().unwrap_or_default() };
    let progress = Progress::new(args.output.is_json());
    let mut reports: Vec<Report> = Vec::new();
    for migration in &migrations {
        let progress = |report: &Report| progress.print(report);
        let done = match mode {
            Mode::Plan => migration.plan(&selection, progress).await,
            Mode::Move => migration.run(&selection, progress).await,
            Mode::Verify => migration.verify(&selection, progress).await,
            Mode::Undo => migration.undo(&selection, progress).await,
        };
        reports.push(done.map_err(|e| format!("{e}\n{}", again(mode)))?);
    }
    args.output
        .show(&reports, || reports.iter().map(|report| format_report(report, mode)).collect())?;
    if mode == Mode::Plan && !args.strict { Ok(()) } else { verdict(&reports, mode) }
}

/// Fails unless all has moved, and the comparison of both servers has found no fault.
fn verdict(reports: &[Report], mode: Mode) -> Result<(), String> {
    let sum = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    let refused = sum(|report| report.refused);
    let schedules = sum(|report| report.refused_schedules.len() as u64);
    let faults = sum(|report| report.fault_count + report.schedule_faults.len() as u64);
    let verb = match mode {
        Mode::Plan => "cannot be migrated",
        Mode::Undo => "could not be returned to the old server",
        Mode::Move | Mode::Verify => "could not be migrated",
    };
    let errors = [
        (refused > 0).then(|| format!("{} {verb}", pluralize(refused, "workflow"))),
        (schedules > 0).then(|| format!("{} {verb}", pluralize(schedules, "schedule"))),
        (faults > 0).then(|| {
            format!("the comparison of both servers found {}", pluralize(faults, "fault"))
        }),
        reports.iter().any(|report| report.has_new_starts).then(|| NEW_STARTS.to_owned()),
    ];
    let errors: Vec<String> = errors.into_iter().flatten().collect();
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// What to do after an error.
fn again(mode: Mode) -> &'static str {
    match mode {
        Mode::Plan | Mode::Verify => "nothing has changed",
        Mode::Move | Mode::Undo => "repeat the command: it resumes where it stopped",
    }
}
