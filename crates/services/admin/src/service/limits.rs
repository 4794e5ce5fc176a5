//! Sets and shows the limits of single namespaces.

use std::sync::Arc;

use everspan_admin_api::{
    AllNamespaceLimits, Limits, ListNamespaceLimitsRequest, NamespaceLimits,
    SetNamespaceLimitsRequest,
};
use everspan_meta::{LimitChanges, Namespace, Snapshot};
use everspan_types::{Error, LimitKind, Result, size_limits::SizeOverrides};

use super::AdminService;

/// The message field of a limit, and its name.
macro_rules! field {
    ($limits:expr, $kind:expr) => {
        match $kind {
            LimitKind::Requests => (&mut $limits.requests, "requests"),
            LimitKind::Lists => (&mut $limits.lists, "lists"),
            LimitKind::WaitingCalls => (&mut $limits.waiting_calls, "waiting_calls"),
            LimitKind::Starts => (&mut $limits.starts, "starts"),
            LimitKind::OpenExecutions => (&mut $limits.open, "open"),
            LimitKind::StoredBytes => (&mut $limits.stored_bytes, "stored_bytes"),
            LimitKind::PayloadBytes => (&mut $limits.payload_bytes, "payload_bytes"),
            LimitKind::HistoryBytes => (&mut $limits.history_bytes, "history_bytes"),
            LimitKind::HistoryEvents => (&mut $limits.history_events, "history_events"),
        }
    };
}

fn message(limit: impl Fn(LimitKind) -> Option<u64>) -> Limits {
    let mut limits = Limits::default();
    for kind in LimitKind::ALL {
        *field!(limits, kind).0 = limit(kind);
    }
    limits
}

/// The changes in a request.
fn changes(mut set: Limits, reset: &[String]) -> Result<LimitChanges> {
    let mut changes = LimitChanges::new();
    let mut unknown: Vec<&String> = reset.iter().collect();
    for kind in LimitKind::ALL {
        let (limit, name) = field!(set, kind);
        let is_reset = reset.iter().any(|field| field == name);
        unknown.retain(|field| *field != name);
        match (limit, is_reset) {
            (Some(_), true) => {
                return Err(Error::invalid(format!("{name} cannot be set and reset at once")));
            }
            (None, false) => {}
            (limit, _) => changes.push((kind, *limit)),
        }
    }
    if let Some(field) = unknown.first() {
        return Err(Error::invalid(format!("there is no limit {field:?}")));
    }
    if changes.is_empty() {
        return Err(Error::invalid("the request changes no limit"));
    }
    Ok(changes)
}

impl AdminService {
    fn limits_of(&self, snapshot: &Snapshot, namespace: &Arc<Namespace>) -> NamespaceLimits {
        let own = snapshot.limits.get(&namespace.id);
        let in_force = |kind| snapshot.limit(namespace.id, kind, &self.limits).unwrap_or(0);
        let usage = self.placement.shards.tally().total(namespace.id);
        // Nodes report at different moments, so a sum may be negative for a while.
        let number = |number: i64| u64::try_from(number).unwrap_or(0);
        NamespaceLimits {
            namespace: namespace.name.clone(),
            own: Some(message(|kind| own.and_then(|own| own.get(&kind)).copied())),
            in_force: Some(message(|kind| Some(in_force(kind)))),
            open: number(usage.open),
            stored_bytes: number(usage.bytes),
        }
    }
}

/// Changes the limits of a namespace.
pub(super) async fn set(
    service: &AdminService,
    request: SetNamespaceLimitsRequest,
) -> Result<NamespaceLimits> {
    let SetNamespaceLimitsRequest { namespace, set, reset } = request;
    let set = set.unwrap_or_default();
    let changes = changes(set, &reset)?;
    let meta = &service.placement.meta;
    let namespace = meta.snapshot().namespace(&namespace)?;
    let Limits { payload_bytes, history_bytes, history_events, .. } = set;
    let is_archived =
        meta.snapshot().archives.get(&namespace.id).is_some_and(|archive| archive.is_on());
    let sizes = SizeOverrides { payload_bytes, history_bytes, history_events };
    service.frontend.check_size_limits(sizes, is_archived)?;
    meta.set_limits(namespace.id, changes).await?;
    Ok(service.limits_of(&meta.snapshot(), &namespace))
}

/// The limits of one namespace, of those with limits of their own, or of all.
pub(super) async fn list(
    service: &AdminService,
    request: &ListNamespaceLimitsRequest,
) -> Result<AllNamespaceLimits> {
    let snapshot = service.placement.meta.snapshot_if_led().await?;
    let found: Vec<&Arc<Namespace>> = match request.namespace.as_str() {
        "" => {
            let is_meant = |n: &&Arc<Namespace>| {
                snapshot.limits.contains_key(&n.id)
                    || (request.include_defaults && snapshot.mode_of(n.id).rules().exists)
            };
            snapshot.by_name.values().filter(is_meant).collect()
        }
        name => {
            snapshot.namespace(name)?;
            snapshot.by_name.get(name).into_iter().collect()
        }
    };
    let namespaces = found.into_iter().map(|n| service.limits_of(&snapshot, n)).collect();
    Ok(AllNamespaceLimits { namespaces })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_request_is_parsed_into_changes_and_invalid_one_rejected() {
        let set = Limits { starts: Some(5), open: Some(0), ..Limits::default() };
        let reset = ["requests".to_owned()];
        let expected = vec![
            (LimitKind::Requests, None),
            (LimitKind::Starts, Some(5)),
            (LimitKind::OpenExecutions, Some(0)),
        ];
        assert_eq!(changes(set, &reset), Ok(expected));
        for (set, reset) in [(set, "starts"), (set, "nonsense"), (Limits::default(), "Requests")] {
            assert!(changes(set, &[reset.to_owned()]).is_err(), "{reset}");
        }
        assert!(changes(Limits::default(), &[]).is_err());
    }
}
