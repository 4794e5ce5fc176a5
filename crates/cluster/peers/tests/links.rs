//! Two nodes on real sockets.

#![allow(clippy::unwrap_used)]

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use everspan_base::wire::{PROTOCOL, PROTOCOL_OLDEST};
use everspan_peers::{
    ConnectionRuntimes, PeerListener, PeerOptions, PeerRequestError, Peers, RawResponse, Service,
    Topic,
};
use futures::future::BoxFuture;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional},
    net::{TcpListener, TcpStream},
    runtime::{Builder, Handle},
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

/// Longer than any test takes.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const SLOW_REQUEST: &str = "slow";

/// Answers each request with itself, and passes batches on.
struct Mirror(mpsc::UnboundedSender<Bytes>);

impl Service for Mirror {
    fn log(&self, batch: Bytes) {
        let _ = self.0.send(batch);
    }

    fn answer(&self, _: Topic, request: Bytes) -> BoxFuture<'static, RawResponse> {
        Box::pin(async {
            if request == SLOW_REQUEST {
                sleep(20 * POLL_INTERVAL).await;
            }
            Ok(request)
        })
    }
}

struct TestNode {
    peers: Peers,
    listener: PeerListener,
    batches: mpsc::UnboundedReceiver<Bytes>,
}

async fn node(me: u64, speaks: u8) -> TestNode {
    node_on(me, speaks, None).await
}

async fn node_on(me: u64, speaks: u8, connection_runtimes: Option<ConnectionRuntimes>) -> TestNode {
    let options = PeerOptions {
        me,
        address: String::new(),
        others: BTreeMap::new(),
        seeds: BTreeMap::new(),
        speaks,
        cluster: "test".into(),
        founded: None,
        is_old: false,
        is_open: false,
        tls: None,
        cuts: None,
        connection_runtimes,
    };
    let (peers, (tx, batches)) = (Peers::start(options).unwrap(), mpsc::unbounded_channel());
    let address = "127.0.0.1:0".parse().unwrap();
    let listener = PeerListener::start(address, peers.clone(), Mirror(tx)).await.unwrap();
    TestNode { peers, listener, batches }
}

/// A relay to a node. Returns its address, and the number of connections on which the node sent the greeting of a raw
/// connection.
async fn relay(to: SocketAddr) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, connections) = (listener.local_addr().unwrap(), Arc::new(AtomicUsize::new(0)));
    let counted = connections.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let counted = counted.clone();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(to).await?;
                far.write_u8(near.read_u8().await?).await?;
                let first = far.read_u8().await?;
                counted.fetch_add((first == b'e').into(), Relaxed);
                near.write_u8(first).await?;
                copy_bidirectional(&mut near, &mut far).await
            });
        }
    });
    (address.to_string(), connections)
}

/// Waits until a request and a batch of one node have reached the other.
async fn exchange(from: &Peers, to: &mut TestNode) {
    let (other, long) = (to.peers.me(), Bytes::from(vec![7; 3 << 20]));
    let answer = loop {
        match from.request(other, Topic::Shards, long.clone(), TEST_TIMEOUT).await {
            Err(PeerRequestError::NotSent(_)) => sleep(POLL_INTERVAL).await,
            answer => break answer,
        }
    };
    assert!(answer == Ok(long));
    let batch = loop {
        from.send(other, Bytes::from_static(b"b"));
        if let Ok(batch) = timeout(POLL_INTERVAL, to.batches.recv()).await {
            break batch.unwrap();
        }
    };
    assert!(batch.starts_with(b"b"));
}

#[tokio::test]
async fn nodes_exchange_requests_and_log_messages_on_raw_connections() {
    let (mut one, mut two) = (node(1, PROTOCOL).await, node(2, PROTOCOL_OLDEST).await);
    let (address, connections) = relay(two.listener.address()).await;
    two.peers.know(1, &one.listener.address().to_string()).unwrap();
    one.peers.know(2, &address).unwrap();
    timeout(TEST_TIMEOUT, exchange(&one.peers, &mut two)).await.unwrap();
    timeout(TEST_TIMEOUT, exchange(&two.peers, &mut one)).await.unwrap();
    assert!(connections.load(Relaxed) >= 2);
    assert!(two.peers.protocol() < PROTOCOL_OLDEST, "only the metadata raises the protocol");
}

