//! Warns about a namespace that has used most or all of a quota on what it stores.

use everspan_types::{
    LimitKind, Time, Usage,
    amount::exact_size,
    stuck::{StuckCause, StuckGroup},
};

/// The percentage of a quota from which there is a warning.
const WARNING_PERCENT: u128 = 80;

/// The warnings about a namespace with this usage. `limit` returns its quotas.
pub(crate) fn warnings(
    now: Time,
    namespace: &str,
    usage: Usage,
    limit: impl Fn(LimitKind) -> Option<u64>,
) -> Vec<StuckGroup> {
    let warning = |kind, used: i64, (subject, flag): (&str, &str), show: fn(u64, u64) -> String| {
        let (used, limit) = (u64::try_from(used).ok()?, limit(kind)?);
        (u128::from(used) * 100 >= u128::from(limit) * WARNING_PERCENT).then(|| StuckGroup {
            cause: if used >= limit { StuckCause::QuotaFull } else { StuckCause::NearQuota },
            subject: subject.to_owned(),
            detail: format!(
                "{}. To raise it: everspan limits set -n {namespace} {flag}",
                show(used, limit)
            ),
            count: 1,
            since: now,
            ..StuckGroup::default()
        })
    };
    let open = warning(
        LimitKind::OpenExecutions,
        usage.open,
        ("open executions", "--open N"),
        |used, limit| format!("{used} of {limit}"),
    );
    let stored = warning(
        LimitKind::StoredBytes,
        usage.bytes,
        ("stored history", "--stored-bytes SIZE"),
        |used, limit| {
            format!("{}% of {}", u128::from(used) * 100 / u128::from(limit), exact_size(limit))
        },
    );
    open.into_iter().chain(stored).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentences(open: i64, bytes: i64) -> Vec<String> {
        let limit = |kind| Some(if kind == LimitKind::StoredBytes { 10 << 30 } else { 100 });
        let all = warnings(Time::ZERO, "shop", Usage { open, bytes }, limit);
        all.iter().map(|group| group.sentence(Time::ZERO)).collect()
    }

    #[test]
    fn quota_has_a_warning_from_80_percent_and_another_when_full() {
        assert!(sentences(79, 7 << 30).is_empty());
        assert_eq!(
            sentences(80, 10 << 30),
            [
                "The quota of open executions is nearly full: 80 of 100. To raise it: everspan limits set -n shop \
                 --open N",
                "The quota of stored history is full, so new starts are rejected: 100% of 10 GiB. To raise it: \
                 everspan limits set -n shop --stored-bytes SIZE"
            ]
        );
    }

    #[test]
    fn namespace_without_quotas_has_no_warning() {
        assert!(
            warnings(Time::ZERO, "shop", Usage { open: 1 << 40, bytes: 1 << 60 }, |_| None)
                .is_empty()
        );
    }
}
