//! Delivers cookies that are too large for one response.
//!
//! nginx answers 502 if the headers of a response exceed 4 kB, and the tokens of one sign-in often do. So the node
//! keeps the cookies for a moment, and the browser fetches them by following redirects.

use std::{collections::VecDeque, fmt, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use uuid::Uuid;

/// Most bytes of cookies in one intermediate redirect. The rest of nginx's 4 kB header limit is for other headers.
const STEP_BYTES_MAX: usize = 3_500;
/// Most bytes of cookies and redirect URL in the final response, which may also have all headers of a page.
const LAST_BYTES_MAX: usize = 3_000;
/// Bytes that a `Set-Cookie` header takes in addition to its value.
const HEADER_BYTES: usize = "set-cookie: \r\n".len();
/// How long a browser may take to follow the redirects that deliver its session cookies.
pub(crate) const HANDOVER_TTL: Duration = Duration::from_secs(60);
/// Most cookie handovers (redirect chains that deliver large cookies) in progress. A further one evicts the oldest.
const HANDOVERS_MAX: usize = 1_000;

/// Where the browser goes once it has received all its session cookies. This type is sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HandoverTarget {
    /// Repeats the request to this URL, with its method and body, after the user's token was renewed.
    Repeat(String),
    /// Opens this page, after a sign-in with the identity provider.
    Page(String),
    /// Redirects to this page, after the sign-in form.
    Redirect(String),
    /// Shows the sign-in page, with the reason why the user has no access.
    NotAllowed { to: String, reason: String },
}

impl HandoverTarget {
    fn header_bytes(&self) -> usize {
        match self {
            Self::Repeat(to) | Self::Redirect(to) => to.len(),
            Self::Page(_) | Self::NotAllowed { .. } => 0,
        }
    }
}

/// One response in a cookie handover, the chain of redirects that delivers cookies too large for a single response.
/// This type is sent between nodes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HandoverStep {
    /// Values of `Set-Cookie`.
    pub(crate) cookies: Vec<String>,
    /// Where the browser goes once it has all cookies. Set only in the last response of the redirect chain.
    pub(crate) destination: Option<HandoverTarget>,
}

fn bytes(cookies: &[String]) -> usize {
    cookies.iter().map(|cookie| HEADER_BYTES + cookie.len()).sum()
}

/// Splits cookies across responses, in order. Each entry of `values` holds the cookies of one token, which stay in one
/// response if they fit.
pub(crate) fn steps(values: Vec<Vec<String>>, destination: HandoverTarget) -> Vec<HandoverStep> {
    let groups = values.into_iter().flat_map(|value| match bytes(&value) <= STEP_BYTES_MAX {
        true => vec![value],
        false => value.into_iter().map(|cookie| vec![cookie]).collect(),
    });
    let (mut steps, mut last) = (Vec::new(), HandoverStep::default());
    for group in groups {
        if !last.cookies.is_empty() && bytes(&last.cookies) + bytes(&group) > STEP_BYTES_MAX {
            steps.push(std::mem::take(&mut last));
        }
        last.cookies.extend(group);
    }
    if bytes(&last.cookies) + destination.header_bytes() > LAST_BYTES_MAX {
        steps.push(std::mem::take(&mut last));
    }
    steps.push(HandoverStep { destination: Some(destination), ..last });
    steps
}

/// The cookie handovers (redirect chains that deliver large cookies) that this node has begun, the oldest first.
#[derive(Default)]
pub(crate) struct Handovers(Mutex<VecDeque<Handover>>);

struct Handover {
    secret: Uuid,
    since: Instant,
    steps: Vec<HandoverStep>,
}

impl fmt::Debug for Handovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Handovers")
    }
}

impl Handovers {
    /// Stores the responses of a redirect chain that delivers cookies, and returns the secret with which a browser
    /// fetches them.
    pub(crate) fn keep(&self, now: Instant, steps: Vec<HandoverStep>) -> Uuid {
        let mut all = self.0.lock();
        all.retain(|one| now < one.since + HANDOVER_TTL);
        if all.len() >= HANDOVERS_MAX {
            all.pop_front();
        }
        let secret = Uuid::new_v4();
        all.push_back(Handover { secret, since: now, steps });
        secret
    }

    /// Returns response `number` of the cookie-delivering redirect chain with this secret. Fetching the last response
    /// removes the chain.
    pub(crate) fn step(&self, now: Instant, secret: Uuid, number: u8) -> Option<HandoverStep> {
        let mut all = self.0.lock();
        let at =
            all.iter().position(|one| one.secret == secret && now < one.since + HANDOVER_TTL)?;
        let step = all.get(at)?.steps.get(usize::from(number))?.clone();
        if step.destination.is_some() {
            all.remove(at);
        }
        Some(step)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::ReaderSession;

    #[test]
    fn cookies_split_over_redirects_fit_header_limit_for_any_token_size() {
        let sizes = [0, 40, 900, 1_500, 2_600, 3_000, 3_001, 5_000, 9_000, 12_000];
        let tokens = sizes.map(|size| "x".repeat(size));
        let tokens = || tokens.iter().map(|token| Some(token.as_str()).filter(|t| !t.is_empty()));
        for (key, renewal) in tokens().flat_map(|key| tokens().map(move |other| (key, other))) {
            for (identity, to) in tokens().flat_map(|identity| [(identity, 1), (identity, 2_500)]) {
                let values = ReaderSession { key, renewal, identity }.begin(true);
                let destination = HandoverTarget::Repeat("/".repeat(to));
                let mut steps = steps(values.clone(), destination.clone());
                let sent = steps.iter().flat_map(|step| &step.cookies);
                assert!(sent.eq(values.iter().flatten()));
                assert!(steps.len() <= 16, "browsers follow 20 redirects");
                let last = steps.pop().unwrap_or_default();
                assert_eq!(last.destination, Some(destination));
                assert!(bytes(&last.cookies) + to <= LAST_BYTES_MAX);
                for step in steps {
                    assert!(step.destination.is_none() && bytes(&step.cookies) <= STEP_BYTES_MAX);
                }
            }
        }
    }

    #[test]
    fn cookie_redirect_chain_is_forgotten_once_finished_expired_or_evicted() {
        let (handovers, now) = (Handovers::default(), Instant::now());
        let two = || steps(vec![vec!["x".repeat(3_200)]], HandoverTarget::Page("/".into()));
        let has = |now, secret, number| handovers.step(now, secret, number).is_some();
        let secret = handovers.keep(now, two());
        assert!(
            !has(now, Uuid::new_v4(), 0)
                && !has(now, secret, 2)
                && !has(now + HANDOVER_TTL, secret, 0)
        );
        assert!(has(now, secret, 0) && has(now, secret, 1) && !has(now, secret, 0));
        let secrets: Vec<Uuid> = (0..=HANDOVERS_MAX).map(|_| handovers.keep(now, two())).collect();
        assert!(!has(now, secrets[0], 0) && has(now, secrets[1], 0));
    }
}
