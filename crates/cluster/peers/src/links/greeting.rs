//! The heartbeats, in which nodes report their state several times a second, and the protocol that all of
//! them speak.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    sync::{Arc, LazyLock, atomic::Ordering},
    time::Duration,
};

use everspan_base::Time;
use everspan_clock::{CLOCK_TOLERANCE, ClockOffset, monotonic_time};
use everspan_listen::TlsFailure;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tonic::Code;
use tracing::{info, warn};

use super::{GrpcConnection, Peers, TIMEOUT, now, wall};
use crate::{
    health::PeerHealth,
    messages::{Health, Hello, NodeProblems},
    metrics,
    route::LATE_BY,
    view::PeerStatus,
};

/// Interval between heartbeats.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// How often a node checks whether an answer is late.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
/// How much the best round trip grows with each heartbeat, so that a longer route becomes the usual one.
const BEST_TRIP_DRIFT: Duration = Duration::from_micros(100);
/// The release of this node.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// Tells two processes with the same number apart.
static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(wall()));

/// Warning about a node that does not know this one.
const STRANGER: &str =
    "a node does not know this node: this node has not joined yet, or was removed";

impl Peers {
    /// The newest protocol that this node may speak.
    #[must_use]
    pub fn speaks(&self) -> u8 {
        self.inner.speaks
    }

    /// The protocol that all nodes of the cluster speak, as far as this one knows. Additions of a newer
    /// protocol must not be sent, or written where another node's replica would read them.
    #[must_use]
    pub fn protocol(&self) -> u8 {
        self.inner.protocol.load(Ordering::Acquire)
    }

    /// True if no other node would fail to understand a feature. `feature` is the protocol that added it.
    #[must_use]
    pub fn may_send(&self, feature: u8) -> bool {
        self.is_alone() || self.protocol() >= feature
    }

    /// Records that all nodes speak a protocol. This is final.
    pub fn raise_protocol(&self, to: u8) {
        let to = to.min(self.inner.speaks);
        if self.inner.protocol.fetch_max(to, Ordering::AcqRel) < to {
            info!(protocol = to, "all nodes now use this protocol version");
        }
    }

    pub(crate) fn hello(&self) -> Hello {
        let (health, relayed, problems) = (self.health(), self.relayed(), self.problems());
        let own = self.inner.own.lock().clone();
        Hello {
            node: self.inner.me,
            address: self.inner.address.clone(),
            is_closed: !self.inner.is_open.load(Ordering::SeqCst),
            founded: own.founded,
            is_old: self.inner.is_old,
            release: RELEASE.into(),
            is_open: self.inner.is_open_to_all,
            is_stranger: false,
            millis: wall(),
            protocol: self.protocol().into(),
            speaks: self.inner.speaks.into(),
            is_breakable: self.inner.cuts.is_some(),
            usage: own.usage,
            stop: own.stop.into(),
            misses_caller: false,
            late: Vec::new(),
            health,
            relayed,
            process: Some(*PROCESS),
            reached_process: None,
            silences_ms: BTreeMap::new(),
            problems: problems.0,
            setup: None,
        }
    }

    pub(crate) fn hello_in_reply(&self, caller: u64) -> Hello {
        let reached_process = self.inner.watch.lock().process_of(now(), caller);
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let silences_ms =
            self.silences().into_iter().map(|(node, time)| (node, millis(time))).collect();
        let setup = self.inner.own.lock().setup.clone();
        Hello {
            misses_caller: !self.view().has(caller),
            reached_process,
            silences_ms,
            setup,
            ..self.hello()
        }
    }

    /// True if a node reaches another process under this node's number. That may be the previous one, for a moment.
    #[must_use]
    pub fn has_duplicate_process(&self) -> bool {
        self.statuses().values().any(|status| status.reaches_this_process == Some(false))
    }

    /// The [`Peers::silences`] that began before this process, as other nodes reported them.
    #[must_use]
    pub fn inherited_silences(&self) -> BTreeMap<u64, Duration> {
        self.inner.watch.lock().inherited_silences(now()).collect()
    }

