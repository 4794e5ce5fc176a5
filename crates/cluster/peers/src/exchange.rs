//! Multiplexes requests and responses on one stream. The overhead of a separate call for each request would exceed the
//! cost of most responses.

use std::{
    collections::VecDeque,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::{Bytes, BytesMut};
use foldhash::HashMap;
use futures::{Stream, stream};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    task::AbortHandle,
};
use tokio_util::task::TaskTracker;

use crate::messages::{Frame, FrameKind, Frames};

/// Most bytes of a body that are sent at once. Longer bodies go in parts, so that others need not wait.
const PART: usize = 256 << 10;
/// Most bytes and frames that are sent together.
const BATCH: (usize, usize) = (1 << 20, 128);

/// Most queued bytes of requests to one node. More requests are refused.
const QUEUED_MAX: usize = 64 << 20;

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerRequestError {
    /// The other node did nothing.
    #[error("{0}")]
    NotSent(String),
    /// The other node may have acted.
    #[error("{0}")]
    Unknown(String),
}

/// Queues frames for a stream.
#[derive(Clone, Debug)]
pub(crate) struct FrameSender {
    frames: mpsc::UnboundedSender<Frame>,
    /// Bytes of bodies that are not on the stream yet.
    queued: Arc<AtomicUsize>,
}

impl FrameSender {
    /// Creates a queue and its stream, which sends long frames in parts, in turn.
    pub(crate) fn new() -> (Self, impl Stream<Item = Frames>) {
        let (tx, rx) = mpsc::unbounded_channel();
        let queued: Arc<AtomicUsize> = Arc::default();
        let state = (rx, FrameQueue { long: VecDeque::new(), queued: queued.clone() });
        let stream = stream::unfold(state, |(mut frames, mut waiting)| async move {
            let batch = waiting.next(&mut frames).await?;
            Some((batch, (frames, waiting)))
        });
        (Self { frames: tx, queued }, stream)
    }

    fn has_room(&self, bytes: usize) -> bool {
        let queued = self.queued.load(Ordering::Relaxed);
        queued == 0 || queued + bytes <= QUEUED_MAX
    }

    /// Returns false if the stream has ended.
    fn send(&self, frame: Frame) -> bool {
        self.queued.fetch_add(frame.body.len(), Ordering::Relaxed);
        self.frames.send(frame).is_ok()
    }
}

/// Groups frames for a stream, and splits long ones.
struct FrameQueue {
    long: VecDeque<Frame>,
    queued: Arc<AtomicUsize>,
}

impl FrameQueue {
    /// The next frames to send. Waits until there are any.
    async fn next(&mut self, frames: &mut mpsc::UnboundedReceiver<Frame>) -> Option<Frames> {
        let mut batch = Vec::new();
        if self.long.is_empty() {
            self.sort(frames.recv().await?, &mut batch);
            // Let other tasks add their frames first, so that they are sent together.
            tokio::task::yield_now().await;
        }
        let mut size = 0;
        while size < BATCH.0 && batch.len() < BATCH.1 {
            let Ok(frame) = frames.try_recv() else { break };
            size += frame.body.len().min(PART);
            self.sort(frame, &mut batch);
        }
        if let Some(mut frame) = self.long.pop_front() {
            if frame.body.len() <= PART {
                batch.push(frame);
            } else {
                let body = frame.body.split_to(PART);
                batch.push(Frame { body, has_more: true, ..frame.clone() });
                self.long.push_back(frame);
            }
        }
        self.release_queued_bytes(batch.iter().map(|frame| frame.body.len()).sum());
        Some(Frames { frames: batch })
    }

    fn sort(&mut self, frame: Frame, batch: &mut Vec<Frame>) {
        // The rest of a request is useless if its caller no longer waits.
        if frame.kind() == FrameKind::Dropped
            && let Some(at) = self.long.iter().position(|other| other.id == frame.id)
        {
            let rest = self.long.remove(at).map_or(0, |rest| rest.body.len());
            self.release_queued_bytes(rest);
        }
        if frame.body.len() > PART { self.long.push_back(frame) } else { batch.push(frame) }
    }

