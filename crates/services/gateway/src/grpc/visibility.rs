//! RPCs that list and count workflows.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use everspan_clock::now;
use everspan_execution::state::import::{INACTIVE_COPY, MODE_ATTRIBUTE};
use everspan_meta::Namespace;
use everspan_proto::{workflow::WorkflowExecutionInfo, workflowservice as api};
use everspan_types::{Error, Result, Time, failure};
use everspan_visibility::{
    AttributeType, PageToken, Query, Record, closed_query, count_response, open_query,
};

use super::{CallContext, Frontend};

/// Time before a call's deadline at which its search gives up, so that the client receives the reason.
const SEARCH_MARGIN: Duration = Duration::from_millis(5);

/// The type of a namespace's custom search attribute.
fn custom_type(namespace: &Namespace, name: &str) -> Option<AttributeType> {
    AttributeType::from_name(crate::validate::type_name(*namespace.attributes.get(name)?)?)
}

/// True if a list shows the records of failures. The Temporal server has none, so the filter must name them.
pub(super) fn shows_failures(query: &Query) -> bool {
    query.names().iter().any(|name| failure::ATTRIBUTES.contains(name))
}

/// A run in the API's form. Its search attributes have their registered types, whichever its clients gave.
pub(super) fn info(
    mut record: Record,
    namespace: &Namespace,
    with_failure: bool,
) -> WorkflowExecutionInfo {
    for (name, value) in &mut record.search_attributes {
        let other = custom_type(namespace, name).filter(|kind| *kind != value.kind());
        if let Some(registered) = other.and_then(|kind| value.as_kind(kind)) {
            *value = registered;
        }
    }
    let mut info = record.to_info();
    if let Some(shown) = info.search_attributes.as_mut().filter(|_| with_failure) {
        let field =
            |name: &str| Some((name.to_owned(), record.search_attributes.get(name)?.to_payload()));
        shown.indexed_fields.extend(failure::ATTRIBUTES.into_iter().filter_map(field));
    }
    info
}

/// The time of `NOW()` in a list: that of its first page.
pub(super) fn list_time(cx: &CallContext, token: &[u8]) -> Time {
    PageToken::from_bytes(token).ok().and_then(|token| token.now).unwrap_or(cx.now)
}

/// Parses the query of a list of workflows.
fn parse_list(namespace: &Namespace, text: &str, now: Time) -> Result<Query> {
    Query::parse_list(text, &|name| custom_type(namespace, name), now)
}

impl Frontend {
    /// The number of a namespace's inactive copies, and the filter that lists them.
    ///
    /// # Errors
    /// Those of a count.
    pub async fn inactive_copies(&self, namespace: &str) -> Result<(u64, String)> {
        let namespace = self.meta().snapshot().namespace(namespace)?;
        let filter = format!("{MODE_ATTRIBUTE} = '{INACTIVE_COPY}'");
        let query = Arc::new(self.parse(&namespace, &filter)?);
        let counted = count_response(self.shards().count(namespace.id, query).await?);
        Ok((counted.count.unsigned_abs(), filter))
    }

    /// Parses a filter for a namespace's runs.
    pub(crate) fn parse(&self, namespace: &Namespace, text: &str) -> Result<Query> {
        self.parse_at(namespace, text, now())
    }

    /// The same, with a time for `NOW()`.
    pub(crate) fn parse_at(&self, namespace: &Namespace, text: &str, now: Time) -> Result<Query> {
        Query::parse_at(text, &|name| custom_type(namespace, name), now)
    }

    /// Counts runs over all shards.
    ///
    /// # Errors
    /// `UNAVAILABLE` if a shard has no leader.
    pub(super) async fn count_runs(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        query: Query,
    ) -> Result<api::CountWorkflowExecutionsResponse> {
        let query = Arc::new(query);
        let count = || self.shards().count(namespace.id, query.clone());
        Ok(count_response(self.search_in_turn(cx, namespace, count).await?))
    }

