//! Relays: if the link between two nodes is down or lossy, their connections go through a third node.
//!
//! ```text
//! node 1                         node 3                          node 2
//!   Opening { relay_to: 2 } ───▶   RELAYED, 3 ─────────────────▶
//!                           ◀───   Verdict
//!   any connection ◀─────────────▶ copies bytes ◀──────────────▶ as if accepted from node 1
//! ```
//!
//! So heartbeats, logs and requests work as before, and no leader moves. Each hop has its own TLS. A relay only uses
//! direct links, so no loop can form.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    sync::Notify,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use super::{GrpcConnection, Peers, TIMEOUT, greeting::HEARTBEAT_INTERVAL};
use crate::{
    connection::PeerConnection,
    cuts::{NodeStream, RELAYED},
    messages::{Opening, Verdict},
    metrics::RelayGauge,
    route::{RouteChoice, RouteTrial},
    tls::{Dialer, Relay},
};

/// Pause between two trials of a link.
const TRIAL_PAUSE: Duration = Duration::from_secs(1);
/// Silence after which a relay ends a connection. All connections have more frequent keepalives.
const IDLE_MAX: Duration = Duration::from_secs(5);
const COPY_BYTES: usize = 32 << 10;

impl Peers {
    /// The nodes that this one reaches only through a relay.
    #[must_use]
    pub fn relayed(&self) -> Vec<u64> {
        let links = self.inner.links.read();
        links
            .iter()
            .filter(|(_, link)| link.meta.dialer.is_relayed())
            .map(|(node, _)| *node)
            .collect()
    }

    /// Tries another relay for a link whenever its heartbeats have `trouble`. Never returns.
    pub(super) async fn keep_route(self, connections: [GrpcConnection; 2], trouble: Arc<Notify>) {
        let node = connections[0].dialer.node;
        for attempt in 0..=usize::MAX {
            trouble.notified().await;
            let others = self.statuses().into_keys().filter(|other| *other != node);
            let mut others: Vec<Dialer> =
                others.filter_map(|other| self.direct_dialer(other)).collect();
            if !others.is_empty() {
                let via = others.swap_remove(attempt % others.len());
                let opening = Opening { by: self.introduction(), kind: 0, relay_to: node };
                self.try_relay(&connections, Arc::new(Relay { via, opening })).await;
            }
            sleep(TRIAL_PAUSE).await;
        }
    }

    /// A dialer for the direct link to a node, if that works.
    fn direct_dialer(&self, node: u64) -> Option<Dialer> {
        let dialer = self.link(node, |link| link.meta.dialer.clone()).ok()?;
        (self.is_reachable(node) && !dialer.is_relayed()).then(|| dialer.with_route(None))
    }

    /// Uses a relay for as long as it is the better route.
    async fn try_relay(&self, connections: &[GrpcConnection; 2], relay: Arc<Relay>) {
        let dialer = &connections[0].dialer;
        let (node, via) = (dialer.node, relay.via.node);
        let [direct, relayed] =
            [None, Some(relay.clone())].map(|route| GrpcConnection::new(dialer.with_route(route)));
        let switch = |route| {
            dialer.route.send_replace(route);
            connections.iter().for_each(GrpcConnection::close);
        };
        let (mut trial, mut gauge) = (RouteTrial::default(), None);
        loop {
            let via_relay =
                timeout(trial.relay_trip_max().unwrap_or(TIMEOUT), self.round_trip(&relayed));
            let trips = tokio::join!(self.round_trip(&direct), via_relay);
            match trial.record(trips.0, trips.1.ok().flatten()) {
                RouteChoice::Direct => break,
                RouteChoice::Relay if gauge.is_none() => {
                    warn!(
                        node,
                        via, "the link to a node is down or lossy: relaying through a third node"
                    );
                    gauge = Some(RelayGauge::raise());
                    switch(Some(relay.clone()));
                }
                RouteChoice::Relay | RouteChoice::Undecided => {}
            }
            if gauge.is_some() && trips.0.is_none() && self.follow_move(dialer).await {
                return;
            }
            sleep(HEARTBEAT_INTERVAL).await;
        }
        if gauge.is_some() {
            info!(node, via, "the link to a node is no longer relayed");
            switch(None);
        }
    }

    /// Replaces the link if its node answers at its other address. The relay may only know that address sooner.
    async fn follow_move(&self, dialer: &Dialer) -> bool {
        let Some(address) = self.other_address(dialer.node) else { return false };
        let Ok(uri) = format!("http://{address}").parse() else { return false };
        let connection = GrpcConnection::new(Dialer { uri, ..dialer.with_route(None) });
        self.round_trip(&connection).await.is_some() && self.connect(dialer.node, &address).is_ok()
    }

    async fn round_trip(&self, connection: &GrpcConnection) -> Option<Duration> {
        let (began, mut client) = (Instant::now(), connection.client());
        let request = self.head(self.hello());
        let hello = timeout(TIMEOUT, client.hello(request)).await.ok()?.ok()?;
        (hello.get_ref().node == connection.dialer.node).then(|| began.elapsed())
    }

    /// Relays a member's connection to another node, until either end closes it.
    pub(crate) async fn relay(&self, mut connection: PeerConnection, to: u64) -> io::Result<()> {
        let Some(dialer) = self.direct_dialer(to) else {
            let refusal = Some(format!("node {} does not reach node {to} either", self.me()));
            return connection.send(&Verdict { refusal }).await;
        };
        let mut far: NodeStream = timeout(TIMEOUT, dialer.dial()).await??;
        far.write_all(&[&[RELAYED][..], &self.me().to_be_bytes()[..]].concat()).await?;
        connection.send(&Verdict { refusal: None }).await?;
        let (near, far) = (split(connection.into_stream()), split(far));
        tokio::select! {
            ended = copy(near.0, far.1) => ended,
            ended = copy(far.0, near.1) => ended,
        }
    }
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(COPY_BYTES);
    while timeout(IDLE_MAX, from.read_buf(&mut buffer)).await?? > 0 {
        // A narrow link may take long. If it is dead, the other direction falls silent.
        to.write_all(&buffer).await?;
        to.flush().await?;
        buffer.clear();
    }
    Ok(())
}
