//! Runs Temporal's Web UI with a development server. It is a program of its own, `ui-server`, which this program starts
//! if it is in the same folder. If not, the server's own web UI is served at its address.
//!
//! Between the two runs [`attend`], in a process of its own. It ends the Web UI when its standard input ends.
//! So the Web UI never outlives the server, however that ends.

use std::{
    fs::{self, File},
    io::{self, BufRead, Write},
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use clap::Args;
use everspan_listen::Address;
use futures::{Stream, StreamExt};
use serde_json::json;
use tokio::net::TcpStream;

use crate::{DevError, addresses::host};

/// Name of the program in the Web UI's own builds.
const PROGRAM: &str = "ui-server";
/// The hidden command that runs [`attend`].
pub const COMMAND: &str = "attend-web-ui";
/// Name of the configuration file, without `.yaml`.
const CONFIG: &str = "everspan";
/// Default distance between the ports of the Web UI and the gRPC API.
const PORT_ABOVE: u16 = 1000;
/// Most connections at a time to the built-in web UI at the address of Temporal's.
const CONNECTIONS_MAX: usize = 500;
/// Interval between checks that the Web UI still runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Flags of the Web UI.
#[derive(Clone, Debug, Args)]
pub(crate) struct WebUiArgs {
    /// Do not start the web UI
    #[arg(long)]
    headless: bool,
    /// Port of the web UI [default: that of the gRPC API + 1000]
    #[arg(long, value_name = "PORT")]
    ui_port: Option<u16>,
    /// IP address or host name that the web UI listens on [default: that of the gRPC API]
    #[arg(long, value_name = "ADDRESS", value_parser = host)]
    ui_ip: Option<Address>,
    /// Base path of Temporal's Web UI
    #[arg(long, value_name = "PATH", default_value = "", hide_default_value = true)]
    ui_public_path: String,
    /// Directory with custom assets for Temporal's Web UI
    #[arg(long, value_name = "DIR", default_value = "", hide_default_value = true)]
    ui_asset_path: String,
    /// URL of a codec server, which decodes payloads for the web UI
    #[arg(long, value_name = "URL", default_value = "", hide_default_value = true)]
    ui_codec_endpoint: String,
    /// Disable the news feed of Temporal's Web UI
    #[arg(long)]
    ui_disable_news_fetch: bool,
}

impl WebUiArgs {
    /// The Web UI's address for a given gRPC address; `None` if no port is left for it.
    fn address(&self, grpc: &Address) -> Option<Address> {
        let port = self.ui_port.or_else(|| grpc.port().checked_add(PORT_ABOVE))?;
        Some(self.ui_ip.as_ref().unwrap_or(grpc).with_port(port))
    }

    /// The Web UI's configuration file, as JSON, which is also valid YAML.
    fn config(&self, grpc: &str, address: &Address) -> String {
        let shown = address.to_string();
        let host = shown.rsplit_once(':').map_or("", |(host, _)| host);
        json!({
            "temporalGrpcAddress": grpc,
            "host": host,
            "port": address.port(),
            "publicPath": self.ui_public_path,
            "uiAssetPath": self.ui_asset_path,
            "enableUi": true,
            "defaultNamespace": "default",
            "disableNewsFetch": self.ui_disable_news_fetch,
            "hideLogs": true,
            "codec": { "endpoint": self.ui_codec_endpoint },
            // Over plain HTTP, browsers return a secure cookie only to this machine.
            "cors": { "cookieInsecure": true },
        })
        .to_string()
    }

    /// The settings and warnings that follow from these flags if the built-in web UI replaces Temporal's.
    pub(crate) fn for_builtin_ui(&self) -> (Option<(String, String)>, Vec<String>) {
        if self.headless || program().is_some() {
            return (None, Vec::new());
        }
        let unknown =
            [("--ui-public-path", &self.ui_public_path), ("--ui-asset-path", &self.ui_asset_path)];
        let unknown = unknown.into_iter().filter(|(_, value)| !value.is_empty());
        let warnings = unknown.map(|(flag, value)| {
            format!("{flag} {value} has no effect: there is no {PROGRAM} beside this program, so the built-in web \
                UI is served")
        });
        let codec = Some(&self.ui_codec_endpoint).filter(|url| !url.is_empty());
        let codec = codec.map(|url| ("EVERSPAN_HTTP_CODEC_URL".to_owned(), url.clone()));
        (codec, warnings.collect())
    }

    /// Serves the built-in web UI at the address of Temporal's, if that has no program. Returns its URL.
    ///
    /// # Errors
    /// If the port that `--ui-port` names is in use.
    pub(crate) fn serve_builtin_ui(
        &self,
        listens: &Address,
        http: SocketAddr,
    ) -> io::Result<Option<String>> {
        let address = self.address(listens).filter(|_| !self.headless && program().is_none());
        let Some(address) = address else { return Ok(None) };
        let listeners = match everspan_listen::bind(&address) {
            // Nobody asked for the default port.
            Err(_) if self.ui_port.is_none() => return Ok(None),
            bound => bound?,
        };
        let address = address.with_port(everspan_listen::own_address(&listeners)?.port());
        actix_rt::spawn(pass_on(everspan_listen::incoming_connections(listeners)?, http));
        Ok(Some(url(address, "")))
    }

    /// Starts the Web UI if it is requested and its program is in the same folder as this one.
    ///
    /// `listens` is the configured address of the gRPC API with its real port. `reached` is the address at
    /// which it can be reached.
    ///
    /// # Errors
    /// If the Web UI's port is in use, or a process cannot start.
    pub(crate) fn start(&self, listens: &Address, reached: &str) -> io::Result<Option<WebUi>> {
        let Some(program) = program().filter(|_| !self.headless) else { return Ok(None) };
        let Some(address) = self.address(listens) else { return Ok(None) };
        // Check the port here, because the Web UI would report the error only after its address was shown.
        let listeners = everspan_listen::bind(&address)?;
        let address = address.with_port(everspan_listen::own_address(&listeners)?.port());
        drop(listeners);
        let mut child = Command::new(std::env::current_exe()?)
            .arg(COMMAND)
            .arg(program)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // Only the server gets Ctrl-C, and then stops the Web UI.
            .process_group(0)
            .spawn()?;
        if let Some(input) = &mut child.stdin {
            writeln!(input, "{}", self.config(reached, &address))?;
        }
        Ok(Some(WebUi { child, url: url(address, &self.ui_public_path) }))
    }
}

/// URL for a browser on this machine.
fn url(address: Address, path: &str) -> String {
    let shown = if address.is_unspecified() { Address::localhost(address.port()) } else { address };
    format!("http://{shown}{path}")
}

/// Passes connections on to the HTTP port.
async fn pass_on(accepted: impl Stream<Item = io::Result<TcpStream>>, http: SocketAddr) {
    let pass = |accepted: io::Result<TcpStream>| async move {
        let (Ok(mut browser), Ok(mut server)) = (accepted, TcpStream::connect(http).await) else {
            return;
        };
        // An end without a goodbye is the browser's affair.
        let _ = tokio::io::copy_bidirectional(&mut browser, &mut server).await;
    };
    accepted.for_each_concurrent(CONNECTIONS_MAX, pass).await;
}

/// Path of the Web UI's program, if it is in the same folder as this one.
fn program() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?.with_file_name(PROGRAM);
    program.is_file().then_some(program)
}