    fn release_queued_bytes(&self, bytes: usize) {
        self.queued.fetch_sub(bytes, Ordering::Relaxed);
    }
}

/// Joins the parts of frames from the other end.
#[derive(Debug, Default)]
pub(crate) struct FrameAssembler {
    parts: HashMap<u64, BytesMut>,
}

impl FrameAssembler {
    /// Adds frames, and returns those that are complete now.
    pub(crate) fn whole(&mut self, frames: Frames) -> impl Iterator<Item = Frame> {
        frames.frames.into_iter().filter_map(|frame| self.take(frame))
    }

    fn take(&mut self, mut frame: Frame) -> Option<Frame> {
        if frame.has_more {
            self.parts.entry(frame.id).or_default().extend_from_slice(&frame.body);
            return None;
        }
        if let Some(mut parts) = self.parts.remove(&frame.id) {
            parts.extend_from_slice(&frame.body);
            frame.body = parts.freeze();
        }
        Some(frame)
    }
}

/// The requesting end of a stream. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestSender {
    inner: Arc<Mutex<PendingRequests>>,
    /// Signals that a request waits for a parked stream.
    demand: Arc<Notify>,
}

#[derive(Debug, Default)]
struct PendingRequests {
    next: u64,
    /// The queue of the open stream.
    out: Option<FrameSender>,
    /// Some if the stream was closed because nobody used it. Dropping a sender lets its request continue.
    parked: Option<Vec<oneshot::Sender<()>>>,
    /// `next` at the last [`RequestSender::park`].
    checked: u64,
    waiting: HashMap<u64, oneshot::Sender<Result<Bytes, PeerRequestError>>>,
}

impl PendingRequests {
    /// Sends a request on the open stream, and returns its ID.
    fn send(
        &mut self,
        topic: u32,
        body: Bytes,
        answer: oneshot::Sender<Result<Bytes, PeerRequestError>>,
    ) -> Result<u64, PeerRequestError> {
        self.next += 1;
        let id = self.next;
        let not_now = |why: &str| Err(PeerRequestError::NotSent(why.to_owned()));
        let Some(out) = &self.out else {
            return not_now("there is no connection to the node yet");
        };
        if !out.has_room(body.len()) {
            return not_now("too many messages are queued for the node");
        }
        if !out.send(Frame { id, topic, body, ..Frame::of(FrameKind::Request) }) {
            return not_now("the connection to the node is closing");
        }
        self.waiting.insert(id, answer);
        Ok(id)
    }
}

impl RequestSender {
    /// Sends requests on a new stream from now on.
    pub(crate) fn open(&self, out: FrameSender) {
        let mut inner = self.inner.lock();
        (inner.out, inner.parked) = (Some(out), None);
    }

    /// Gives the stream up, unless a request is open or was sent since the last call. Later requests wait for
    /// the next [`RequestSender::open`] or [`RequestSender::close`]. Returns true if it did so.
    pub(crate) fn park(&self) -> bool {
        let inner = &mut *self.inner.lock();
        let is_unused = std::mem::replace(&mut inner.checked, inner.next) == inner.next
            && inner.waiting.is_empty();
        if is_unused {
            (inner.out, inner.parked) = (None, Some(Vec::new()));
        }
        is_unused
    }

    /// Waits until a request needs the parked stream.
    pub(crate) async fn wait_for_demand(&self) {
        self.demand.notified().await;
    }

    /// Closes the stream. The other end may have acted on the open requests.
    pub(crate) fn close(&self, reason: &str) {
        let waiting = {
            let mut inner = self.inner.lock();
            (inner.out, inner.parked) = (None, None);
            std::mem::take(&mut inner.waiting)
        };
        for (_, answer) in waiting {
            let _ = answer.send(Err(PeerRequestError::Unknown(reason.to_owned())));
        }
    }

    /// Passes an answer to the caller that waits for it.
    pub(crate) fn deliver_response(&self, frame: Frame) {
        let waiting = self.inner.lock().waiting.remove(&frame.id);
        let Some(waiting) = waiting else { return };
        let _ = waiting.send(match frame.kind() {
            FrameKind::Answer => Ok(frame.body),
            FrameKind::Refused | FrameKind::Request | FrameKind::Dropped => {
                Err(PeerRequestError::NotSent(String::from_utf8_lossy(&frame.body).into_owned()))
            }
        });
    }

