//! Runs the process, from the command line to the exit code.

use std::{
    io::Write,
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

use clap::{CommandFactory, Parser};
use everspan_chaos::ChaosReport;
use everspan_worker_faults::FaultPlan;
use tracing::{error, info, warn};

use crate::{
    Config, DataDir, Node,
    chaos::{self, Chaos, ChaosArgs, NoteWriter},
    cli::{Cli, Command, DevArgs, RecoverArgs, ServerArgs, ServerCommand, reachable},
    cluster, cluster_cli,
    config::{self, OpenPort},
    dev_tls::DevTls,
    drills,
    faults::{self, Breaker},
    import_cli, keys_cli, limits_cli,
    local_cluster::{self, LocalCluster},
    logs, node, panics, privacy, recover,
    signals::Signals,
    start_dev::{StartDev, StartDevArgs},
    stuck_cli, temporal_cli, test_server, traces,
    web_ui::{self, WebUiArgs},
};

/// An error that ends the process before it serves, or while it stops.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Config(#[from] config::Error),
    #[error(transparent)]
    DataDir(#[from] crate::data_dir::Error),
    #[error(transparent)]
    Node(#[from] node::Error),
    #[error("the node cannot start with the data directory {}: {reason}", dir.display())]
    State { dir: PathBuf, reason: String },
    #[error(transparent)]
    Cluster(#[from] local_cluster::Error),
    #[error("{0}")]
    Admin(String),
    #[error("{0}")]
    WebUi(String),
    #[error("--tls: {0}")]
    Tls(String),
    #[error("{0}")]
    Chaos(String),
    #[error("traces.otlp_url: {0}")]
    Traces(String),
    #[error("cannot create a temporary directory: {0}")]
    Temporary(std::io::Error),
    #[error("cannot write man pages to {}: {reason}", dir.display())]
    Manuals { dir: PathBuf, reason: std::io::Error },
    #[error("cannot handle signals: {0}")]
    Signals(std::io::Error),
    #[error("internal error while starting; --log-level debug shows it")]
    Panicked,
}

/// Runs the process: reads the command line, does what it says.
pub fn run() -> ExitCode {
    panics::install_hook();
    let line = temporal_cli::ordered(test_server::named(std::env::args_os()));
    let outcome = match Cli::parse_from(line).command {
        Command::Config => {
            // A closed pipe is not an error.
            let _ = std::io::stdout().write_all(config::reference().as_bytes());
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
            .map_err(|reason| Error::Manuals { dir, reason }),
        Command::Cluster(args) => cluster_cli::run(&args).map_err(Error::Admin),
        Command::Keys(args) => keys_cli::run(&args).map_err(Error::Admin),
        Command::Limits(args) => limits_cli::run(&args).map_err(Error::Admin),
        Command::Import(args) => import_cli::import(&args).map_err(Error::Admin),
        Command::Export(args) => import_cli::export(&args).map_err(Error::Admin),
        Command::Stuck(args) => match stuck_cli::run(&args) {
            Ok(code) => return code,
            Err(error) => Err(Error::Admin(error)),
        },
        Command::Operator(args) => temporal_cli::operator(&args).map_err(Error::Admin),
        Command::Worker(args) => temporal_cli::worker(&args).map_err(Error::Admin),
        Command::Dev(args) => dev(&args, Vec::new(), None),
        Command::TestServer(args) => dev(&args.translate(), Vec::new(), None),
        Command::AttendWebUi { program } => web_ui::attend(&program).map_err(Error::WebUi),
        Command::PauseProcess { pid, millis } => {
            chaos::pause(pid, Duration::from_millis(millis)).map_err(Error::Chaos)
        }
        Command::CheckAcknowledged(args) => chaos::check(&args).map_err(Error::Chaos),
        Command::Recover(args) => recover(&args),
        Command::Server(ServerArgs { command: Some(ServerCommand::StartDev(args)), .. }) => {
            start_dev(&args)
        }
        Command::Server(args) => server(&args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "everspan: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Environment variables. Those that are not valid text cannot be meant for us.
fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn start_dev(args: &StartDevArgs) -> Result<(), Error> {
    let StartDev { dev: args, settings, warnings, log_config, web_ui } = args.translate();
    if log_config {
        let mut config = args.config(environment().chain(settings.clone()))?;
        for source in &mut config.auth.jwt_keys {
            *source = source.without_secrets();
        }
        let _ = writeln!(std::io::stderr(), "{}", config::to_toml(&config));
    }
    for warning in warnings {
        let _ = writeln!(std::io::stderr(), "everspan: {warning}");
    }
    dev(&args, settings, Some(&web_ui))
}

/// Runs `everspan dev` with these flags. `settings` override the environment.
fn dev(
    args: &DevArgs,
    settings: Vec<(String, String)>,
    web_ui: Option<&WebUiArgs>,
) -> Result<(), Error> {
    let mut config = args.config(environment().chain(settings))?;
    logs::init(&config.log, traces::start(&config).map_err(Error::Traces)?);
    privacy::keep_private();
    let tls = args.tls.then(|| DevTls::make(&mut config)).transpose().map_err(Error::Tls)?;
    if args.nodes > 1 {
        return dev_cluster(args, config, tls.as_ref());
    }
    if args.time_skipping {
        everspan_clock::skipping::allow_skipping(args.time_locks);
    }
    let shards = asked_for(&config);
    let data = if args.is_ephemeral() {
        DataDir::ephemeral(shards)?
    } else {
        DataDir::open(&config.node.data_dir, shards)?
    };
    let mut ui = None;
    let faults = args.faults.plan();
    let injected = faults.as_ref().map(|plan| format!("Faults  {plan}\n  ")).unwrap_or_default();
    serve(&config, data, None, faults, |node, data| {
        let (grpc, http) = (reachable(node.grpc_address()), reachable(node.http_address()));
        let kept = if data.is_ephemeral() { " (ephemeral)" } else { "" };
        let listens = config.grpc.address.with_port(grpc.port());
        match web_ui.map(|args| args.start(&listens, &grpc.to_string())).transpose() {
            Ok(started) => ui = started.flatten(),
            Err(error) => {
                let _ = writeln!(std::io::stderr(), "everspan: the Web UI does not start: {error}");
            }
        }
        let ui = ui.as_ref().map(|ui| format!("UI    {}\n  ", ui.url)).unwrap_or_default();
        let own =
            web_ui.filter(|_| config.http.page).map(|args| args.serve_own_page(&listens, http));
        let own = own.transpose().unwrap_or_else(|error| {
            let _ =
                writeln!(std::io::stderr(), "everspan: the page has no port of its own: {error}");
            None
        });
        let page = own.flatten().unwrap_or_else(|| format!("{}://{http}", scheme(&config)));
        println(&format!(
            "\nEverspan {version} is ready.\n\n  \
             gRPC  {grpc}\n  \
             HTTP  {scheme}://{http}\n  \
             {ui}\
             {injected}\
             Data  {dir}{kept}\n\n\
             {connect}Stop it with Ctrl-C.\n{page}",
            page = see(&config, &page),
            scheme = scheme(&config),
            connect = tls.as_ref().map(|tls| tls.described(grpc, http)).unwrap_or_default(),
            version = env!("CARGO_PKG_VERSION"),
            dir = std::path::absolute(data.path()).unwrap_or(data.path().to_owned()).display(),
        ));
    })
}

/// The last line of what is printed: where people see what runs.
fn see(config: &Config, url: &str) -> String {
    if config.http.page { format!("\nSee what runs at {url}/\n") } else { String::new() }
}

/// URL scheme of the HTTP port.
fn scheme(config: &Config) -> &'static str {
    if config.tls.files().is_some() { "https" } else { "http" }
}

/// Runs several nodes, each in its own process.
fn dev_cluster(args: &DevArgs, mut config: Config, tls: Option<&DevTls>) -> Result<(), Error> {
    let temporary = args.ephemeral.then(|| tempfile::Builder::new().prefix("everspan-").tempdir());
    let temporary = temporary.transpose().map_err(Error::Temporary)?;
    if let Some(dir) = &temporary {
        config.node.data_dir = dir.path().to_owned();
    }
    let system = actix_rt::System::new();
    let mut signals = system.block_on(async { Signals::catch() }).map_err(Error::Signals)?;
    let configs = local_cluster::configs(&config, args.nodes);
    let mut cluster = LocalCluster::start(&configs, args.chaos.is_on)?;
    cluster.await_ready()?;
    let (mut lines, scheme) = (String::new(), scheme(&config));
    for node in &cluster.nodes {
        let (grpc, http) = (reachable(node.grpc), reachable(node.http));
        lines += &format!("  Node {}  gRPC {grpc}  HTTP {scheme}://{http}\n", node.id);
    }
    let described = |tls: &DevTls| {
        let first = cluster.nodes.first()?;
        Some(tls.described(reachable(first.grpc), reachable(first.http)))
    };
    let connect = tls.and_then(described).unwrap_or_default();
    let first = cluster.nodes.first().map(|node| format!("{scheme}://{}", reachable(node.http)));
    let page = first.map(|url| see(&config, &url)).unwrap_or_default();
    let dir = std::path::absolute(&config.node.data_dir).unwrap_or(config.node.data_dir);
    println(&format!(
        "\nEverspan {version} is ready, as a cluster of {} nodes.\n\n\
         {lines}  Data, logs  {}{}\n\n{connect}Stop it with Ctrl-C.\n{page}",
        args.nodes,
        dir.display(),
        if args.ephemeral { " (ephemeral)" } else { "" },
        version = env!("CARGO_PKG_VERSION"),
    ));
    let report = if args.chaos.is_on {
        let authority = tls.map(DevTls::authority);
        let chaos = break_cluster(&mut cluster, &args.chaos, authority.as_deref(), &mut signals);
        Some(system.block_on(chaos).map_err(Error::Chaos)?)
    } else {
        system.block_on(watch(&mut cluster, &mut signals));
        None
    };
    system.block_on(async {
        let ended = tokio::task::spawn_blocking(move || {
            cluster.stop(|| false);
        });
        tokio::select! {
            _ = ended => {}
            code = signals.second() => std::process::exit(code),
        }
    });
    drop(temporary);
    report.and_then(|report| report.verdict()).map_or(Ok(()), |broken| Err(Error::Chaos(broken)))
}

/// Tells of nodes that end, until the first signal.
async fn watch(cluster: &mut LocalCluster, signals: &mut Signals) {
    let mut looks = tokio::time::interval(Duration::from_millis(500));
    loop {
        tokio::select! {
            () = signals.first() => break,
            _ = looks.tick() => for n in cluster.ended() {
                let node = &cluster.nodes[n];
                println(&format!(
                    "Node {} ended; the other nodes continue. Its log is {}. To start it again, run\n  \
                     everspan server --config {}",
                    node.id, node.log.display(), node.log.with_extension("toml").display(),
                ));
            },
        }
    }
}

/// Breaks the cluster until its time is up or the first signal, and prints the report. A second signal ends the
/// process.
async fn break_cluster(
    cluster: &mut LocalCluster,
    args: &ChaosArgs,
    authority: Option<&Path>,
    signals: &mut Signals,
) -> Result<ChaosReport, String> {
    let mut chaos = Chaos::prepare(cluster, args, authority).await?;
    let time_is_up = async {
        match args.lasts {
            Some(lasts) => tokio::time::sleep(lasts).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = signals.first() => {}
        () = time_is_up => {}
        () = chaos.run() => {}
    }
    tokio::select! {
        report = chaos.finish() => {
            println(&format!("\n{report}"));
            Ok(report)
        }
        code = signals.second() => std::process::exit(code),
    }
}

fn server(args: &ServerArgs) -> Result<(), Error> {
    let config = Config::load(args.config.as_deref(), environment())?;
    logs::init(&config.log, traces::start(&config).map_err(Error::Traces)?);
    privacy::keep_private();
    if let Some(path) = &args.chaos {
        let notes = NoteWriter::open(path);
        let notes = notes.map_err(|e| Error::Chaos(format!("{}: {e}", path.display())))?;
        faults::allow(Some(Arc::new(notes)), Breaker::Chaos);
    } else if config.drills.enabled {
        drills::allow();
    }
    let data = DataDir::open(&config.node.data_dir, asked_for(&config))?;
    // Only servers for tests inject faults.
    serve(&config, data, Some(args), None, |_, _| {
        if args.stop_at_eof {
            println("ready");
        }
    })
}

fn recover(args: &RecoverArgs) -> Result<(), Error> {
    let config = Config::load(Some(&args.config), environment())?;
    privacy::keep_private();
    println(&recover::recover(args, &config).map_err(Error::Admin)?);
    Ok(())
}

/// Prints a line, and ignores a closed pipe.
fn println(text: &str) {
    let mut out = std::io::stdout();
    let _ = writeln!(out, "{text}");
    let _ = out.flush();
}

/// Watches standard input, which ends when the parent process closes it or ends.
struct StdinWatch(Option<tokio::sync::watch::Receiver<bool>>);

impl StdinWatch {
    /// Starts a detached thread that reads standard input, if `matters`.
    fn watch(matters: bool) -> Self {
        Self(matters.then(|| {
            let (tx, rx) = tokio::sync::watch::channel(false);
            std::thread::spawn(move || {
                // An unreadable input counts as ended.
                let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
                let _ = tx.send(true);
            });
            rx
        }))
    }

    async fn ends(&self) {
        match &self.0 {
            Some(ended) => drop(ended.clone().wait_for(|ended| *ended).await),
            None => std::future::pending().await,
        }
    }
}

fn asked_for(config: &Config) -> Option<u32> {
    Some(config.shards.count).filter(|count| *count > 0)
}

/// Adds the data directory to an error message that does not name it.
fn unusable(error: node::Error, data: &DataDir) -> Error {
    let dir = data.path();
    match error {
        node::Error::State(reason) if !reason.contains(&*dir.to_string_lossy()) => {
            Error::State { dir: dir.to_owned(), reason }
        }
        other => other.into(),
    }
}

/// Starts a node, calls `serving` once it takes calls, and stops it at the first signal. `daemon` has the flags of
/// `everspan server`. `faults` are injected into the calls of clients and workers.
fn serve(
    config: &Config,
    mut data: DataDir,
    daemon: Option<&ServerArgs>,
    faults: Option<FaultPlan>,
    serving: impl FnOnce(&Node, &DataDir),
) -> Result<(), Error> {
    data.take(cluster::membership(config).as_ref())?;
    let open_files_max = everspan_listen::raise_open_files();
    for OpenPort { what, address } in config.open_ports() {
        warn!(%address, "other machines can do anything on the port for {what}: it asks for no credentials");
    }
    let input = StdinWatch::watch(daemon.is_some_and(|args| args.stop_at_eof));
    // Shards and brokers run on arbiters, which belong to the actix system of this thread.
    let system = actix_rt::System::new();
    let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| {
        system.block_on(async {
            let mut signals = Signals::catch().map_err(Error::Signals)?;
            if daemon.is_some() {
                Signals::outlive_hangups().map_err(Error::Signals)?;
            }
            let node = tokio::select! {
                started = Node::start_once_there_is_room(config, &data, faults) => started.map_err(|e| unusable(e, &data))?,
                () = signals.first() => return Ok(()),
                () = input.ends() => return Ok(()),
            };
            panics::serving();
            let becomes_ready = async {
                node.become_ready().await;
                info!(
                    grpc = %node.grpc_address(),
                    http = %node.http_address(),
                    data_dir = %data.path().display(),
                    shards = data.identity().shards,
                    open_files_max,
                    version = env!("CARGO_PKG_VERSION"),
                    "ready"
                );
                std::future::pending().await
            };
            serving(&node, &data);
            // A drill is to hurt, and the end of the input stops all nodes.
            let (mut drill, mut waits) = (None, false);
            tokio::select! {
                biased;
                () = becomes_ready => {}
                () = signals.first() => waits = true,
                () = input.ends() => info!("standard input ended: stopping"),
                stopped_by = drills::stop_ordered() => drill = Some(stopped_by),
                reason = node.is_unfit() => {
                    error!(reason, "the process ends so that it is restarted; other nodes lead its shards");
                    data.discard();
                    std::process::exit(1);
                }
            }
            let stop = async {
                if waits {
                    node.await_dispensable().await;
                }
                node.shutdown().await
            };
            tokio::select! {
                stopped = stop => stopped?,
                code = signals.second() => {
                    data.discard();
                    std::process::exit(code);
                }
            }
            info!("stopped");
            if let Some(drill) = drill {
                tokio::select! {
                    () = signals.first() => {}
                    () = input.ends() => {}
                    () = drills::rest(config, &data, &drill) => {
                        return Err(Error::Chaos(drills::start_again()));
                    }
                }
            }
            Ok(())
        })
    }));
    traces::end();
    // This deletes an ephemeral directory.
    drop(data);
    outcome.unwrap_or(Err(Error::Panicked))
}