    /// What this node reports about itself.
    #[must_use]
    pub fn status(&self) -> PeerStatus {
        let (health, relayed, problems) = (self.health(), self.relayed(), self.problems());
        let own = self.inner.own.lock().clone();
        PeerStatus {
            founded: own.founded,
            is_old: self.inner.is_old,
            speaks: self.inner.speaks,
            release: RELEASE.into(),
            is_open: self.inner.is_open_to_all,
            is_breakable: self.inner.cuts.is_some(),
            usage: own.usage,
            health,
            relayed,
            setup: own.setup,
            problems,
            ..PeerStatus::default()
        }
    }

    fn health(&self) -> Option<Health> {
        self.inner.watch.lock().health()
    }

    /// Sets how fast this node finds itself, and reports that to others.
    pub fn set_health(&self, health: Health) {
        let has_changed = self.inner.watch.lock().set_health(now(), health);
        if has_changed {
            metrics::set_slow(health.slow());
            self.update_table(|_| {});
        }
    }

    /// True if this node's processor or network is slow, or it is isolated, and two other nodes are well.
    #[must_use]
    pub fn delays_callers(&self) -> bool {
        self.is_isolated() || self.inner.watch.lock().delays_callers(now())
    }

    /// The peers with which this node compares itself: those whose reports are fresh.
    #[must_use]
    pub fn watched_health(&self) -> Vec<PeerHealth> {
        self.inner.watch.lock().watched_health(now())
    }

    /// Wakes the peers about which the heartbeat of `node` has news.
    pub(crate) fn record_news(&self, node: u64, hello: &Hello) {
        let has_news = self.inner.watch.lock().problems_of(node).0 != hello.problems;
        if has_news || hello.is_closed || hello.health.is_some_and(|health| health.gives_up_work())
        {
            self.update_table(|table| table.wake(now(), node));
        }
        hello.late.iter().for_each(|late| self.suspect(*late));
    }

    /// Sends heartbeats to a node that may have failed, if it rests.
    pub(super) fn suspect(&self, node: u64) {
        self.update_table(|table| table.suspect(now(), node));
    }

    pub(super) fn rests(&self, node: u64) -> bool {
        self.inner.watch.lock().rests(node)
    }

    /// Waits until the next heartbeat to a node is due. The last one had this number of `news`.
    async fn pause(&self, node: u64, news: u64, connections: [&GrpcConnection; 2]) {
        let rest = self.inner.watch.lock().rest(now(), node, news);
        let Some(rest) = rest else { return sleep(HEARTBEAT_INTERVAL).await };
        connections.into_iter().for_each(GrpcConnection::close);
        let mut wakes = self.inner.wakes.subscribe();
        let woken = async { while self.rests(node) && wakes.changed().await.is_ok() {} };
        let _ = timeout(rest, woken).await;
        self.inner.watch.lock().wake(now(), node);
    }

    /// Notices that nodes are late or unreachable while no answer arrives. Never returns.
    async fn review<T>(&self) -> T {
        loop {
            sleep(REVIEW_INTERVAL).await;
            self.update_table(|_| {});
        }
    }

