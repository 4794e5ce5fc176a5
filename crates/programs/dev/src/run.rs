//! Runs a development server: one node in this process, or several in their own.

use std::{io::Write, path::Path, time::Duration};

use everspan_chaos::ChaosReport;
use everspan_client::output::println;
use everspan_config::{Config, environment};
use everspan_node::{
    DataDir, ServeError, data_dir::EphemeralParent, init_process, serve, signals::Signals,
};

use crate::{
    addresses::reachable,
    args::DevArgs,
    chaos::{Chaos, ChaosArgs},
    dev_tls::DevTls,
    error::DevError,
    local_cluster::{self, LocalCluster},
    standby,
    start_dev::{StartDev, StartDevArgs},
    web_ui::WebUiArgs,
};

/// Runs `everspan server start-dev`.
///
/// # Errors
/// As [`dev`].
pub fn start_dev(args: &StartDevArgs) -> Result<(), DevError> {
    let StartDev { dev: args, settings, origins, warnings, log_config, web_ui } = args.translate();
    let config = args.config(environment().chain(settings.clone()));
    let mut config = config.map_err(|error| error.with_origin(&origins))?;
    if log_config {
        for source in &mut config.auth.jwt_keys {
            *source = source.without_secrets();
        }
        let _ = writeln!(std::io::stderr(), "{}", everspan_config::to_toml(&config));
    }
    for warning in warnings {
        let _ = writeln!(std::io::stderr(), "everspan: {warning}");
    }
    run(&args, settings, Some(&web_ui))
}

/// Runs `everspan dev`.
///
/// # Errors
/// If the server does not start, chaos breaks a promise, or `--faults-fail-fast` finds non-determinism.
pub fn dev(args: &DevArgs) -> Result<(), DevError> {
    run(args, Vec::new(), None)
}

/// `settings` override the environment.
fn run(
    args: &DevArgs,
    settings: Vec<(String, String)>,
    web_ui: Option<&WebUiArgs>,
) -> Result<(), DevError> {
    let mut config = args.config(environment().chain(settings))?;
    init_process(&config)?;
    let tls = args.tls.then(|| DevTls::make(&mut config)).transpose().map_err(DevError::Tls)?;
    if args.sites.standby {
        let _temporary = use_temporary(args, &mut config)?;
        let load = |variables| args.config(variables);
        return Ok(standby::run(args.sites, &config, args.is_ephemeral(), load)?);
    }
    if args.nodes > 1 {
        return dev_cluster(args, config, tls.as_ref());
    }
    everspan_clock::follow_leaps();
    if args.time_skipping {
        everspan_clock::skipping::allow_skipping(args.time_locks);
    }
    let shards = config.chosen_shards();
    let data = if args.is_ephemeral() {
        DataDir::ephemeral(shards)?
    } else {
        DataDir::open(&config.node.data_dir, shards)?
    };
    let (mut ui, mut records) = (None, None);
    let faults = args.faults.plan();
    let injected = faults.as_ref().map(|plan| format!("Faults  {plan}\n  ")).unwrap_or_default();
    serve(&config, data, None, faults, |node, data| {
        records = node.fault_records();
        let (grpc, http) = (reachable(node.grpc_address()), reachable(node.http_address()));
        let kept = if data.is_ephemeral() { " (ephemeral)" } else { "" };
        let listens = config.grpc.address.with_port(grpc.port());
        match web_ui.map(|args| args.start(&listens, &grpc.to_string())).transpose() {
            Ok(started) => ui = started.flatten(),
            Err(error) => {
                let _ =
                    writeln!(std::io::stderr(), "everspan: the Web UI failed to start: {error}");
            }
        }
        let ui = ui.as_ref().map(|ui| format!("UI    {}\n  ", ui.url)).unwrap_or_default();
        let own =
            web_ui.filter(|_| config.http.page).map(|args| args.serve_builtin_ui(&listens, http));
        let own = own.transpose().unwrap_or_else(|error| {
            let _ =
                writeln!(std::io::stderr(), "everspan: the web UI has no port of its own: {error}");
            None
        });
        let web_ui_url = own.flatten().unwrap_or_else(|| format!("{}://{http}", scheme(&config)));
        println(&format!(
            "\nEverspan {version} is ready.\n\n  \
             gRPC  {grpc}\n  \
             HTTP  {scheme}://{http}\n  \
             {ui}\
             {injected}\
             Data  {dir}{kept}\n\n\
             {connect}Stop it with Ctrl-C.\n{web_ui_hint}",
            web_ui_hint = see(&config, &web_ui_url),
            scheme = scheme(&config),
            connect = tls.as_ref().map(|tls| tls.connection_help(grpc, http)).unwrap_or_default(),
            version = env!("CARGO_PKG_VERSION"),
            dir = std::path::absolute(data.path()).unwrap_or(data.path().to_owned()).display(),
        ));
    })?;
    let Some(report) = records.map(|records| records.report()) else { return Ok(()) };
    println(&format!("\n{report}"));
    let verdict = report.verdict().filter(|_| report.plan.fails_fast);
    verdict.map_or(Ok(()), |found| Err(DevError::NotDeterministic(found)))
}

