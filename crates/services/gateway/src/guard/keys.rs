//! The keys that sign tokens, from files and URLs. Both are read again regularly, because they may change.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use bytes::Bytes;
use everspan_access::{AccessError, KeyLocation, KeySource, Keys};
use everspan_listen::Permits;
use everspan_outbound::get_document;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

/// Interval at which files are read.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// Timeout of a fetch.
const FETCH_MAX: Duration = Duration::from_secs(5);
/// Largest key document, in bytes.
const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Most calls that wait for a fetch. Others are refused at once, because each may hold a large token.
const WAITING_MAX: usize = 10_000;
/// Minimum time between fetches for unknown keys, because any caller can name one.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// A key source with its latest document.
struct WatchedSource {
    source: KeyLocation,
    document: Bytes,
    /// Latest error. It is logged once.
    trouble: String,
}

impl WatchedSource {
    fn new(source: KeySource) -> Self {
        Self { source: source.location, document: Bytes::new(), trouble: String::new() }
    }

    fn is_address(&self) -> bool {
        matches!(self.source, KeyLocation::Address(_))
    }

    async fn fetch(&self) -> Result<Bytes, String> {
        match &self.source {
            KeyLocation::File(path) => {
                let path = path.clone();
                let read = tokio::task::spawn_blocking(move || std::fs::read(path));
                let read = read.await.map_err(|e| e.to_string())?;
                read.map(Bytes::from).map_err(|e| e.to_string())
            }
            KeyLocation::Address(url) => {
                get_document(url, DOCUMENT_BYTES_MAX, FETCH_MAX).await.map_err(|e| e.to_string())
            }
        }
    }

    /// Reads the source again. Returns true if the document changed. An invalid document is ignored.
    async fn reload(&mut self) -> Result<bool, String> {
        let document = self.fetch().await?;
        if document == self.document {
            return Ok(false);
        }
        Keys::default().add(0, &document).map_err(|e| e.to_string())?;
        self.document = document;
        Ok(true)
    }

    /// The same, but logs an error.
    async fn reload_or_log(&mut self) -> bool {
        match self.reload().await {
            Ok(is_new) => {
                self.trouble.clear();
                return is_new;
            }
            Err(reason) if reason == self.trouble => {}
            Err(reason) => {
                let source = &self.source;
                warn!(%source, reason, "the JWT signing keys cannot be read: the previous ones stay in use");
                self.trouble = reason;
            }
        }
        false
    }
}

/// Lets calls request a fetch of one URL.
struct KeyRenewal {
    /// End of the latest fetch. Its keys are in use by then.
    fetched: watch::Sender<Instant>,
    requested: Notify,
}

impl KeyRenewal {
    /// Waits for another fetch, unless the latest was just now.
    async fn renew(&self) {
        let mut fetched = self.fetched.subscribe();
        if fetched.borrow().elapsed() < FETCH_INTERVAL_MIN {
            return;
        }
        self.requested.notify_one();
        // After a timeout, the key stays unknown.
        let _ = timeout(FETCH_MAX, fetched.changed()).await;
    }
}

/// The current keys. Each source has its own task, so a silent one delays no other.
pub(super) struct KeyRing {
    keys: ArcSwap<Keys>,
    /// One for each source.
    documents: Mutex<Vec<Bytes>>,
    /// One for each source; `None` for a file.
    renewals: Vec<Option<KeyRenewal>>,
    waiting: Permits,
}

impl KeyRing {
    /// Reads all sources, and keeps reading them. URLs may fail at first.
    ///
    /// # Errors
    /// If a key file cannot be used.
    pub(super) async fn start(
        sources: Vec<KeySource>,
        refresh: Duration,
    ) -> Result<Arc<Self>, String> {
        let mut followed: Vec<WatchedSource> =
            sources.into_iter().map(WatchedSource::new).collect();
        for one in followed.iter_mut().filter(|one| !one.is_address()) {
            one.reload().await.map_err(|e| format!("{}: {e}", one.source))?;
        }
        let fetches: Vec<_> = followed.iter_mut().map(WatchedSource::reload_or_log).collect();
        join_all(fetches).await;
        let now = Instant::now();
        let renewal = || KeyRenewal { fetched: watch::Sender::new(now), requested: Notify::new() };
        let documents: Vec<Bytes> = followed.iter().map(|one| one.document.clone()).collect();
        let this = Arc::new(Self {
            keys: ArcSwap::new(merge(&documents)),
            documents: Mutex::new(documents),
            renewals: followed.iter().map(|one| one.is_address().then(renewal)).collect(),
            waiting: Permits::new(WAITING_MAX),
        });
        for (set, one) in followed.into_iter().enumerate() {
            tokio::spawn(this.clone().follow(set, one, refresh));
        }
        Ok(this)
    }

    pub(super) fn current(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    /// Checks a token. If its key is unknown, fetches the URLs again, and repeats the check as each one answers.
    pub(super) async fn check<T>(
        &self,
        check: impl Fn() -> Result<T, AccessError>,
    ) -> Result<T, AccessError> {
        let mut found = check();
        if !found.as_ref().is_err_and(AccessError::wants_new_keys) {
            return found;
        }
        let Some(_permit) = self.waiting.take() else { return found };
        let mut fetches: FuturesUnordered<_> =
            self.renewals.iter().flatten().map(KeyRenewal::renew).collect();
        while fetches.next().await.is_some() {
            found = check();
            if !found.as_ref().is_err_and(AccessError::wants_new_keys) {
                break;
            }
        }
        found
    }

    async fn follow(self: Arc<Self>, set: usize, mut source: WatchedSource, refresh: Duration) {
        let renewal = self.renewals[set].as_ref();
        loop {
            match renewal {
                Some(renewal) => {
                    timeout(refresh, renewal.requested.notified()).await.unwrap_or_default()
                }
                None => sleep(RELOAD_INTERVAL).await,
            }
            if source.reload_or_log().await {
                let mut documents = self.documents.lock();
                documents[set] = source.document.clone();
                self.keys.store(merge(&documents));
                info!(keys = ?self.current(), "the JWT signing keys have changed");
            }
            if let Some(renewal) = renewal {
                renewal.fetched.send_replace(Instant::now());
            }
        }
    }
}

fn merge(documents: &[Bytes]) -> Arc<Keys> {
    let mut keys = Keys::default();
    for (set, document) in documents.iter().enumerate().filter(|(_, one)| !one.is_empty()) {
        // The document was parsed before.
        let _ = keys.add(set, document);
    }
    Arc::new(keys)
}
