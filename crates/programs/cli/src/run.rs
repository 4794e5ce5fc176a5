//! Runs the process, from the command line to the exit code.

use std::{ffi::OsString, io::Write, process::ExitCode, time::Duration};

use clap::{CommandFactory, FromArgMatches};
use everspan_dev::{chaos, dev, pause, start_dev, test_server, web_ui};
use everspan_node::panics;

use crate::{
    api_client::error::ClientError,
    backup, cluster,
    command_line::{Cli, Command},
    error::CommandError,
    import, keys, limits,
    profile::Profile,
    server::{self, ServerArgs, ServerCommand},
    stuck, temporal, temporal_only, workflow,
};

/// Runs the process: reads the command line, does what it says.
pub fn run() -> ExitCode {
    panics::install_hook();
    let line = temporal::normalize_command_line(
        test_server::with_subcommand(std::env::args_os()),
        Cli::command,
    );
    let cli = match parse(&line) {
        Ok(cli) => cli,
        Err(message) => return fail(&CommandError::Message(message)),
    };
    // macOS begins with 256. A replay leaves the limit alone, since the user's worker would inherit it.
    if !matches!(cli.command, Command::Replay(_)) {
        everspan_listen::raise_open_files();
    }
    let outcome = match cli.command {
        Command::Config => {
            // A closed pipe is not an error.
            let _ = std::io::stdout().write_all(everspan_config::reference().as_bytes());
            Ok(())
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "everspan", &mut script);
            let _ = std::io::stdout().write_all(&script);
            Ok(())
        }
        Command::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &dir))
            .map_err(|reason| CommandError::Manuals { dir, reason }),
        Command::Workflow(args) => workflow::run(&args).map_err(CommandError::Client),
        Command::Schedule(args) => crate::schedule::run(&args).map_err(CommandError::Client),
        Command::Activity(args) => crate::activity::run(&args).map_err(CommandError::Client),
        Command::Batch(args) => crate::batch::run(&args).map_err(CommandError::Client),
        Command::TaskQueue(args) => crate::task_queue::run(&args).map_err(CommandError::Client),
        Command::Pause(args) => crate::pause::pause(&args).map_err(CommandError::Client),
        Command::Resume(args) => crate::pause::resume(&args).map_err(CommandError::Client),
        Command::Cluster(args) => match cluster::run(&args) {
            Ok(code) => return code,
            Err(error) => Err(CommandError::Message(error)),
        },
        Command::Stats(args) => crate::stats::run(&args).map_err(CommandError::Message),
        Command::Top(args) => crate::top::run(&args).map_err(CommandError::Message),
        Command::Backup(args) => backup::run(&args),
        Command::Archive(args) => crate::archive::run(&args).map_err(CommandError::Message),
        Command::Namespace(args) => {
            crate::namespace_command::run(&args).map_err(CommandError::Message)
        }
        Command::Apply(args) => match crate::namespace_file::apply(&args) {
            Ok(code) => return code,
            Err(error) => Err(CommandError::Client(error)),
        },
        Command::Keys(args) => keys::run(&args).map_err(CommandError::Message),
        Command::Notify(args) => crate::notify::run(&args).map_err(CommandError::Message),
        Command::Limits(args) => limits::run(&args).map_err(CommandError::Message),
        Command::Import(args) => import::import(&args).map_err(CommandError::Message),
        Command::Export(args) => import::export(&args).map_err(CommandError::Message),
        Command::Sql(args) => crate::sql::run(&args).map_err(CommandError::Sql),
        Command::Stuck(args) => match stuck::run(&args) {
            Ok(code) => return code,
            Err(error) => Err(CommandError::Message(error)),
        },
        Command::Replay(args) => match crate::replay::run(&args) {
            Ok(code) => return code,
            Err(error) => Err(CommandError::Message(error)),
        },
        Command::Operator(args) => temporal::operator(&args).map_err(CommandError::Message),
        Command::Worker(args) => temporal::worker(&args).map_err(CommandError::Message),
        Command::Dev(args) => dev(&args).map_err(CommandError::Dev),
        Command::TestServer(args) => dev(&args.translate()).map_err(CommandError::Dev),
        Command::AttendWebUi { program } => web_ui::attend(&program).map_err(CommandError::Dev),
        Command::PauseProcess { pid, millis, stutter } => {
            pause::pause(pid, Duration::from_millis(millis), stutter).map_err(CommandError::Dev)
        }
        Command::CheckAcknowledged(args) => chaos::check(&args).map_err(CommandError::Dev),
        Command::ScratchNode => crate::scratch::run().map_err(CommandError::Scratch),
        Command::Recover(args) => server::recover(&args),
        Command::Server(ServerArgs { command: Some(ServerCommand::StartDev(args)), .. }) => {
            start_dev(&args).map_err(CommandError::Dev)
        }
        Command::Server(args) => server::run(&args),
    };
    everspan_node::flush_log();
    outcome.map_or_else(|error| fail(&error), |()| ExitCode::SUCCESS)
}

/// Ends the process after wrong flags. Fails if the profile cannot be used.
fn parse(line: &[OsString]) -> Result<Cli, String> {
    let matches = |grammar: clap::Command| {
        let found = crate::local_path::with_home_expansion(grammar).try_get_matches_from(line);
        found.unwrap_or_else(|error| temporal_only::explain(error, line).exit())
    };
    let mut found = matches(Cli::command());
    let profile = Profile::of(&found)?;
    if profile != Profile::default() {
        found = matches(profile.apply(Cli::command()));
    }
    Ok(Cli::from_arg_matches(&found).unwrap_or_else(|error| error.exit()))
}

fn fail(error: &CommandError) -> ExitCode {
    let message = everspan_types::text::without_credentials(&error.to_string());
    let _ = writeln!(std::io::stderr(), "everspan: {message}");
    match error {
        CommandError::Client(ClientError::Usage(_)) => ExitCode::from(2),
        _ => ExitCode::FAILURE,
    }
}
