//! A node uploads segments of its logs and snapshots of its replicas. An upload is a task of its own, which outlasts
//! the timeouts of the requests that wait for it.

use std::{sync::Arc, time::Duration};

use everspan_backup_format::{
    LogPosition, Segment, SegmentPart, ShippedRange, SnapshotOrder, names,
};
use everspan_memory::budget;
use everspan_objects::{ObjectStore, StoreError};
use everspan_shard::{RangeError, is_local_row};
use everspan_storage::Batch;
use everspan_types::{Backoff, Error, Result};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::{
    context::Context,
    metrics::ObjectKind,
    peer_requests::{
        BackupPeerRequest, RangeOrder, StoredParts, UploadOrder, UploadWork, Uploaded,
    },
};
use crate::{
    buffers::upload_claim,
    restore_points::Timeline,
    retry::{is_unavailable, retry_until},
};

/// How long a request waits for an upload before it reports that the upload is still running.
const POLL_MAX: Duration = Duration::from_secs(3);
/// Timeout of a request that polls another node's upload.
const ANSWER_MAX: Duration = Duration::from_secs(8);
/// An upload is canceled, and its result dropped, if no request has waited for it for this long.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(10);
/// Failed uploads never reduce the segment size limit below this.
const OBJECT_BYTES_MIN: usize = 256 << 10;
/// Maximum rate at which a snapshot upload reads from one shard, so that the replica can keep working.
const BYTES_PER_SECOND: f64 = 64e6;
/// Attempts to store one part of a snapshot. The delay between them doubles.
const PART_TRIES: u32 = 6;
const PART_DELAYS: Backoff = Backoff::from_millis(250, 4_000);
/// How long an upload waits for the local replica to reach a log entry that the shard's leader has committed.
const LAG_MAX: Duration = Duration::from_secs(2);
const LAG_DELAY: Duration = Duration::from_millis(20);

/// Has `node` perform an upload, and waits however long that takes. The outer error means that the node did not
/// respond.
pub(super) async fn run_on(
    context: &Arc<Context>,
    node: u64,
    order: &UploadOrder,
) -> Result<Result<Uploaded>> {
    loop {
        let result = if node == context.placement.peers.me() {
            poll(context, order.clone()).await
        } else {
            context.request(node, &BackupPeerRequest::Upload(order.clone()), ANSWER_MAX).await?
        };
        if let Some(result) = result {
            return Ok(result);
        }
    }
}

/// Starts an upload on this node unless it is already running. Returns `None` if it does not end within [`POLL_MAX`].
pub(super) async fn poll(context: &Arc<Context>, order: UploadOrder) -> Option<Result<Uploaded>> {
    let name = order.name().to_owned();
    let start = || {
        let result = watch::Sender::new(None);
        context.runtime.spawn(supervise(context.clone(), order, result.clone()));
        result
    };
    let mut result = context.uploads.lock().entry(name).or_insert_with(start).subscribe();
    let ended = timeout(POLL_MAX, result.wait_for(Option::is_some)).await;
    ended.ok()?.ok()?.clone()
}

async fn supervise(
    context: Arc<Context>,
    order: UploadOrder,
    result: watch::Sender<Option<Result<Uploaded>>>,
) {
    let work = async {
        result.send_replace(Some(upload(&context, &order).await));
        std::future::pending().await
    };
    let abandoned = async {
        let mut awaited_at = Instant::now();
        while awaited_at.elapsed() < ABANDONED_TIMEOUT {
            sleep(POLL_MAX).await;
            if result.receiver_count() > 0 {
                awaited_at = Instant::now();
            }
        }
    };
    tokio::select! {
        () = work => {}
        () = abandoned => {}
    }
    context.uploads.lock().remove(order.name());
}

fn unavailable(error: impl std::fmt::Display) -> Error {
    Error::unavailable(error.to_string())
}

async fn upload(context: &Context, order: &UploadOrder) -> Result<Uploaded> {
    let store = context.store()?;
    // Otherwise a node with another URL, or with a directory of its own, would upload where no restore reads.
    if *context.seen_timeline.lock() != Some(order.timeline) {
        let found = Timeline::new(store.clone()).try_manifest(order.manifest).await;
        if found.map_err(unavailable)?.is_none_or(|found| found.timeline != order.timeline) {
            return Err(Error::FailedPrecondition(format!(
                "its storage {} does not contain the manifests that the coordinating node wrote: all nodes need \
                 the same storage",
                store.url()
            )));
        }
        *context.seen_timeline.lock() = Some(order.timeline);
    }
    match &order.work {
        UploadWork::Segment { name, ranges, halvings } => {
            let room = context.options.object_bytes.checked_shr(*halvings).unwrap_or(0);
            upload_segment(context, store, name, ranges, room.max(OBJECT_BYTES_MIN)).await
        }
        UploadWork::ShardSnapshot(snapshot) => {
            upload_snapshot(context, store, snapshot).await.map(Uploaded::ShardSnapshot)
        }
    }
}

