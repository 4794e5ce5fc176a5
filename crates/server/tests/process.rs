//! Tests the binary's errors as an operator sees them: one message that names the problem, exit code 1, and
//! no panic.

#![allow(clippy::unwrap_used)]

use std::{
    net::TcpListener,
    path::Path,
    process::{Command, Output},
};

use everspan_node::DataDir;

fn everspan(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_everspan"));
    command.args(arguments);
    // Remove test variables of the caller's environment.
    for (variable, _) in std::env::vars_os() {
        if variable.to_string_lossy().starts_with("EVERSPAN_") {
            command.env_remove(variable);
        }
    }
    command
}

/// Checks that the process ended with this exit code and a message with these words.
fn assert_refused(output: &Output, code: i32, words: &[&str]) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{printed}");
    assert!(output.stdout.is_empty(), "{output:?}");
    for word in words {
        assert!(printed.contains(word), "no {word:?} in: {printed}");
    }
    for word in ["panicked", "backtrace", "RUST_BACKTRACE"] {
        assert!(!printed.contains(word), "{printed}");
    }
}

fn dev(dir: &Path, more: &[&str]) -> Output {
    let mut arguments = vec!["dev", "--port", "0", "--http-port", "0", "--data-dir"];
    arguments.push(dir.to_str().unwrap());
    arguments.extend(more);
    everspan(&arguments).output().unwrap()
}

#[test]
fn version_flag_prints_package_version() {
    let output = everspan(&["--version"]).output().unwrap();
    assert!(output.status.success());
    let printed = String::from_utf8(output.stdout).unwrap();
    assert_eq!(printed, format!("everspan {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn invalid_flags_exit_with_code_2() {
    assert_refused(&everspan(&["dev", "--no-such"]).output().unwrap(), 2, &["--no-such"]);
    assert_refused(&everspan(&["server"]).output().unwrap(), 2, &["--config"]);
    let output = everspan(&["dev", "--search-attribute", "A=Blob"]).output().unwrap();
    assert_refused(&output, 2, &["Blob", "KeywordList"]);
}

#[test]
fn invalid_configuration_exits_with_error_naming_its_source() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    let path = file.to_str().unwrap();
    let server = || everspan(&["server", "--config", path]).output().unwrap();
    assert_refused(&server(), 1, &[path, "No such file"]);
    std::fs::write(&file, "\n[grpc]\nadress = '127.0.0.1:1'\n").unwrap();
    assert_refused(&server(), 1, &["node.toml:3:", "grpc.adress", "did you mean `address`?"]);
    std::fs::write(&file, "").unwrap();
    let output = everspan(&["server", "--config", path])
        .env("EVERSPAN_GRPC_ADDRESS", "everywhere")
        .output()
        .unwrap();
    assert_refused(&output, 1, &["EVERSPAN_GRPC_ADDRESS", "everywhere"]);
}

#[test]
fn config_command_prints_reference_configuration() {
    let output = everspan(&["config"]).output().unwrap();
    assert!(output.status.success());
    assert_eq!(String::from_utf8(output.stdout).unwrap(), everspan_config::reference());
}

#[test]
fn unusable_data_directory_exits_with_reason() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let mine = DataDir::open(&data, Some(2)).unwrap();
    let pid = std::process::id().to_string();
    assert_refused(&dev(&data, &[]), 1, &["in use", data.to_str().unwrap(), &pid]);
    drop(mine);
    assert_refused(
        &dev(&data, &["--shards", "3"]),
        1,
        &["2 shards, not 3", data.to_str().unwrap()],
    );
    let foreign = dir.path();
    assert_refused(&dev(foreign, &[]), 1, &["neither empty nor", foreign.to_str().unwrap()]);
    let file = dir.path().join("file");
    std::fs::write(&file, "x").unwrap();
    assert_refused(&dev(&file, &[]), 1, &[file.to_str().unwrap(), "is a file"]);
}

#[test]
fn port_in_use_exits_with_error_naming_port() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let other = ["dev", "--ephemeral", "--http-port", "0", "--port", &port];
    assert_refused(&everspan(&other).output().unwrap(), 1, &[&port, "gRPC", "in use"]);
}
