//! The `everspan` binary.
//!
//! What lives here: the allocator. What may not: anything else; `everspan_cli` has the commands.

use std::process::ExitCode;

/// An echo workflow uses a fifth less processor time than with glibc's allocator (benches, `echo`), because
/// sled clones its tree nodes for each change.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    everspan_cli::run()
}