async fn upload_segment(
    context: &Context,
    store: &ObjectStore,
    name: &str,
    ranges: &[RangeOrder],
    mut room: usize,
) -> Result<Uploaded> {
    let (mut segment, mut shipped, mut lacking) = (Segment::default(), Vec::new(), Vec::new());
    let until = Instant::now() + LAG_MAX;
    for &RangeOrder { shard, after, last } in ranges {
        let read = loop {
            match context.placement.shards.read_rows(shard, after.index, last.index, room).await {
                Err(RangeError::NotYet { .. }) if Instant::now() < until => sleep(LAG_DELAY).await,
                read => break read,
            }
        };
        let continues = |fingerprint| after.is_same_entry(LogPosition { fingerprint, ..after });
        let Some(read) = read.ok().filter(|read| continues(read.after_fingerprint)) else {
            lacking.push(shard);
            continue;
        };
        let is_whole = read.last == last.index;
        let reached =
            if is_whole { last } else { LogPosition { index: read.last, fingerprint: 0 } };
        let bytes = if read.is_empty { 0 } else { read.rows.len() as u64 };
        shipped.push(ShippedRange { shard, last: reached, bytes });
        room = room.saturating_sub(read.rows.len());
        segment.parts.push(SegmentPart {
            shard,
            after: after.index,
            last: read.last,
            rows: read.rows,
        });
        if room == 0 {
            break;
        }
    }
    if !shipped.is_empty() {
        // A segment does not wait: a node has one at a time, and it frees the memory of the log.
        let bytes = segment.parts.iter().map(|part| part.rows.len()).sum();
        let _memory = budget().force(upload_claim(bytes));
        let body = tokio::task::spawn_blocking(move || segment.to_bytes());
        let body = body.await.map_err(unavailable)?.into();
        Context::put(store, ObjectKind::Segment, name, body).await.map_err(unavailable)?;
    }
    Ok(Uploaded::Segment { shipped, lacking })
}

async fn upload_snapshot(
    context: &Context,
    store: &ObjectStore,
    order: &SnapshotOrder,
) -> Result<StoredParts> {
    let _permit = context.snapshot_permits.acquire().await.map_err(unavailable)?;
    let (shards, me) = (&context.placement.shards, context.placement.peers.me());
    let mut copied = StoredParts { parts: 0, bytes: 0 };
    let (mut next, mut part, mut part_bytes) = (Some(bytes::Bytes::new()), Batch::default(), 0);
    let (full_bytes, mut memory) = (context.options.object_bytes / 2, None);
    while let Some(from) = next {
        if memory.is_none() {
            memory = Some(budget().reserve(upload_claim(full_bytes)).await);
        }
        let read = || shards.page(me, order.shard, order.index, from.clone());
        let page = retry_until(Instant::now() + LAG_MAX, LAG_DELAY, is_unavailable, read).await?;
        sleep(Duration::from_secs_f64(page.bytes() as f64 / BYTES_PER_SECOND)).await;
        let rows;
        (rows, next) = page.into_rows();
        for (key, value) in rows.into_iter().filter(|(key, _)| !is_local_row(key)) {
            part_bytes += key.len() + value.len();
            part.put(key, value);
        }
        if part_bytes >= full_bytes || (next.is_none() && !part.is_empty()) {
            let mut memory = memory.take();
            if let Some(memory) = &mut memory {
                memory.resize(upload_claim(part_bytes).bytes);
            }
            let name = names::snapshot_part(&order.name, copied.parts);
            put_part(store, &name, std::mem::take(&mut part)).await?;
            copied.parts += 1;
            copied.bytes += std::mem::take(&mut part_bytes) as u64;
        }
    }
    Ok(copied)
}

/// Uploads one snapshot part, with retries. Without them, a large snapshot would never complete on storage that fails
/// intermittently.
async fn put_part(store: &ObjectStore, name: &str, part: Batch) -> Result<()> {
    let body = tokio::task::spawn_blocking(move || part.encode()).await.map_err(unavailable)?;
    let mut tries = 1;
    loop {
        match Context::put(store, ObjectKind::ShardSnapshot, name, body.clone()).await {
            Err(StoreError::Unavailable(_)) if tries < PART_TRIES => {
                sleep(PART_DELAYS.nth(tries - 1)).await;
                tries += 1;
            }
            written => return written.map_err(unavailable),
        }
    }
}
