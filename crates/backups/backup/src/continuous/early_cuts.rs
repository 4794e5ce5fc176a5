//! Requests cuts ahead of schedule. A burst of changes could otherwise fill a log between two cuts, and leave a gap
//! although the store works.

use std::{sync::Arc, time::Duration};

use super::{context::Context, peer_requests::BackupPeerRequest};

/// Interval between two checks of how many bytes this node's log keeps for the backup.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A node requests a restore point ahead of schedule once the log bytes that it keeps for the backup exceed their limit
/// divided by this. The rest of the limit is for changes during the upload.
const LIMIT_PARTS: u64 = 8;

/// Asks the backup coordinator for a restore point ahead of schedule whenever this node's log fills up with entries
/// that are not backed up yet. Runs on every node.
pub(super) async fn request(context: Arc<Context>) {
    let (meta, shards) = (&context.placement.meta, &context.placement.shards);
    let bytes_max = context.options.kept_log_bytes_max as u64 / LIMIT_PARTS;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let writes = context.writing_role().is_some();
        if !writes || shards.kept_log_bytes().await <= bytes_max {
            continue;
        }
        if meta.leads() {
            context.log_fills.notify_one();
        } else if meta.leader() != 0 {
            // The next check repeats a lost request.
            let request = BackupPeerRequest::EarlyCut;
            let _ = context.request::<()>(meta.leader(), &request, CHECK_INTERVAL).await;
        }
    }
}
