//! Deduplicates token renewals that are in flight or have just finished.
//!
//! The tabs of a browser renew the same session at the same time. Many providers accept a refresh token only once, and
//! end the session if it is reused. So all tabs get the result of the first renewal.
//!
//! One node renews a session for all nodes, so a change of nodes can end a session.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::{sync::OnceCell, time::Instant};

use crate::{ProviderTokens, SignInError};

/// How long an answer counts.
const TTL: Duration = Duration::from_secs(30);
/// Most answers that are kept. Others are renewed alone.
const CACHED_MAX: usize = 10_000;

/// Answers by the hash of their refresh token, with the time of the first request.
#[derive(Debug, Default)]
pub(crate) struct Renewals(Mutex<HashMap<Vec<u8>, (Instant, RenewalAnswer)>>);

type RenewalAnswer = Arc<OnceCell<ProviderTokens>>;

/// A hash by which all nodes choose the same one to renew a token.
#[must_use]
pub fn renewal_hash(token: &str) -> u32 {
    let hash = digest(&SHA256, token.as_bytes());
    hash.as_ref().first_chunk().map_or(0, |first| u32::from_be_bytes(*first))
}

impl Renewals {
    fn answer(&self, token: &str) -> RenewalAnswer {
        let now = Instant::now();
        let mut cached = self.0.lock();
        cached.retain(|_, (since, _)| now.duration_since(*since) < TTL);
        if cached.len() >= CACHED_MAX {
            return RenewalAnswer::default();
        }
        let key = digest(&SHA256, token.as_bytes()).as_ref().to_vec();
        cached.entry(key).or_insert_with(|| (now, RenewalAnswer::default())).1.clone()
    }

    /// Renews a token once for all concurrent callers. Failures are not cached.
    pub(crate) async fn once(
        &self,
        token: &str,
        renew: impl Future<Output = Result<ProviderTokens, SignInError>>,
    ) -> Result<ProviderTokens, SignInError> {
        self.answer(token).get_or_try_init(|| renew).await.cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn concurrent_renewals_of_one_token_share_one_request() {
        let (renewals, requests) = (Renewals::default(), AtomicU32::new(0));
        let renew = async |token: &str, is_there: bool| {
            renewals
                .once(token, async {
                    tokio::task::yield_now().await;
                    let n = requests.fetch_add(1, Ordering::Relaxed);
                    let access = Some(n.to_string());
                    let tokens = ProviderTokens { identity: None, access, refresh: None };
                    is_there.then_some(tokens).ok_or(SignInError::Busy)
                })
                .await
        };
        assert_eq!(renew("a", false).await, Err(SignInError::Busy));
        let (first, second) = tokio::join!(renew("a", true), renew("a", true));
        assert!(first.is_ok() && first == second);
        assert_ne!(renew("b", true).await, first);
        assert_eq!(requests.into_inner(), 3);
    }
}
