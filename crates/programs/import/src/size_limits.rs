//! Raises a namespace's limits on payloads and histories before runs are copied into it.

use everspan_admin_api::{
    Limits, ListNamespaceLimitsRequest, NamespaceLimits, SetNamespaceLimitsRequest,
};
use everspan_types::{amount::exact_size, size_limits::SizeOverrides};

use crate::{
    error::{Result, none_if_missing},
    migration::Migration,
    remote::Remote,
    report::Report,
};

fn sizes(limits: Option<Limits>) -> SizeOverrides {
    let Limits { payload_bytes, history_bytes, history_events, .. } = limits.unwrap_or_default();
    SizeOverrides { payload_bytes, history_bytes, history_events }
}

/// The limits in `wanted` that are above those in `current`.
fn higher(wanted: SizeOverrides, current: SizeOverrides) -> SizeOverrides {
    let above = |wanted: Option<u64>, current| wanted.filter(|_| wanted > current);
    SizeOverrides {
        payload_bytes: above(wanted.payload_bytes, current.payload_bytes),
        history_bytes: above(wanted.history_bytes, current.history_bytes),
        history_events: above(wanted.history_events, current.history_events),
    }
}

fn description(sizes: SizeOverrides) -> String {
    let all = [
        sizes.payload_bytes.map(|bytes| format!("payloads of {}", exact_size(bytes))),
        sizes.history_bytes.map(|bytes| format!("histories of {}", exact_size(bytes))),
        sizes.history_events.map(|events| format!("histories of {events} events")),
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

impl Remote {
    /// A namespace's limits. None if it is missing, or the server does not show them, as Temporal's does not.
    async fn namespace_limits(&self, namespace: &str) -> Result<Option<NamespaceLimits>> {
        let request =
            ListNamespaceLimitsRequest { namespace: namespace.into(), include_defaults: false };
        match none_if_missing(self.list_namespace_limits(request).await) {
            Err(error) if error.is_unsupported() => Ok(None),
            found => Ok(found?.and_then(|all| all.namespaces.into_iter().next())),
        }
    }

    /// The size limits that were set for a namespace. Of Temporal's, only the payload limit is known.
    pub(crate) async fn own_size_limits(&self, namespace: &str) -> Result<SizeOverrides> {
        if let Some(limits) = self.namespace_limits(namespace).await? {
            return Ok(sizes(limits.own));
        }
        let default = everspan_types::Limits::default().blob_size_max;
        let raised = self.payload_bytes_max(namespace).await?.filter(|bytes| *bytes > default);
        let payload_bytes = raised.map(|bytes| bytes as u64);
        Ok(SizeOverrides { payload_bytes, ..SizeOverrides::default() })
    }

    /// The size limits that apply to a namespace. Empty if it is missing.
    async fn size_limits(&self, namespace: &str) -> Result<SizeOverrides> {
        Ok(sizes(self.namespace_limits(namespace).await?.and_then(|limits| limits.in_force)))
    }

    /// Raises those of a namespace's size limits that are below `wanted`. Lowers none.
    pub(crate) async fn raise_size_limits(&self, name: &str, wanted: SizeOverrides) -> Result<()> {
        let raised = higher(wanted, self.size_limits(name).await?);
        if raised == SizeOverrides::default() {
            return Ok(());
        }
        let SizeOverrides { payload_bytes, history_bytes, history_events } = raised;
        let set =
            Some(Limits { payload_bytes, history_bytes, history_events, ..Limits::default() });
        let request = SetNamespaceLimitsRequest { namespace: name.into(), set, reset: Vec::new() };
        self.set_namespace_limits(request).await.map(drop)
    }
}

impl Migration {
    /// Raises the size limits to those of the old server, or only reports that if `is_plan`. If this server cannot have
    /// them, that is reported, and the runs within its own limits still move.
    pub(crate) async fn copy_size_limits(&self, is_plan: bool, report: &mut Report) -> Result<()> {
        let wanted = self.from.own_size_limits(&self.namespace).await?;
        let mut limits = self.to.size_limits(&self.namespace).await?;
        let raised = higher(wanted, limits);
        if raised != SizeOverrides::default() {
            let line = format!("the limits for {}", description(raised));
            let result = match is_plan {
                true => Ok(()),
                false => self.to.raise_size_limits(&self.namespace, raised).await,
            };
            match result {
                Err(error) if error.is_unsupported() => {
                    report.differing_settings.push(format!("{line} were not copied: {error}"));
                }
                result => {
                    result?;
                    report.settings.push(line);
                    limits.history_bytes = raised.history_bytes.or(limits.history_bytes);
                    limits.history_events = raised.history_events.or(limits.history_events);
                }
            }
        }
        *self.size_limits.lock() = limits;
        Ok(())
    }
}