/// A running Web UI. It stops when this value is dropped or the process ends.
#[derive(Debug)]
pub(crate) struct WebUi {
    child: Child,
    /// Address for a browser.
    pub(crate) url: String,
}

impl Drop for WebUi {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// Runs the Web UI until standard input ends. The first line of standard input is the configuration.
///
/// # Errors
/// If the Web UI does not start, or ends by itself.
pub fn attend(program: &Path) -> Result<(), DevError> {
    let failed = |source: io::Error| DevError::WebUiStart { program: program.to_owned(), source };
    let mut config = String::new();
    io::stdin().lock().read_line(&mut config).map_err(failed)?;
    let dir = tempfile::Builder::new().prefix("everspan-ui-").tempdir().map_err(failed)?;
    fs::write(dir.path().join(CONFIG).with_extension("yaml"), config).map_err(failed)?;
    let log = dir.path().join("log");
    let mut ui = Command::new(program)
        .arg("--root")
        .arg(dir.path())
        .args(["--config", ".", "--env", CONFIG, "start"])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(File::create(&log).map_err(failed)?)
        .spawn()
        .map_err(failed)?;
    let (ended, input) = channel::<()>();
    thread::spawn(move || {
        // An unreadable input counts as ended.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(ended);
    });
    while input.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        if let Ok(Some(status)) = ui.try_wait() {
            let logged = fs::read_to_string(&log).unwrap_or_default();
            let last = logged
                .lines()
                .rfind(|line| !line.trim().is_empty())
                .unwrap_or("it printed no output");
            return Err(DevError::WebUiEnded { status, last: last.to_owned() });
        }
    }
    // Killing fails if the process has ended already.
    let _ = ui.kill();
    let _ = ui.wait();
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: WebUiArgs,
    }

    fn parse_flags(flags: &[&str]) -> WebUiArgs {
        Line::try_parse_from(["start-dev"].iter().chain(flags))
            .unwrap_or_else(|e| panic!("{e}"))
            .args
    }

    #[test]
    fn web_ui_address_defaults_to_grpc_port_plus_1000() {
        let at = |flags: &[&str], grpc: &str| {
            parse_flags(flags).address(&grpc.parse().unwrap()).map(|address| address.to_string())
        };
        assert_eq!(at(&[], "localhost:7233").unwrap(), "localhost:8233");
        assert_eq!(at(&["--ui-port", "80"], "0.0.0.0:7233").unwrap(), "0.0.0.0:80");
        assert_eq!(at(&["--ui-ip", "::1"], "127.0.0.1:7233").unwrap(), "[::1]:8233");
        assert_eq!(at(&[], "localhost:65000"), None);
    }

    #[test]
    fn web_ui_flags_are_written_to_its_config_file() {
        let flags = ["--ui-public-path", "/ui", "--ui-codec-endpoint", "http://localhost:1/\"x"];
        let config = parse_flags(&flags).config("127.0.0.1:7233", &"[::1]:8233".parse().unwrap());
        let config: serde_json::Value = serde_json::from_str(&config).unwrap();
        assert_eq!(config["temporalGrpcAddress"], "127.0.0.1:7233");
        assert_eq!((&config["host"], &config["port"]), (&json!("[::1]"), &json!(8233)));
        assert_eq!(config["publicPath"], "/ui");
        assert_eq!(config["codec"]["endpoint"], "http://localhost:1/\"x");
    }
}
