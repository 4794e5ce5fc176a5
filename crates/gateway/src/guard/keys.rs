//! The keys that sign tokens, from files and URLs. Both are read again regularly, because they may change.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arc_swap::ArcSwap;
use bytes::Bytes;
use everspan_access::{KeyLocation, KeySource, Keys};
use everspan_listen::Permits;
use everspan_outbound::get_document;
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
const FETCHES_APART: Duration = Duration::from_secs(5);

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
}

/// The current keys.
pub(super) struct KeyRing {
    keys: ArcSwap<Keys>,
    /// Time of the latest fetch. `None` without URLs.
    fetched: Mutex<Option<Instant>>,
    /// Number of fetches so far.
    fetches: watch::Sender<u64>,
    wanted: Notify,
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
        let this = Arc::new(Self {
            keys: ArcSwap::default(),
            fetched: Mutex::default(),
            fetches: watch::Sender::default(),
            wanted: Notify::new(),
            waiting: Permits::new(WAITING_MAX),
        });
        for one in followed.iter_mut().filter(|one| !one.is_address()) {
            one.reload().await.map_err(|e| format!("{}: {e}", one.source))?;
        }
        if !followed.is_empty() {
            this.reload(&mut followed, true).await;
            this.merge(&followed);
            this.announce_fetch(&followed);
            tokio::spawn(this.clone().follow(followed, refresh));
        }
        Ok(this)
    }

    pub(super) fn current(&self) -> Arc<Keys> {
        self.keys.load_full()
    }

    /// Fetches the URLs again because a token names an unknown key, and waits for the result. Does nothing if the
    /// latest fetch was just now.
    pub(super) async fn renew(&self) {
        let last = *self.fetched.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|at| at.elapsed() < FETCHES_APART) {
            return;
        }
        let Some(_place) = self.waiting.take() else { return };
        let mut fetches = self.fetches.subscribe();
        self.wanted.notify_one();
        // After a timeout, the key stays unknown.
        let _ = timeout(FETCH_MAX, fetches.changed()).await;
    }

    async fn follow(self: Arc<Self>, mut followed: Vec<WatchedSource>, refresh: Duration) {
        let mut last = Instant::now();
        loop {
            let is_wanted = tokio::select! {
                () = sleep(RELOAD_INTERVAL) => false,
                () = self.wanted.notified() => true,
            };
            let is_due = is_wanted || last.elapsed() >= refresh;
            if is_due {
                last = Instant::now();
            }
            if self.reload(&mut followed, is_due).await {
                self.merge(&followed);
                info!(keys = ?self.current(), "the keys of tokens have changed");
            }
            if is_due {
                self.announce_fetch(&followed);
            }
        }
    }

    /// Reads the files, and the URLs if `is_due`. Returns true if something changed.
    async fn reload(&self, followed: &mut [WatchedSource], is_due: bool) -> bool {
        let mut is_new = false;
        for one in followed.iter_mut().filter(|one| is_due || !one.is_address()) {
            match one.reload().await {
                Ok(changed) => {
                    is_new |= changed;
                    one.trouble.clear();
                }
                Err(reason) if reason == one.trouble => {}
                Err(reason) => {
                    let source = &one.source;
                    warn!(%source, reason, "the keys of tokens cannot be read: the previous ones stay in use");
                    one.trouble = reason;
                }
            }
        }
        is_new
    }

    /// Wakes the calls that wait for a fetch. Its keys must be in use by now.
    fn announce_fetch(&self, followed: &[WatchedSource]) {
        if followed.iter().any(WatchedSource::is_address) {
            *self.fetched.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
            self.fetches.send_modify(|count| *count += 1);
        }
    }

    fn merge(&self, followed: &[WatchedSource]) {
        let mut keys = Keys::default();
        for (set, one) in followed.iter().enumerate().filter(|(_, one)| !one.document.is_empty()) {
            // The document was parsed before.
            let _ = keys.add(set, &one.document);
        }
        self.keys.store(Arc::new(keys));
    }
}