    /// Sends a request, and waits for the answer. If the caller stops waiting, the other end drops the
    /// request too.
    pub(crate) async fn request(&self, topic: u32, body: Bytes) -> Result<Bytes, PeerRequestError> {
        let (answer, answered) = oneshot::channel();
        let id = loop {
            let dialed = {
                let mut inner = self.inner.lock();
                let Some(parked) = &mut inner.parked else {
                    break inner.send(topic, body, answer)?;
                };
                let (dialing, dialed) = oneshot::channel();
                parked.push(dialing);
                dialed
            };
            self.demand.notify_one();
            let _ = dialed.await;
        };
        let _unless_answered = RequestGuard { sender: self, id };
        let lost = || Err(PeerRequestError::Unknown("the connection ended".into()));
        answered.await.unwrap_or_else(|_| lost())
    }
}

/// Withdraws a request if its caller stops waiting.
struct RequestGuard<'a> {
    sender: &'a RequestSender,
    id: u64,
}

impl Drop for RequestGuard<'_> {
    fn drop(&mut self) {
        let mut inner = self.sender.inner.lock();
        if inner.waiting.remove(&self.id).is_some()
            && let Some(out) = &inner.out
        {
            out.send(Frame { id: self.id, ..Frame::of(FrameKind::Dropped) });
        }
    }
}

/// The answering end of a stream. Dropping it cancels all open answers.
#[derive(Debug)]
pub(crate) struct RunningResponses {
    out: FrameSender,
    running: Arc<Mutex<HashMap<u64, AbortHandle>>>,
    /// Tracks the answers on all connections.
    tracker: TaskTracker,
}

impl RunningResponses {
    /// Creates this end, and its stream of answers. Only requests whose callers still wait get one.
    pub(crate) fn new(tracker: TaskTracker) -> (Self, impl Stream<Item = Frames>) {
        let (out, answers) = FrameSender::new();
        (Self { out, running: Arc::default(), tracker }, answers)
    }

    /// Begins to answer a request.
    pub(crate) fn begin(
        &self,
        id: u64,
        answer: impl Future<Output = Result<Bytes, String>> + Send + 'static,
    ) {
        let (out, running) = (self.out.clone(), self.running.clone());
        // Hold the lock until the task is recorded, so that it cannot end before.
        let mut guard = self.running.lock();
        let task = self.tracker.spawn(async move {
            let frame = match answer.await {
                Ok(body) => Frame { id, body, ..Frame::of(FrameKind::Answer) },
                Err(reason) => Frame { id, body: reason.into(), ..Frame::of(FrameKind::Refused) },
            };
            running.lock().remove(&id);
            out.send(frame);
        });
        guard.insert(id, task.abort_handle());
    }

    /// Cancels an answer, because nobody waits for it.
    pub(crate) fn end(&self, id: u64) {
        if let Some(task) = self.running.lock().remove(&id) {
            task.abort();
        }
    }
}