    /// Lists a page of runs. Also returns the next page token, which is empty at the end.
    ///
    /// # Errors
    /// `DEADLINE_EXCEEDED` if the search reaches neither a match nor the end of the list in time.
    pub(crate) async fn page(
        &self,
        cx: &CallContext,
        namespace: &Namespace,
        query: Query,
        size: i32,
        token: &[u8],
    ) -> Result<(Vec<WorkflowExecutionInfo>, Bytes)> {
        let max = self.limits().visibility_page_max;
        let size = usize::try_from(size).ok().filter(|n| *n > 0).unwrap_or(max).min(max);
        let (checksum, now) = (query.checksum(), query.now());
        let after = if token.is_empty() {
            None
        } else {
            let token = PageToken::from_bytes(token)?;
            if (token.query, token.now) != (checksum, now) {
                return Err(Error::invalid("the page token belongs to another query"));
            }
            Some(token.cursor)
        };
        let with_failure = shows_failures(&query);
        let query = Arc::new(query);
        let list = || self.shards().list(namespace.id, query.clone(), after, size);
        let page = self.search_in_turn(cx, namespace, list);
        let page = tokio::time::timeout(cx.wait().saturating_sub(SEARCH_MARGIN), page).await;
        let page = page.map_err(|_| {
            let why = "context deadline exceeded: the search has found no match yet; narrow the \
                       filter, or allow more time";
            Error::DeadlineExceeded(why.into())
        })??;
        let next = page.next.map(|cursor| PageToken { query: checksum, cursor, now }.to_bytes());
        let infos =
            page.records.into_iter().map(|record| info(record, namespace, with_failure)).collect();
        Ok((infos, next.unwrap_or_default()))
    }

    pub(crate) async fn list_workflow_executions(
        &self,
        cx: CallContext,
        r: api::ListWorkflowExecutionsRequest,
    ) -> Result<api::ListWorkflowExecutionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = parse_list(&namespace, &r.query, list_time(&cx, &r.next_page_token))?;
        let (executions, next_page_token) =
            self.page(&cx, &namespace, query, r.page_size, &r.next_page_token).await?;
        Ok(api::ListWorkflowExecutionsResponse { executions, next_page_token })
    }

    pub(crate) async fn scan_workflow_executions(
        &self,
        cx: CallContext,
        r: api::ScanWorkflowExecutionsRequest,
    ) -> Result<api::ScanWorkflowExecutionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = parse_list(&namespace, &r.query, list_time(&cx, &r.next_page_token))?;
        let (executions, next_page_token) =
            self.page(&cx, &namespace, query, r.page_size, &r.next_page_token).await?;
        Ok(api::ScanWorkflowExecutionsResponse { executions, next_page_token })
    }

    pub(crate) async fn list_open_workflow_executions(
        &self,
        cx: CallContext,
        r: api::ListOpenWorkflowExecutionsRequest,
    ) -> Result<api::ListOpenWorkflowExecutionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let (executions, next_page_token) = self
            .page(&cx, &namespace, open_query(&r)?, r.maximum_page_size, &r.next_page_token)
            .await?;
        Ok(api::ListOpenWorkflowExecutionsResponse { executions, next_page_token })
    }

    pub(crate) async fn list_closed_workflow_executions(
        &self,
        cx: CallContext,
        r: api::ListClosedWorkflowExecutionsRequest,
    ) -> Result<api::ListClosedWorkflowExecutionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let (executions, next_page_token) = self
            .page(&cx, &namespace, closed_query(&r)?, r.maximum_page_size, &r.next_page_token)
            .await?;
        Ok(api::ListClosedWorkflowExecutionsResponse { executions, next_page_token })
    }

    pub(crate) async fn count_workflow_executions(
        &self,
        cx: CallContext,
        r: api::CountWorkflowExecutionsRequest,
    ) -> Result<api::CountWorkflowExecutionsResponse> {
        let namespace = self.namespace(&r.namespace)?;
        let query = Query::parse_count(&r.query, &|name| custom_type(&namespace, name), cx.now)?;
        self.count_runs(&cx, &namespace, query).await
    }
}
