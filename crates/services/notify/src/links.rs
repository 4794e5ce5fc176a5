//! Links to the web UI, and those of the namespace's link templates.

use everspan_types::{
    link_template::{LinkTemplates, LinkValues},
    notification::{Notification, NotificationSubject, WorkflowClose},
    stuck::StuckCause,
};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use url::Url;

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The links of one namespace. There are none to the web UI if nobody knows its address.
pub(crate) struct PageLinks {
    pub(crate) page_url: Option<Url>,
    pub(crate) namespace: String,
    pub(crate) templates: LinkTemplates,
}

/// The web UI takes a `~` off each segment, since browsers would resolve `..`.
fn segment(id: &str) -> String {
    let sign = if id.starts_with(['.', '~']) { "~" } else { "" };
    format!("{sign}{}", utf8_percent_encode(id, ENCODED))
}

impl PageLinks {
    fn to(&self, path: &str) -> Option<String> {
        let root = self.page_url.as_ref()?.as_str().trim_end_matches('/');
        Some(format!("{root}/ui/{}/{path}", segment(&self.namespace)))
    }

    pub(crate) fn list(&self, filter: &str) -> Option<String> {
        self.to(&format!("workflows?query={}", utf8_percent_encode(filter, ENCODED)))
    }

    /// The names and addresses that the namespace's templates give for a run.
    pub(crate) fn external(&self, run: &WorkflowClose) -> Vec<(&str, String)> {
        self.templates.fill(&LinkValues {
            namespace: &self.namespace,
            workflow_id: &run.workflow_id,
            run_id: &run.run_id.to_string(),
            workflow_type: &run.workflow_type,
            task_queue: &run.task_queue,
            start_time: run.start_time,
            end_time: run.close_time,
            ..LinkValues::default()
        })
    }

    pub(crate) fn of(&self, event: &Notification) -> Option<String> {
        match &event.subject {
            NotificationSubject::Closed(run) => {
                self.to(&format!("workflows/{}/{}", segment(&run.workflow_id), run.run_id))
            }
            NotificationSubject::Stuck { cause, .. } if is_quota(cause) => self.to("overview"),
            NotificationSubject::Stuck { filter, .. } => self.list(filter),
            NotificationSubject::Gap(_) | NotificationSubject::Test => self.to("notifications"),
        }
    }
}

/// True if the cause with this name is about a namespace's quota, and not about executions.
pub(crate) fn is_quota(cause: &str) -> bool {
    [StuckCause::NearQuota, StuckCause::QuotaFull].map(StuckCause::name).contains(&cause)
}
