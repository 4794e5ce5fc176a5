//! The drills in which a stopped node loses its log, and returns as a new incarnation.
//!
//! The fault hits a stand-in for the log. The node gives up its real files only once a majority has agreed to do
//! without them, so a second failure during the drill loses nothing.

use std::{convert::Infallible, error::Error, fs, io, path::Path, time::Duration};

use everspan_chaos::DrillKind;
use everspan_config::Config;
use everspan_replication::{Config as LogConfig, Error as LogError, RaftNode as Log, Runner, TICK};
use everspan_storage::dirs;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{
    DataDir,
    cluster::{self, NodeServices},
    reincarnation,
};

/// Limit for each wait of a drill.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the program again as a new incarnation, or returns why the node keeps its data.
pub(crate) async fn run(
    config: &Config,
    data: &DataDir,
    kind: DrillKind,
) -> Result<Infallible, Box<dyn Error>> {
    // The node's threads end in the background.
    let port_is_free = async {
        while everspan_listen::bind(&config.cluster.address).is_err() {
            sleep(TICK).await;
        }
    };
    let _ = timeout(STEP_TIMEOUT, port_is_free).await;
    let (options, services) = (cluster::options(config, data, true)?, NodeServices::default());
    let (peers, _listener) = reincarnation::connect(options, config, services.clone()).await?;
    dirs::create(&data.set_aside_path())?;
    let dir = tempfile::tempdir_in(data.set_aside_path())?;
    let stand_in =
        LogConfig { node_id: data.identity().replica_id(), ..LogConfig::new(dir.path()) };
    let reason = match kind {
        DrillKind::DamagedLog => {
            copy_files(&data.log_path(), dir.path())?;
            damage_log(dir.path())?;
            match Log::open(&stand_in) {
                Err(error @ LogError::Corrupt(_)) => error.to_string(),
                Err(error) => return Err(error.into()),
                Ok(_) => return Err("the injected damage to the log was not detected".into()),
            }
        }
        DrillKind::OldDisk => await_amnesia(Log::open(&stand_in)?, &services).await?,
        _ => "the disk is empty".to_owned(),
    };
    dir.close()?;
    let reason = format!("a drill: {reason}");
    let ended =
        timeout(STEP_TIMEOUT, reincarnation::reincarnate(&peers, data, config, &reason)).await;
    let Err(error) =
        ended.map_err(|_| "no majority of nodes agreed to discard this node's data")?;
    Err(error.into())
}

/// Gives the peers' messages to a log that sends nothing, until one shows that it is old.
async fn await_amnesia(log: Log, services: &NodeServices) -> Result<String, Box<dyn Error>> {
    let log = Runner::start(log, Box::new(|_, _| {}))?;
    let (sender, mut reasons) = mpsc::channel(1);
    log.handle().on_amnesia(Box::new(move |reason| drop(sender.try_send(reason.to_owned()))));
    let _ = services.log.set(log.handle());
    let reason = timeout(STEP_TIMEOUT, reasons.recv()).await;
    log.stop();
    Ok(reason.ok().flatten().ok_or("no other node detected that the log is outdated")?)
}

fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

/// Flips a bit in the middle of the last file of the log in `dir`.
///
/// # Errors
/// If there is no such file, or it cannot be changed.
pub fn damage_log(dir: &Path) -> io::Result<()> {
    let files = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    let last = files.filter(|path| path.extension().is_some_and(|e| e == "raftlog")).max();
    let path = last.ok_or(io::ErrorKind::NotFound)?;
    let mut bytes = fs::read(&path)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).ok_or(io::ErrorKind::UnexpectedEof)?;
    bytes[end / 2] ^= 0x10;
    fs::write(path, bytes)
}
