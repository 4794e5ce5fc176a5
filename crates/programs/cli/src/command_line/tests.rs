#![allow(clippy::unwrap_used)]

use std::ffi::OsString;

use clap::CommandFactory;
use everspan_config::{Config, LogFormat, NamespaceName};
use everspan_dev::test_server::with_subcommand;
use everspan_worker_faults::FaultPlan;

use super::*;
use crate::server::ServerCommand;

fn dev(flags: &[&str]) -> Config {
    let line = ["everspan", "dev"].iter().chain(flags);
    match Cli::try_parse_from(line).unwrap().command {
        Command::Dev(args) => args.config([]).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn command_line_definition_passes_clap_assertions() {
    Cli::command().debug_assert();
}

#[test]
fn dev_without_flags_uses_default_config_on_loopback() {
    let mut expected = Config::default();
    expected.storage.reserve_bytes = 32 << 20;
    assert_eq!(dev(&[]), expected);
    assert!(Config::default().grpc.address.is_loopback());
    assert!(Config::default().http.address.is_loopback());
}

#[test]
fn dev_flags_override_default_config() {
    let config = dev(&[
        "--data-dir",
        "d",
        "--ip",
        "::1",
        "--port",
        "1",
        "--http-port",
        "2",
        "--namespace",
        "a",
        "--namespace=default",
        "--search-attribute",
        "S=int",
        "--log-format",
        "json",
        "--log-level",
        "debug",
        "--shards",
        "7",
    ]);
    assert_eq!(config.node.data_dir, PathBuf::from("d"));
    assert_eq!(config.grpc.address.to_string(), "[::1]:1");
    assert_eq!(config.http.address.to_string(), "[::1]:2");
    let names: Vec<&str> = config.namespaces.create.iter().map(NamespaceName::as_str).collect();
    assert_eq!(names, ["default", "a"]);
    assert_eq!(config.search_attributes.create[0].to_string(), "S=Int");
    assert_eq!(config.log.format, LogFormat::Json);
    assert_eq!(config.log.level.as_str(), "debug");
    assert_eq!(config.shards.count, 7);
}

#[test]
fn dev_rejects_invalid_or_conflicting_flags() {
    for flags in [
        &["--ephemeral", "--data-dir", "d"][..],
        &["--shards", "0"],
        &["--search-attribute", "S"],
        &["--search-attribute", "S=Blob"],
        &["--log-level", "loud"],
        &["--namespace", ""],
        &["--port", "70000"],
        &["--ip", "127.0.0"],
        &["--ip", "localhost:7233"],
    ] {
        let line = ["everspan", "dev"].iter().chain(flags);
        assert!(Cli::try_parse_from(line).is_err(), "{flags:?}");
    }
}

/// The faults of a command line.
fn fault_plan(line: &[&str]) -> Result<Option<FaultPlan>, String> {
    let line = ["everspan"].iter().chain(line);
    let args = match Cli::try_parse_from(line).map_err(|error| error.to_string())?.command {
        Command::Dev(args) => *args,
        Command::TestServer(args) => args.translate(),
        Command::Server(ServerArgs { command: Some(ServerCommand::StartDev(args)), .. }) => {
            args.translate().dev
        }
        other => panic!("{other:?}"),
    };
    Ok(args.faults.plan())
}

#[test]
fn only_development_servers_accept_fault_injection_flags() {
    let flags = ["--faults", "no-cache", "--faults=queue=q: all", "--faults-seed", "7"];
    for command in [&["dev"][..], &["test-server", "7000"][..], &["server", "start-dev"][..]] {
        assert_eq!(fault_plan(command), Ok(None), "{command:?}");
        let plan = fault_plan(&[command, &flags[..]].concat()).unwrap().unwrap();
        assert_eq!((plan.seed, plan.rules().len()), (7, 2), "{command:?}");
    }
    let refused = fault_plan(&["server", "--config", "f", "--faults", "all"]).unwrap_err();
    assert!(refused.contains("--faults"), "{refused}");
    let mistake = fault_plan(&["dev", "--faults", "lost"]).unwrap_err();
    assert!(
        mistake.contains("there is no fault \"lost\"; valid values are all, none, "),
        "{mistake}"
    );
    let variable = [("EVERSPAN_NODE_FAULTS".to_owned(), "all".to_owned())];
    assert!(Config::load(None, variable).is_err());
}

#[test]
fn multi_node_dev_rejects_faults_flag() {
    let line = ["everspan", "dev", "--nodes", "3", "--faults", "all"];
    let Command::Dev(args) = Cli::parse_from(line).command else { panic!("{line:?}") };
    assert!(args.config([]).unwrap_err().to_string().contains("--faults"));
}

fn parse_dev_args(line: &[&str]) -> DevArgs {
    let line = ["everspan"].iter().chain(line).map(OsString::from);
    match Cli::try_parse_from(with_subcommand(line)).unwrap().command {
        Command::TestServer(args) => args.translate(),
        Command::Dev(args) => *args,
        other => panic!("{other:?}"),
    }
}

#[test]
fn port_as_first_argument_selects_time_skipping_test_server() {
    let locked = parse_dev_args(&["7000"]);
    assert_eq!((locked.port, locked.time_skipping, locked.time_locks), (Some(7000), true, 1));
    let open = parse_dev_args(&["7000", "--enable-time-skipping"]);
    assert_eq!((open.time_skipping, open.time_locks), (true, 0));
    assert!(open.is_ephemeral() && !parse_dev_args(&["dev"]).is_ephemeral());
    let line = ["everspan", "70000"].map(OsString::from);
    assert!(Cli::try_parse_from(with_subcommand(line)).unwrap_err().to_string().contains("70000"));
}

#[test]
fn time_skipping_requires_one_ephemeral_node_with_one_shard() {
    let config = parse_dev_args(&["dev", "--time-skipping"]).config([]).unwrap();
    assert_eq!((config.shards.count, config.threads.shards), (1, 1));
    assert!(config.grpc.connection_age_ms_max.is_zero());
    for flags in [&["--nodes", "3"][..], &["--shards", "4"]] {
        let line = ["dev", "--time-skipping"].iter().chain(flags).copied().collect::<Vec<_>>();
        assert!(parse_dev_args(&line).config([]).is_err(), "{flags:?}");
    }
    let kept = ["everspan", "dev", "--time-skipping", "--data-dir", "d"];
    assert!(Cli::try_parse_from(kept).unwrap_err().to_string().contains("--time-skipping"));
    let cluster = [("NODE_ID", "1"), ("NODES", "1=127.0.0.1:7253")]
        .map(|(key, value)| (format!("EVERSPAN_CLUSTER_{key}"), value.to_owned()));
    let refused = parse_dev_args(&["dev", "--time-skipping"]).config(cluster);
    assert!(refused.unwrap_err().to_string().contains("cluster"));
}