/// The last line of what is printed: where people see what runs.
fn see(config: &Config, url: &str) -> String {
    if config.http.page { format!("\nOpen the web UI at {url}/\n") } else { String::new() }
}

/// URL scheme of the HTTP port.
fn scheme(config: &Config) -> &'static str {
    if config.tls.files().is_some() { "https" } else { "http" }
}

/// Gives ephemeral child processes a data directory, which is deleted when the returned value is dropped.
fn use_temporary(args: &DevArgs, config: &mut Config) -> Result<Option<EphemeralParent>, DevError> {
    let temporary = args
        .is_ephemeral()
        .then(EphemeralParent::create)
        .transpose()
        .map_err(DevError::Temporary)?;
    if let Some(dir) = &temporary {
        config.node.data_dir = dir.path().to_owned();
    }
    Ok(temporary)
}

/// Runs several nodes, each in its own process.
fn dev_cluster(args: &DevArgs, mut config: Config, tls: Option<&DevTls>) -> Result<(), DevError> {
    let temporary = use_temporary(args, &mut config)?;
    let system = actix_rt::System::new();
    let mut signals = system.block_on(async { Signals::catch() }).map_err(ServeError::Signals)?;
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
        Some(tls.connection_help(reachable(first.grpc), reachable(first.http)))
    };
    let connect = tls.and_then(described).unwrap_or_default();
    let first = cluster.nodes.first().map(|node| format!("{scheme}://{}", reachable(node.http)));
    let web_ui_hint = first.map(|url| see(&config, &url)).unwrap_or_default();
    let dir = std::path::absolute(&config.node.data_dir).unwrap_or(config.node.data_dir);
    println(&format!(
        "\nEverspan {version} is ready, as a cluster of {} nodes.\n\n\
         {lines}  Data, logs  {}{}\n\n{connect}Stop it with Ctrl-C.\n{web_ui_hint}",
        args.nodes,
        dir.display(),
        if args.ephemeral { " (ephemeral)" } else { "" },
        version = env!("CARGO_PKG_VERSION"),
    ));
    let report = if args.chaos.is_on {
        let authority = tls.map(DevTls::authority);
        let chaos = break_cluster(&mut cluster, &args.chaos, authority.as_deref(), &mut signals);
        Some(system.block_on(chaos).map_err(DevError::Chaos)?)
    } else {
        system.block_on(watch(&mut cluster, &mut signals));
        None
    };
    system.block_on(cluster.stop_unless_signalled(&mut signals));
    drop(temporary);
    report.and_then(|report| report.verdict()).map_or(Ok(()), |broken| Err(DevError::Chaos(broken)))
}

/// Reports nodes that exit, until the first signal.
async fn watch(cluster: &mut LocalCluster, signals: &mut Signals) {
    let mut checks = tokio::time::interval(Duration::from_millis(500));
    loop {
        tokio::select! {
            () = signals.first() => break,
            _ = checks.tick() => for n in cluster.take_exited_nodes() {
                let node = &cluster.nodes[n];
                println(&format!(
                    "Node {} exited; the other nodes continue. Its log is {}. To start it again, run\n  \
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
