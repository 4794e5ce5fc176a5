//! Many nodes on real sockets, most of which exchange only occasional heartbeats. It is a single test, because metrics
//! are global to the process.

#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use everspan_base::wire::PROTOCOL;
use everspan_peers::{
    Cut, CutSwitch, NodeUsage, PeerListener, PeerOptions, Peers, RawResponse, Service, Topic,
};
use futures::future::BoxFuture;
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

const NODES: u64 = 10;
/// Longer than any step takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Writes a second of an idle node: heartbeats to two nodes, and keepalives on their connections, make about 50. Open
/// connections to all nine others add as many.
const IDLE_WRITES_MAX: f64 = 70.0;
/// Far less than the heartbeats to resting peers take to come round.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers each request with itself, and passes batches on.
struct Echoing(mpsc::UnboundedSender<Bytes>);

impl Service for Echoing {
    fn log(&self, batch: Bytes) {
        let _ = self.0.send(batch);
    }

    fn answer(&self, _: Topic, request: Bytes) -> BoxFuture<'static, RawResponse> {
        Box::pin(async { Ok(request) })
    }
}

struct RingNode {
    peers: Peers,
    listener: PeerListener,
    batches: mpsc::UnboundedReceiver<Bytes>,
    cuts: CutSwitch,
}

async fn node(me: u64) -> RingNode {
    let cuts = CutSwitch::default();
    let options = PeerOptions {
        me,
        address: String::new(),
        others: BTreeMap::new(),
        seeds: BTreeMap::new(),
        speaks: PROTOCOL,
        cluster: "test".into(),
        founded: None,
        is_old: false,
        is_open: false,
        tls: None,
        cuts: Some(cuts.clone()),
        connection_runtimes: None,
    };
    let (peers, (tx, batches)) = (Peers::start(options).unwrap(), mpsc::unbounded_channel());
    let address = "127.0.0.1:0".parse().unwrap();
    let listener = PeerListener::start(address, peers.clone(), Echoing(tx)).await.unwrap();
    RingNode { peers, listener, batches, cuts }
}

async fn until(within: Duration, what: &str, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        assert!(began.elapsed() < within, "{what}");
        sleep(Duration::from_millis(10)).await;
    }
    println!("{what}: {:?}", began.elapsed());
}

/// Waits until unused connections have closed.
async fn until_quiet() {
    let writes = || {
        let families = prometheus::gather();
        let family = families.iter().find(|family| family.name() == "everspan_peer_writes_total");
        family.unwrap().get_metric()[0].get_counter().get_value()
    };
    let began = Instant::now();
    loop {
        let before = writes();
        let since = Instant::now();
        sleep(Duration::from_secs(3)).await;
        let each = (writes() - before) / NODES as f64 / since.elapsed().as_secs_f64();
        println!("a node writes {each} times a second");
        if each < IDLE_WRITES_MAX {
            return;
        }
        assert!(began.elapsed() < TEST_TIMEOUT, "the nodes stay busy");
    }
}

#[tokio::test]
async fn idle_nodes_contact_few_peers_and_still_notice_peer_state_changes() {
    let mut nodes = futures::future::join_all((1..=NODES).map(node)).await;
    for node in &nodes {
        for other in &nodes {
            node.peers.know(other.peers.me(), &other.listener.address().to_string()).unwrap();
        }
        node.peers.raise_protocol(PROTOCOL);
        node.peers.open(true);
    }
    let all: Vec<Peers> = nodes.iter().map(|node| node.peers.clone()).collect();
    let see = |count: u64, peers: &[Peers]| peers.iter().all(|p| p.view().count() as u64 == count);
    until(TEST_TIMEOUT, "all meet", || see(NODES, &all)).await;
    until_quiet().await;

    // The first messages on closed connections arrive.
    let (one, text) = (&all[0], Bytes::from_static(b"text"));
    assert_eq!(one.request(5, Topic::Shards, text.clone(), TEST_TIMEOUT).await, Ok(text.clone()));
    one.send(5, text.clone());
    assert_eq!(timeout(TEST_TIMEOUT, nodes[4].batches.recv()).await.unwrap(), Some(text.clone()));

    let usage = NodeUsage { disk_bytes: 7, ..NodeUsage::default() };
    all[5].set_usage(usage);
    one.refresh().await;
    assert_eq!(one.statuses()[&6].usage, Some(usage));

    all[9].open(false);
    until(DETECTION_TIMEOUT, "all see that a node stops", || see(NODES - 1, &all)).await;
    all[9].open(true);
    until(DETECTION_TIMEOUT, "all see that it stays", || see(NODES, &all)).await;

    // Node 10 falls silent together with both nodes that watch it.
    for node in &nodes[7..] {
        node.cuts.set(Cut { from: (1..=NODES).collect(), to: (1..=NODES).collect() });
    }
    until(DETECTION_TIMEOUT, "all drop two silent nodes", || {
        all[..7].iter().all(|peers| !peers.view().has(8) && !peers.view().has(9))
    })
    .await;
    until(DETECTION_TIMEOUT, "all drop the third", || see(7, &all[..7]) && see(1, &all[7..])).await;
    nodes.iter().for_each(|node| node.cuts.set(Cut::default()));
    until(TEST_TIMEOUT, "all meet again", || see(NODES, &all)).await;

    // Nobody watches this link, so a request finds that it is broken.
    nodes[0].cuts.set(Cut { from: [7].into(), to: [7].into() });
    assert!(one.request(7, Topic::Shards, text.clone(), TEST_TIMEOUT).await.is_err());
    until(TEST_TIMEOUT, "a third node relays", || one.relayed() == [7] && one.view().has(7)).await;
    let relayed = async {
        while one.request(7, Topic::Shards, text.clone(), TEST_TIMEOUT).await != Ok(text.clone())
            || nodes[6].batches.try_recv().is_err()
        {
            one.send(7, text.clone());
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TEST_TIMEOUT, relayed).await.unwrap();
}