#[tokio::test]
async fn raw_connection_opens_only_for_a_cluster_member() {
    let (one, mut two) = (node(1, PROTOCOL).await, node(2, PROTOCOL).await);
    one.peers.know(2, &two.listener.address().to_string()).unwrap();
    // Node 1 of the cluster `test`, which speaks protocol 17, asks for a connection for the log.
    let opening = b"\0\0\0\x0e\x0a\x0c\x08\x01\x12\x04test\x20\x11\x28\x11";
    let mut connection = TcpStream::connect(two.listener.address()).await.unwrap();
    connection
        .write_all(&[b"everspan line 1\n", &opening[..], b"\0\0\0\x05batch"].concat())
        .await
        .unwrap();
    let mut received = Vec::new();
    timeout(TEST_TIMEOUT, connection.read_to_end(&mut received)).await.unwrap().unwrap();
    let received = String::from_utf8_lossy(&received);
    assert!(received.contains("node 1 is not a member of this cluster"), "{received}");
    assert!(two.batches.is_empty());
    two.peers.know(1, &one.listener.address().to_string()).unwrap();
    timeout(TEST_TIMEOUT, exchange(&one.peers, &mut two)).await.unwrap();
}

#[tokio::test]
async fn bulk_request_timeout_grows_until_the_response_arrives() {
    for topic in [Topic::Shards, Topic::Meta] {
        let (one, mut two) = (node(1, PROTOCOL).await, node(2, PROTOCOL).await);
        let (address, connections) = relay(two.listener.address()).await;
        two.peers.know(1, &one.listener.address().to_string()).unwrap();
        one.peers.know(2, &address).unwrap();
        timeout(TEST_TIMEOUT, exchange(&one.peers, &mut two)).await.unwrap();
        let before = connections.load(Relaxed);
        let wait = || one.peers.bulk_wait(2, POLL_INTERVAL);
        let fetch = async {
            while one.peers.request_bulk(2, topic, SLOW_REQUEST.into(), wait()).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(TEST_TIMEOUT, fetch).await.unwrap();
        assert!(wait() > POLL_INTERVAL && connections.load(Relaxed) > before);
    }
}

/// A runtime on a thread of its own, which ends with the returned sender.
fn thread() -> (Handle, oneshot::Sender<()>) {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let (handle, (alive, end)) = (runtime.handle().clone(), oneshot::channel());
    std::thread::spawn(move || runtime.block_on(end));
    (handle, alive)
}

/// Blocks a runtime's thread until the returned sender is dropped.
async fn block(runtime: &Handle) -> std::sync::mpsc::Sender<()> {
    let ((hold, held), (sender, receiver)) = (std::sync::mpsc::channel(), oneshot::channel());
    runtime.spawn(async move {
        sender.send(()).unwrap();
        let _ = held.recv();
    });
    receiver.await.unwrap();
    hold
}

#[tokio::test]
async fn log_messages_are_delivered_while_other_threads_are_blocked() {
    let [links, log, requests] = [(); 3].map(|()| thread());
    let runtimes = ConnectionRuntimes { log: log.0.clone(), requests: requests.0.clone() };
    let start = |me| links.0.spawn(node_on(me, PROTOCOL, Some(runtimes.clone())));
    let (one, mut two) = (start(1).await.unwrap(), start(2).await.unwrap());
    two.peers.know(1, &one.listener.address().to_string()).unwrap();
    one.peers.know(2, &two.listener.address().to_string()).unwrap();
    timeout(TEST_TIMEOUT, exchange(&one.peers, &mut two)).await.unwrap();

    let _held = (block(&links.0).await, block(&requests.0).await);
    one.peers.send(2, Bytes::from_static(b"alone"));
    let arrival = async { while !two.batches.recv().await.unwrap().ends_with(b"alone") {} };
    timeout(TEST_TIMEOUT, arrival).await.unwrap();
}

#[tokio::test]
async fn blocked_log_thread_does_not_block_requests_and_receives_messages_later() {
    let (log, _alive) = thread();
    let held = block(&log).await;
    let runtimes = ConnectionRuntimes { log, requests: Handle::current() };
    let (one, mut two) = (node(1, PROTOCOL).await, node_on(2, PROTOCOL, Some(runtimes)).await);
    let (address, connections) = relay(two.listener.address()).await;
    two.peers.know(1, &one.listener.address().to_string()).unwrap();
    one.peers.know(2, &address).unwrap();
    // Node 1 gives up the silent connection, and opens another.
    let hanging = async {
        while connections.load(Relaxed) < 3 {
            one.peers.send(2, Bytes::from_static(b"b"));
            sleep(POLL_INTERVAL).await;
        }
        while one.peers.request(2, Topic::Shards, Bytes::new(), TEST_TIMEOUT).await.is_err() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TEST_TIMEOUT, hanging).await.unwrap();
    assert!(two.batches.is_empty());
    drop(held);
    let arrival = async {
        while !two.batches.try_recv().is_ok_and(|batch| batch.contains(&b'n')) {
            one.peers.send(2, Bytes::from_static(b"n"));
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TEST_TIMEOUT, arrival).await.unwrap();
}
