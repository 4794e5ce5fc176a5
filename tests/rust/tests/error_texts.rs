//! Pins the error texts that SDKs, or nodes and commands of release 0.5.0, match on. Do not reword these.

#![allow(clippy::unwrap_used)]

use std::{fs, path::Path};

use everspan_types::error_text;

/// The start of the path of the code that writes a text, and a piece of that code. A quote pins a text's start or end.
const PINNED: &[(&str, &str)] = &[
    // SDKs do not retry an oversized message.
    ("gateway/src/grpc", "\"grpc: received message larger than max"),
    ("gateway/src/grpc", "\"grpc: received message after decompression larger than max"),
    // SDKs poll again if the whole message is the cause's name, `UnhandledCommand`.
    ("execution/src", "CommandError::bare(Cause::UnhandledCommand)"),
    // SDKs recognise a fast-forward that another one has replaced.
    (
        "shard/src",
        "\"the requested fast_forward_id does not match the execution's current fast-forward\"",
    ),
    // The calling node then looks for the run in the archive.
    ("execution/src", "\"{name} not found for ID: "),
    ("shard/src", "\"workflow not found for ID: "),
    ("shard/src", "\"workflow execution not found for workflow ID "),
    // `everspan cluster` prints the rest of this message.
    ("admin-api/src", "\"this node is not part of a cluster\""),
    // Nodes read these problems of an archive from the meta group.
    (
        "archiver/src",
        "\"another cluster writes this archive. If that one is gone for good, run `everspan cluster promote`\"",
    ),
    ("archiver/src", "a new one with `everspan cluster promote --accept-loss`"),
    ("archiver/src", "histories with `everspan cluster promote --accept-loss`"),
    ("archiver/src", "runs with `everspan cluster promote --accept-loss`"),
    ("meta/src", "\"the take-over failed, and the writer keeps trying (request {}): \""),
    // A switch-over waits while a standby's record ends with one of these.
    ("backup/src/standby", "\"it checks its rows after a start\""),
    ("backup/src/standby", "\"it fills its shards again\""),
    ("backup/src/standby", "\"it tries again\""),
    ("backup/src/standby", "\"the standby repairs them from the store\""),
    // The messages that contain the shared constants.
    ("gateway/src", "namespace {RATE_LIMIT} exceeded"),
    ("gateway/src", " {ARCHIVED_WITHOUT_HISTORY}"),
    ("gateway/src", " {NO_VISIBILITY_ARCHIVAL}"),
    ("execution/src", " {WORKFLOW_CLOSING}\""),
];

/// Adds the paths of the Rust files in a folder, with their code before the unit tests.
fn read_sources(folder: &Path, found: &mut Vec<(String, String)>) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            read_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("\nmod tests {").next().unwrap();
            found.push((path.display().to_string(), code.to_owned()));
        }
    }
}

#[test]
fn error_texts_matched_by_other_programs_remain_in_source() {
    let mut sources = Vec::new();
    read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates"), &mut sources);
    for (folder, text) in PINNED {
        let is_there =
            sources.iter().any(|(path, code)| path.contains(folder) && code.contains(text));
        assert!(is_there, "{folder} no longer has {text}");
    }
}

#[test]
fn error_text_constants_match_released_values() {
    assert_eq!(error_text::RATE_LIMIT, "rate limit");
    assert_eq!(error_text::ARCHIVED_WITHOUT_HISTORY, "is archived without its history");
    assert_eq!(error_text::NO_VISIBILITY_ARCHIVAL, "not configured for visibility archival");
    assert_eq!(error_text::WORKFLOW_CLOSING, "workflow is closing");
    assert_eq!(error_text::ACCEPT_LOSS, "--accept-loss");
}

#[test]
fn is_unknown_run_matches_not_found_but_not_already_completed() {
    assert!(error_text::is_unknown_run("workflow not found for ID: a"));
    assert!(error_text::is_unknown_run("workflow execution not found for workflow ID \"a\""));
    assert!(!error_text::is_unknown_run("workflow execution already completed"));
}