    /// Sends heartbeats to a node, and never returns. Signals `trouble` if one is lost or unusually late.
    pub(super) async fn greet(
        self,
        node: u64,
        heartbeats: GrpcConnection,
        meta: GrpcConnection,
        trouble: Arc<Notify>,
    ) {
        let mut best_trip = TIMEOUT;
        let mut refused = String::new();
        let mut was_silent = false;
        loop {
            let (sent_at, began) = (monotonic_time(), now());
            let (late, news) = self.inner.watch.lock().news();
            let (mut client, hello) = (heartbeats.client(), Hello { late, ..self.hello() });
            metrics::count_heartbeat();
            let mut route = heartbeats.dialer.route.subscribe();
            let answer = tokio::select! {
                answer = timeout(TIMEOUT, client.hello(self.head(hello))) => answer,
                never = self.review() => never,
                // The old route may hang.
                _ = route.changed() => continue,
            };
            drop(client);
            let trip = now().since(began);
            let is_troubled = match &answer {
                Ok(Ok(_)) => {
                    best_trip = trip.min(best_trip + BEST_TRIP_DRIFT);
                    trip >= best_trip + LATE_BY
                }
                // A relay must not get around a node's refusal.
                Ok(Err(status)) => {
                    TlsFailure::of(status).is_none() && status.code() != Code::FailedPrecondition
                }
                Err(_) => true,
            };
            if is_troubled {
                trouble.notify_waiters();
            }
            let is_silent = !matches!(answer, Ok(Ok(_)));
            if is_silent && !was_silent {
                tokio::spawn(warn_if_unresolved(node, heartbeats.dialer.uri.clone()));
            }
            was_silent = is_silent;
            match answer {
                Ok(Ok(hello)) => {
                    let hello = hello.into_inner();
                    if hello.node == node {
                        if hello.is_stranger && refused != STRANGER {
                            STRANGER.clone_into(&mut refused);
                            warn!(node, "{STRANGER}");
                        } else if !hello.is_stranger {
                            refused.clear();
                        }
                        let Hello {
                            is_closed,
                            founded,
                            is_old,
                            is_stranger,
                            release,
                            is_open,
                            is_breakable,
                            usage,
                            ..
                        } = hello;
                        let speaks = protocol(hello.speaks);
                        self.raise_protocol(protocol(hello.protocol));
                        let peer_status = PeerStatus {
                            founded,
                            is_old,
                            clock: read_clock(hello.millis, sent_at),
                            problems: NodeProblems(hello.problems),
                            is_stranger,
                            speaks,
                            release,
                            is_open,
                            is_breakable,
                            usage,
                            health: hello.health,
                            relayed: hello.relayed,
                            process: hello.process,
                            setup: hello.setup,
                            reaches_this_process: hello.reached_process.map(|id| id == *PROCESS),
                        };
                        self.update_table(|watch| {
                            watch.record_reply(now(), node, !is_closed, peer_status);
                            watch.record_round_trip(now(), node, trip);
                            watch.inherit_silences(now(), &hello.silences_ms);
                        });
                    } else {
                        warn!(
                            node,
                            found = hello.node,
                            "another node responds at a node's address"
                        );
                        self.update_table(|watch| watch.record_miss(node));
                    }
                }
                other => {
                    if let Ok(Err(status)) = &other {
                        if let Some(failure) = TlsFailure::of(status) {
                            let reason = failure.to_string();
                            if reason != refused {
                                warn!(node, reason, "no TLS connection to another node");
                                refused = reason;
                            }
                        } else if status.code() == Code::FailedPrecondition
                            && status.message() != refused
                        {
                            status.message().clone_into(&mut refused);
                            warn!(node, reason = refused, "a node rejects this node");
                        }
                    }
                    self.update_table(|watch| watch.record_miss(node));
                }
            }
            self.pause(node, news, [&heartbeats, &meta]).await;
        }
    }
}

/// The clock in an answer that has just arrived, unless this process was paused since it sent the heartbeat.
fn read_clock(millis: i64, sent_at: Duration) -> Option<ClockOffset> {
    let trip = monotonic_time().saturating_sub(sent_at);
    let wall = Time::ZERO + Duration::from_millis(u64::try_from(millis).ok()?);
    (trip < CLOCK_TOLERANCE).then(|| ClockOffset::new(wall, sent_at + trip / 2))
}

/// Looks the name up itself, since a resolver may take longer to fail than a heartbeat waits.
async fn warn_if_unresolved(node: u64, uri: http::Uri) {
    let Some(address) = uri.authority().map(http::uri::Authority::as_str) else { return };
    if let Err(error) = tokio::net::lookup_host(address).await {
        warn!(node, address, %error, "the name of another node does not resolve");
    }
}

fn protocol(announced: u32) -> u8 {
    u8::try_from(announced).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use super::*;

    #[test]
    fn heartbeats_and_status_reads_do_not_deadlock() {
        let (peers, (done, ended)) = (Peers::alone(), mpsc::channel());
        let reads: [fn(&Peers); 2] = [|p| drop(p.status()), |p| drop(p.hello_in_reply(2))];
        for read in reads.repeat(2) {
            let (peers, done) = (peers.clone(), done.clone());
            thread::spawn(move || {
                (0..50_000).for_each(|_| read(&peers));
                done.send(()).unwrap();
            });
        }
        for _ in 0..4 {
            ended.recv_timeout(Duration::from_secs(120)).expect("a thread is blocked");
        }
    }
}
