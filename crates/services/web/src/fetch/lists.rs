//! Lists and counts of a namespace's executions.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use everspan_proto::{common::Payload, workflowservice as api};
use everspan_types::rpc::Needs;

use crate::{
    counts::{CountQuery, StatusCounts},
    listing::{ExecutionKind, Listed, ListedPage},
    pieces::payload,
    visit::Visit,
};

/// How long a render waits for a count. A later result arrives as a live update.
const COUNT_WAIT: Duration = Duration::from_millis(40);
/// Largest page size that the list RPCs return.
const PAGE_MAX: usize = 1_000;

fn into_page<L: Into<Listed>>(found: Vec<L>, next: &Bytes) -> ListedPage {
    ListedPage {
        rows: found.into_iter().map(Into::into).collect(),
        next: BASE64_URL_SAFE_NO_PAD.encode(next),
    }
}

fn status_counts(groups: impl IntoIterator<Item = (Vec<Payload>, i64)>) -> StatusCounts {
    let one = |(values, count): (Vec<Payload>, i64)| {
        Some((payload::plain(values.first()?), u64::try_from(count).ok()?))
    };
    groups.into_iter().filter_map(one).collect()
}

/// Fetches one page of an execution list. `after` is the previous page's [`ListedPage::next`] token, or empty.
pub(crate) async fn page(
    visit: &Visit,
    kind: ExecutionKind,
    (namespace, filter): (&str, &str),
    size: i32,
    after: &str,
) -> Result<ListedPage, tonic::Status> {
    let next_page_token = BASE64_URL_SAFE_NO_PAD.decode(after).unwrap_or_default().into();
    let (namespace, query, page_size) = (namespace.to_owned(), filter.to_owned(), size);
    Ok(match kind {
        ExecutionKind::Workflow => {
            let request =
                api::ListWorkflowExecutionsRequest { namespace, query, page_size, next_page_token };
            let found = visit.call(&request).await?;
            into_page(found.executions, &found.next_page_token)
        }
        ExecutionKind::Activity => {
            let request =
                api::ListActivityExecutionsRequest { namespace, query, page_size, next_page_token };
            let found = visit.call(&request).await?;
            into_page(found.executions, &found.next_page_token)
        }
        ExecutionKind::Operation => {
            let request = api::ListNexusOperationExecutionsRequest {
                namespace,
                query,
                page_size,
                next_page_token,
            };
            let found = visit.call(&request).await?;
            into_page(found.operations, &found.next_page_token)
        }
    })
}

/// Fetches the first `count` executions of a list, in as many pages as that takes.
pub(crate) async fn recent(
    visit: &Visit,
    kind: ExecutionKind,
    list: (&str, &str),
    count: usize,
) -> Result<ListedPage, tonic::Status> {
    let mut all = ListedPage::default();
    // A page may be short although more follow.
    for _ in 0..count.div_ceil(PAGE_MAX) * 2 {
        let size = i32::try_from((count - all.rows.len()).min(PAGE_MAX)).unwrap_or(i32::MAX);
        let found = page(visit, kind, list, size, &all.next).await?;
        all.rows.extend(found.rows);
        all.next = found.next;
        if all.next.is_empty() || all.rows.len() >= count {
            break;
        }
    }
    Ok(all)
}

/// Counts executions by status.
pub(crate) async fn count(
    visit: &Visit,
    kind: ExecutionKind,
    namespace: &str,
    filter: &str,
) -> Result<StatusCounts, tonic::Status> {
    let query = format!("{filter} GROUP BY ExecutionStatus").trim_start().to_owned();
    let namespace = namespace.to_owned();
    Ok(match kind {
        ExecutionKind::Workflow => {
            let found =
                visit.call(&api::CountWorkflowExecutionsRequest { namespace, query }).await?;
            status_counts(found.groups.into_iter().map(|g| (g.group_values, g.count)))
        }
        ExecutionKind::Activity => {
            let found =
                visit.call(&api::CountActivityExecutionsRequest { namespace, query }).await?;
            status_counts(found.groups.into_iter().map(|g| (g.group_values, g.count)))
        }
        ExecutionKind::Operation => {
            let request = api::CountNexusOperationExecutionsRequest { namespace, query };
            let found = visit.call(&request).await?;
            status_counts(found.groups.into_iter().map(|g| (g.group_values, g.count)))
        }
    })
}

/// Returns cached execution counts by status, and refreshes them in the background if they are old. `None` if there are
/// none yet.
pub(crate) async fn cached_counts(visit: &Visit, query: CountQuery) -> Option<Arc<StatusCounts>> {
    // A count that is refused would also delay the next one of those who may read the namespace.
    if !visit.may(Needs::Read, Some(&query.namespace)) {
        return None;
    }
    let (cache, began) = (&visit.site.counts, Instant::now());
    if cache.begin(&query, began) {
        let counting = crate::background::spawn({
            let (visit, query) = (visit.clone(), query.clone());
            async move {
                let counts = count(&visit, query.kind, &query.namespace, &query.filter).await;
                visit.site.counts.end(&query, counts.ok(), began, Instant::now());
            }
        });
        let _ = tokio::time::timeout(COUNT_WAIT, counting).await;
    }
    cache.get(&query)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_counts_skip_groups_without_a_value() {
        let value = |text: &'static str| Payload { data: text.into(), ..Payload::default() };
        let counts = status_counts([(vec![value("\"Running\"")], 7), (vec![], 1)]);
        assert_eq!(counts, StatusCounts::from([("Running".into(), 7)]));
    }
}
