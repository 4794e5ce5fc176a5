//! All tests of this folder in one program, which is linked once.

mod common;
mod compression;
mod deletion;
mod eager;
mod echo;
mod evictions;
mod frozen;
mod gates;
mod giving;
mod growth;
mod leader;
mod limit_model;
mod open_runs;
mod overload;
mod permits;
mod queries;
mod query_moments;
mod repetitions;
mod resting;
mod run_keys;
mod sealing;
mod split_heads;
mod stuck;
mod turns;
mod unreadable;
mod usage;
