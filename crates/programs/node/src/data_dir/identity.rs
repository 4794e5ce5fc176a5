//! The file that says which node owns the directory.
//!
//! A cluster's node also has a spare file with the same text twice. It is written first, so it is right if its halves agree.

use std::{fs, io, path::Path};

use everspan_storage::dirs;
use serde::{Deserialize, Serialize};
use tracing::warn;
use uuid::Uuid;

use super::{
    error::Error,
    files::{FORMAT, FORMAT_NEWEST, IDENTITY, JOINED, SPARE, replace},
};

const DAMAGED: &str = "everspan.json.damaged";

/// A node's membership in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// Name of the cluster.
    pub cluster: String,
    /// Number of the node.
    pub node: u64,
    /// The numbers of the nodes that founded the cluster.
    pub nodes: Vec<u64>,
}

impl std::fmt::Display for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { cluster, node, nodes } = self;
        write!(f, "node {node} of cluster {cluster:?} with the nodes {nodes:?}")
    }
}

/// The permanent identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Format of the whole directory.
    pub format: u32,
    /// ID of the node that owns the directory.
    pub node_id: Uuid,
    /// Number of shards.
    pub shards: u32,
    /// Release that created the directory.
    pub created_by: String,
    /// The node's membership in its cluster; `None` for a single node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<Membership>,
    /// How often the node had returned without its log when this log began.
    #[serde(default, skip_serializing_if = "is_first")]
    pub incarnation: u32,
}

fn is_first(incarnation: &u32) -> bool {
    *incarnation == 0
}

impl Identity {
    /// The ID under which the log votes.
    pub(crate) fn replica_id(&self) -> u64 {
        let node = self.membership.as_ref().map_or(1, |membership| membership.node);
        everspan_types::incarnation::replica_id(node, self.incarnation)
    }
}

pub(super) fn read_identity(
    path: &Path,
    raw: &[u8],
    shards: Option<u32>,
) -> Result<Identity, Error> {
    /// The field that every format has.
    #[derive(Deserialize)]
    struct IdentityFormat {
        format: u32,
    }
    let damaged =
        |e: serde_json::Error| Error::Damaged { dir: path.to_owned(), reason: e.to_string() };
    let IdentityFormat { format } = serde_json::from_slice(raw).map_err(damaged)?;
    if !(FORMAT..=FORMAT_NEWEST).contains(&format) {
        return Err(Error::Format { dir: path.to_owned(), found: format });
    }
    let identity: Identity = serde_json::from_slice(raw).map_err(damaged)?;
    match shards {
        Some(requested) if requested != identity.shards => {
            let stored = identity.shards;
            Err(Error::Shards { dir: path.to_owned(), stored, requested })
        }
        _ => Ok(identity),
    }
}

pub(super) fn write_identity(path: &Path, identity: &Identity) -> io::Result<()> {
    let mut text = serde_json::to_vec_pretty(identity)?;
    text.push(b'\n');
    if identity.membership.is_some() {
        replace(path, SPARE, &text.repeat(2))?;
    } else if path.join(SPARE).exists() {
        fs::remove_file(path.join(SPARE))?;
    }
    replace(path, IDENTITY, &text)?;
    // Sync the directory's own entry too, in case it is new.
    dirs::sync_entry(path)
}

fn read_spare(path: &Path) -> Option<Vec<u8>> {
    let both = fs::read(path.join(SPARE)).ok()?;
    let (first, second) = both.split_at(both.len() / 2);
    // A zeroed file has equal halves, too.
    let is_whole = first == second && serde_json::from_slice::<serde_json::Value>(first).is_ok();
    is_whole.then(|| first.to_vec())
}

/// The text of the identity. No spare overrules the format of another release.
pub(super) fn identity_text(path: &Path) -> io::Result<Vec<u8>> {
    match fs::read(path.join(IDENTITY)) {
        Ok(raw) if matches!(read_identity(path, &raw, None), Err(Error::Format { .. })) => Ok(raw),
        // Someone has emptied the directory file by file. The node must not vote under its old identity.
        Err(e) if !path.join(JOINED).exists() => Err(e),
        own => read_spare(path).map_or(own, Ok),
    }
}

/// Restores the identity from its spare, or the other way round.
pub(super) fn repair_identity(path: &Path) -> io::Result<()> {
    let own = fs::read(path.join(IDENTITY));
    let Some(spare) = read_spare(path) else { return replace(path, SPARE, &own?.repeat(2)) };
    match own {
        Ok(own) if own == spare => return Ok(()),
        Ok(own) => replace(path, DAMAGED, &own)?,
        Err(_) => {}
    }
    warn!(dir = %path.display(), "everspan.json is damaged: restoring it from its spare copy");
    replace(path, IDENTITY, &spare)
}