impl Drop for RunningResponses {
    fn drop(&mut self) {
        for (_, task) in self.running.lock().drain() {
            task.abort();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::StreamExt;

    use super::*;

    /// Connects both ends directly.
    fn pair<F: Future<Output = Result<Bytes, String>> + Send + 'static>(
        answer: impl Fn(u32, Bytes) -> F + Send + 'static,
    ) -> RequestSender {
        let sender = RequestSender::default();
        let (answering, answers) = RunningResponses::new(TaskTracker::new());
        let (out, requests) = FrameSender::new();
        sender.open(out);
        tokio::spawn(async move {
            let (mut requests, mut incoming) = (Box::pin(requests), FrameAssembler::default());
            while let Some(frames) = requests.next().await {
                for frame in incoming.whole(frames) {
                    match frame.kind() {
                        FrameKind::Request => {
                            answering.begin(frame.id, answer(frame.topic, frame.body));
                        }
                        _ => answering.end(frame.id),
                    }
                }
            }
        });
        let answers_to = sender.clone();
        tokio::spawn(async move {
            let (mut answers, mut incoming) = (Box::pin(answers), FrameAssembler::default());
            while let Some(frames) = answers.next().await {
                for frame in incoming.whole(frames) {
                    answers_to.deliver_response(frame);
                }
            }
        });
        sender
    }

    #[tokio::test]
    async fn concurrent_requests_of_any_size_get_their_own_responses() {
        let sender = pair(|topic, body| async move {
            if topic == 2 { Err("not now".into()) } else { Ok(body) }
        });
        let bodies = (0..300_usize).map(|n| Bytes::from(vec![n as u8; n * n * 6]));
        let request = bodies.map(|body| {
            let sender = sender.clone();
            async move { assert!(sender.request(1, body.clone()).await == Ok(body)) }
        });
        futures::future::join_all(request).await;
        let refused = sender.request(2, Bytes::new()).await;
        assert_eq!(refused, Err(PeerRequestError::NotSent("not now".into())));
        assert!(sender.inner.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn abandoned_request_is_cancelled_on_the_responding_node() {
        let (gone, is_gone) = oneshot::channel::<()>();
        let gone = Mutex::new(Some(gone));
        let sender = pair(move |_, _| {
            let gone = gone.lock().take();
            async move {
                // Dropped with the task that holds it.
                let _gone = gone;
                std::future::pending().await
            }
        });
        let request = sender.request(1, Bytes::from_static(b"when?"));
        assert!(tokio::time::timeout(Duration::from_millis(20), request).await.is_err());
        let waited = tokio::time::timeout(Duration::from_secs(10), is_gone).await;
        assert!(waited.is_ok_and(|gone| gone.is_err()));
    }

    #[tokio::test]
    async fn closed_stream_fails_pending_requests_as_unknown_and_later_ones_as_not_sent() {
        let sender = pair(|_, _| std::future::pending());
        let open = {
            let sender = sender.clone();
            tokio::spawn(async move { sender.request(1, Bytes::new()).await })
        };
        while sender.inner.lock().waiting.is_empty() {
            tokio::task::yield_now().await;
        }
        sender.close("gone");
        assert_eq!(open.await.ok(), Some(Err(PeerRequestError::Unknown("gone".into()))));
        let later = sender.request(1, Bytes::new()).await;
        assert!(matches!(later, Err(PeerRequestError::NotSent(_))), "{later:?}");
    }

    #[tokio::test]
    async fn requests_are_refused_while_the_send_queue_is_full() {
        let sender = RequestSender::default();
        let (out, requests) = FrameSender::new();
        let queued = out.queued.clone();
        sender.open(out);
        let body = Bytes::from(vec![0; QUEUED_MAX]);
        let mut open = Box::pin(sender.request(1, body.clone()));
        assert!(futures::poll!(&mut open).is_pending());
        let refused = sender.request(1, Bytes::from_static(b"?")).await;
        assert!(matches!(refused, Err(PeerRequestError::NotSent(_))), "{refused:?}");
        // The first parts are sent, and then the caller stops waiting.
        let mut requests = Box::pin(requests);
        for _ in 0..3 {
            requests.next().await;
        }
        assert_eq!(queued.load(Ordering::Relaxed), QUEUED_MAX - 3 * PART);
        drop(open);
        let last = requests.next().await.expect("that it is dropped");
        assert_eq!(last.frames.iter().map(Frame::kind).collect::<Vec<_>>(), [FrameKind::Dropped]);
        assert_eq!(queued.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn short_response_is_not_delayed_by_a_long_response() {
        let (out, batches) = FrameSender::new();
        let reply =
            |id, size| Frame { id, body: vec![7; size].into(), ..Frame::of(FrameKind::Answer) };
        for frame in [reply(1, 3 * PART), reply(2, 10), reply(3, 2 * PART)] {
            assert!(out.send(frame));
        }
        drop(out);
        let batches: Vec<Frames> = futures::executor::block_on(batches.collect());
        let ids: Vec<Vec<u64>> =
            batches.iter().map(|b| b.frames.iter().map(|f| f.id).collect()).collect();
        assert_eq!(ids, [vec![2, 1], vec![3], vec![1], vec![3], vec![1]]);
    }
}
