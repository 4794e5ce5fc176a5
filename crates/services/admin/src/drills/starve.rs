//! Starves this process of CPU time, for a drill.

use std::{
    io,
    os::unix::process::CommandExt,
    process::{self, Command, Stdio},
};

use everspan_chaos::PAUSE_COMMAND;

/// Has a child process pause this one again and again, until `over` or for `lasts_ms`.
pub(super) async fn until(over: impl Future<Output = bool>, lasts_ms: u64) -> io::Result<()> {
    let mut child = Command::new(std::env::current_exe()?)
        .args([PAUSE_COMMAND, &process::id().to_string(), &lasts_ms.to_string(), "--stutter"])
        .stdin(Stdio::piped())
        .process_group(0)
        .spawn()?;
    over.await;
    // Waiting closes its input, which ends it.
    tokio::task::spawn_blocking(move || child.wait()).await?.map(drop)
}
