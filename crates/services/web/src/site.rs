//! The options of the web UI, and the state that all requests share.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use everspan_openid::IdentityProvider;
use url::Url;

use crate::{
    backup_cache::BackupCache, counts::CountCache, nodes::PageNodes, run::cache::Histories,
    submissions::Submissions,
};

/// Most concurrent streams of live updates. Further pages get no updates.
const STREAMS_MAX: usize = 500;

/// The web UI's configuration.
#[derive(Clone, Debug)]
pub struct PageOptions {
    /// Name of the cluster; may be empty.
    pub cluster_name: String,
    pub codec: Option<CodecOptions>,
    /// The URL at which browsers reach the HTTP port, for when it cannot be derived from requests.
    pub public_url: Option<Url>,
    /// The identity provider with which users can sign in without a key.
    pub provider: Option<IdentityProvider>,
    /// The sign-in state that is shared with the other nodes.
    pub nodes: PageNodes,
    /// Largest form that the web UI accepts, in bytes.
    pub form_bytes_max: usize,
    /// True if the server may inject faults for workers. Otherwise pages do not request them.
    pub has_faults: bool,
}

/// A codec server. Users' browsers call it for payloads that the server cannot read.
#[derive(Clone, Debug)]
pub struct CodecOptions {
    pub url: Url,
    /// True if browsers send the codec server the user's token or API key.
    pub passes_token: bool,
    /// True if browsers include their cookies for the codec server in requests to it.
    pub includes_credentials: bool,
}

/// The state that all web UI requests share.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) options: PageOptions,
    pub(crate) histories: Histories,
    pub(crate) counts: CountCache,
    pub(crate) backup: BackupCache,
    pub(crate) streams: StreamCount,
    pub(crate) submissions: Submissions,
}

impl Site {
    pub(crate) fn new(options: PageOptions) -> Self {
        Self {
            options,
            histories: Histories::default(),
            counts: CountCache::default(),
            backup: BackupCache::default(),
            streams: StreamCount::default(),
            submissions: Submissions::default(),
        }
    }
}

/// Counts the open streams of live updates.
#[derive(Clone, Debug, Default)]
pub(crate) struct StreamCount(Arc<AtomicUsize>);

/// A permit for one stream of live updates, released when dropped.
pub(crate) struct StreamPermit(StreamCount);

impl StreamCount {
    /// Takes a permit for a stream; `None` if too many are open.
    pub(crate) fn take(&self) -> Option<StreamPermit> {
        let permit = StreamPermit(self.clone());
        (self.0.fetch_add(1, Ordering::Relaxed) < STREAMS_MAX).then_some(permit)
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_live_update_streams_is_limited() {
        let count = StreamCount::default();
        let permits: Vec<_> = (0..STREAMS_MAX).map_while(|_| count.take()).collect();
        assert_eq!(permits.len(), STREAMS_MAX);
        assert!(count.take().is_none());
        drop(permits);
        assert!(count.take().is_some());
    }
}
