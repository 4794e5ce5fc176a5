//! The user's worker as a child process, which knows only the throw-away server.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Write},
    net::SocketAddr,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    sync::Arc,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::NamedTempFile;

use crate::{ReplayError, output::WorkerOutput};

/// The variables from which SDKs, frameworks and samples take the address.
const ADDRESSES: [&str; 6] = [
    "TEMPORAL_ADDRESS",
    "TEMPORAL_CLI_ADDRESS",
    "TEMPORAL_GRPC_ENDPOINT",
    "TEMPORAL_HOST_PORT",
    "TEMPORAL_HOST_URL",
    "SPRING_TEMPORAL_CONNECTION_TARGET",
];
/// Parts of the names of Temporal's variables that give access to a server.
/// Other keys and secrets may be those of a codec.
const ACCESS_WORDS: [&str; 11] = [
    "APIKEY",
    "API_KEY",
    "AUTH",
    "CERT",
    "CLIENT_KEY",
    "CLIENT_SECRET",
    "CLOUD_KEY",
    "GRPC_META",
    "PROFILE",
    "TLS",
    "TOKEN",
];
/// Parts of the names of those without which a worker cannot read payloads.
const PAYLOAD_WORDS: [&str; 3] = ["CODEC", "CRYPT", "PAYLOAD"];
/// Time between two checks whether it still runs, each of which reads its output.
const EXIT_INTERVAL: Duration = Duration::from_millis(10);

/// How the command reaches the source. The worker gets only the namespace.
#[derive(Clone, Copy, Debug)]
pub struct SourceAccess<'a> {
    pub address: &'a str,
    pub api_key: Option<&'a str>,
    pub namespace: &'a str,
}

impl SourceAccess<'_> {
    fn is_credential(&self, name: &str, value: &OsStr) -> bool {
        let has_any = |words: &[&str]| words.iter().any(|word| name.contains(word));
        self.api_key.is_some_and(|key| !key.is_empty() && value == key)
            || (name.contains("TEMPORAL") && has_any(&ACCESS_WORDS) && !has_any(&PAYLOAD_WORDS))
    }
}

/// A worker in a process group of its own. Dropping it kills the group.
#[derive(Debug)]
pub struct WorkerProcess {
    child: Child,
    output: Arc<WorkerOutput>,
    _profiles: NamedTempFile,
}

impl WorkerProcess {
    /// Starts the program, with the address of `server` in its environment.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(
        (program, arguments): (&OsString, &[OsString]),
        server: SocketAddr,
        source: SourceAccess<'_>,
    ) -> Result<Self, ReplayError> {
        let (mut command, address) = (Command::new(program), server.to_string());
        for (name, value) in std::env::vars_os() {
            if source.is_credential(&name.to_string_lossy().to_uppercase(), &value) {
                command.env_remove(name);
            } else if source.address.contains(':') && value == source.address {
                command.env(name, &address);
            }
        }
        command.args(arguments).envs(ADDRESSES.map(|name| (name, &address)));
        command.env("NO_COLOR", "1").env("PYTHONUNBUFFERED", "1");
        command.env("TEMPORAL_NAMESPACE", source.namespace);
        let program = program.to_string_lossy().into_owned();
        Self::spawn(command, &address).map_err(|reason| ReplayError::Spawn { program, reason })
    }

    fn spawn(mut command: Command, address: &str) -> io::Result<Self> {
        // The user's profiles have keys too. The TypeScript SDK rejects a file without a profile.
        let mut profiles = NamedTempFile::new()?;
        writeln!(profiles, "[profile.default]\naddress = \"{address}\"")?;
        command.env("TEMPORAL_CONFIG_FILE", profiles.path());
        let (reader, writer) = io::pipe()?;
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let child = command.process_group(0).spawn()?;
        Ok(Self { child, output: Arc::new(WorkerOutput::new(reader)), _profiles: profiles })
    }

    /// What the worker prints.
    #[must_use]
    pub fn output(&self) -> Arc<WorkerOutput> {
        self.output.clone()
    }

    /// Waits until the worker ends by itself, and keeps its output from blocking it.
    pub async fn wait_for_exit(&mut self) -> ReplayError {
        loop {
            self.output.read();
            if let Ok(Some(status)) = self.child.try_wait() {
                return ReplayError::WorkerEnded(status);
            }
            tokio::time::sleep(EXIT_INTERVAL).await;
        }
    }

    /// Ends the worker, and returns the last lines of its output.
    #[must_use]
    pub fn stop(self) -> Vec<String> {
        self.kill();
        self.output.tail()
    }

    fn kill(&self) {
        // The group may have ended already.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
    }
}

impl Drop for WorkerProcess {
    fn drop(&mut self) {
        self.kill();
        let _ = self.child.wait();
    }
}
