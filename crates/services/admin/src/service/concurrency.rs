//! Sets and shows the concurrency limits of a namespace, for callers with a role in it.

use std::{sync::Arc, time::Duration};

use everspan_admin_api as admin;
use everspan_execution::standalone::{StandaloneKind, id_of};
use everspan_gateway::TenantCall;
use everspan_meta::{ConcurrencyAction, ConcurrencyChange, LimitSettings, Namespace, Snapshot};
use everspan_shard::{BusiestGates, GateMember, GateQuery, RateQuery};
use everspan_types::{
    Error, NamespaceId, Result, RunId, Time,
    concurrency::{
        ConcurrencyLimit, ConcurrencyScope, ConcurrencyState, GateName, PermitCount, StartRate,
        StartRates, gate_key,
    },
};
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::{Instant, timeout_at};
use tonic::{Request, Response, Status};

use super::AdminService;

/// How long a change waits until a new limit has counted what runs.
pub(super) const COUNTING_WAIT: Duration = Duration::from_secs(10);
/// How long a list waits for the shards' totals, and how long it counts replaced runs.
pub(super) const USAGE_WAIT: Duration = Duration::from_secs(5);
/// Limits whose totals a list requests at once.
const USAGES_AT_ONCE: usize = 8;
/// Keys whose rates a description requests at once.
const RATES_AT_ONCE: usize = 16;
const ROWS_DEFAULT: u32 = 20;
const ROWS_MAX: u32 = 1_000;

pub(super) async fn set(
    service: &AdminService,
    request: Request<admin::SetConcurrencyLimitRequest>,
) -> Result<Response<admin::ConcurrencyLimit>, Status> {
    let (r, meta) = (request.get_ref(), &service.placement.meta);
    let caller = everspan_rpcs::caller_name(request.extensions()).unwrap_or_default();
    let serve = |namespace: Arc<Namespace>| async move {
        let scope = store(service, namespace.id, r, caller).await?;
        let limit = meta.counted_concurrency_limit(namespace.id, &scope, COUNTING_WAIT).await;
        let unseen = || Error::unavailable("the limit was set, but this node does not show it now");
        Ok(message(&*limit.ok_or_else(unseen)?, None))
    };
    let call = call!(request, "SetConcurrencyLimit", is_change: true);
    service.frontend.serve_tenant(call, serve).await.map(Response::new)
}

/// Creates or changes a limit, and returns its scope.
pub(super) async fn store(
    service: &AdminService,
    namespace: NamespaceId,
    r: &admin::SetConcurrencyLimitRequest,
    caller: &str,
) -> Result<ConcurrencyScope> {
    let meta = &service.placement.meta;
    let scope = scope_of(&meta.snapshot(), namespace, r.scope.as_ref(), r.number)?;
    let change = ConcurrencyChange {
        reason: r.reason.clone(),
        identity: if r.identity.is_empty() { caller } else { &r.identity }.to_owned(),
        ..ConcurrencyChange::new(everspan_clock::now(), scope.clone(), action(r)?)
    };
    meta.change_concurrency(namespace, change).await?;
    Ok(scope)
}

/// Removes a limit, and returns it.
pub(super) async fn delete(
    service: &AdminService,
    namespace: NamespaceId,
    r: &admin::RemoveConcurrencyLimitRequest,
) -> Result<Arc<ConcurrencyLimit>> {
    let meta = &service.placement.meta;
    let snapshot = meta.snapshot_if_led().await?;
    let limit = find(&snapshot, namespace, r.scope.as_ref(), r.number)?;
    if is_only_pause(&limit) {
        return Err(Error::FailedPrecondition(format!(
            "the {} are paused, and have no other limit; `everspan resume` ends the pause",
            limit.scope
        )));
    }
    let (now, scope) = (everspan_clock::now(), limit.scope.clone());
    let change = ConcurrencyChange::new(now, scope, ConcurrencyAction::Remove);
    meta.change_concurrency(namespace, change).await?;
    Ok(limit)
}

pub(super) async fn remove(
    service: &AdminService,
    request: Request<admin::RemoveConcurrencyLimitRequest>,
) -> Result<Response<admin::ConcurrencyLimit>, Status> {
    let r = request.get_ref();
    let serve = |namespace: Arc<Namespace>| async move {
        let limit = delete(service, namespace.id, r).await?;
        let is_configured = is_configured(service, &namespace, &limit);
        Ok(admin::ConcurrencyLimit { is_configured, ..message(&limit, None) })
    };
    let call = call!(request, "RemoveConcurrencyLimit", is_change: true);
    service.frontend.serve_tenant(call, serve).await.map(Response::new)
}

pub(super) async fn list(
    service: &AdminService,
    request: Request<admin::ListConcurrencyLimitsRequest>,
) -> Result<Response<admin::ConcurrencyLimitList>, Status> {
    let has_usage = request.get_ref().include_usage;
    let has_pauses = request.get_ref().include_pauses;
    let debounced = request.get_ref().count_replaced.as_ref();
    let serve = |namespace: Arc<Namespace>| async move {
        let snapshot = service.placement.meta.snapshot_if_led().await?;
        let (id, until) = (namespace.id, Instant::now() + USAGE_WAIT);
        let limits: Vec<_> = snapshot
            .concurrency_limits_of(id)
            .filter(|limit| !is_barrier(limit) && !limit.is_hold())
            .filter(|limit| has_pauses || !is_only_pause(limit))
            .cloned()
            .collect();
        let shown = move |limit: Arc<ConcurrencyLimit>| async move {
            if !has_usage {
                return message(&limit, None);
            }
            let totals = service.placement.shards.busiest_gates(id, limit.number, 0);
            let totals = timeout_at(until, totals).await.ok().and_then(Result::ok);
            message(&limit, totals.as_ref().map(usage))
        };
        let configured: Vec<bool> =
            limits.iter().map(|limit| is_configured(service, &namespace, limit)).collect();
        let limits: Vec<_> = limits.into_iter().map(shown).collect();
        let mut limits: Vec<admin::ConcurrencyLimit> =
            stream::iter(limits).buffered(USAGES_AT_ONCE).collect().await;
        for (limit, is_configured) in limits.iter_mut().zip(configured) {
            limit.is_configured = is_configured;
        }
        let counted = match debounced.map(admin::ConcurrencyScope::read).transpose()? {
            Some(scope) => {
                scope.check_keeps_newest()?;
                let until = Instant::now() + USAGE_WAIT;
                service.placement.shards.count_replaced_runs(id, &scope, until).await.ok()
            }
            None => None,
        };
        Ok(admin::ConcurrencyLimitList {
            limits,
            supports_rates: true,
            supports_several_rates: true,
            replaced_runs: counted.map(|(count, _)| count),
            is_replaced_runs_cut_off: counted.is_some_and(|(_, is_complete)| !is_complete),
        })
    };
    let call = call!(request, "ListConcurrencyLimits", is_change: false);
    service.frontend.serve_tenant(call, serve).await.map(Response::new)
}

fn is_configured(service: &AdminService, namespace: &Namespace, limit: &ConcurrencyLimit) -> bool {
    service
        .configured_limits
        .iter()
        .any(|(name, scope)| *name == namespace.name && *scope == limit.scope)
}

fn is_only_pause(limit: &ConcurrencyLimit) -> bool {
    limit.pause.is_some() && !limit.has_settings()
}

/// True for the limit by which an import or a restore waits until all holders are counted. It holds nothing back.
fn is_barrier(limit: &ConcurrencyLimit) -> bool {
    limit.reason == admin::BARRIER_REASON
        && limit.scope.workflow_type() == Some(limit.identity.as_str())
}

pub(super) async fn describe(
    service: &AdminService,
    request: Request<admin::DescribeConcurrencyLimitRequest>,
) -> Result<Response<admin::ConcurrencyLimitDescription>, Status> {
    let r = request.get_ref();
    let serve = |namespace: Arc<Namespace>| async move {
        let snapshot = service.placement.meta.snapshot_if_led().await?;
        let limit = find(&snapshot, namespace.id, r.scope.as_ref(), r.number)?;
        let rows = match r.rows {
            0 => ROWS_DEFAULT,
            1..=ROWS_MAX => r.rows,
            _ => return Err(Error::invalid(format!("rows must be at most {ROWS_MAX}"))),
        };
        match (limit.scope.is_by_key(), gate_key(&r.key)) {
            (true, None) => describe_keys(service, namespace.id, &limit, rows).await,
            (false, Some(_)) => {
                Err(Error::invalid(format!("the limit on {} has no keys", limit.scope)))
            }
            (_, key) => {
                let key = key.unwrap_or_default();
                let gate = GateName { namespace: namespace.id, limit: limit.number, key };
                let query = GateQuery { gate, rows, position_of: waiter(r)? };
                describe_gate(service, &limit, query).await
            }
        }
    };
    let call = call!(request, "DescribeConcurrencyLimit", is_change: false);
    service.frontend.serve_tenant(call, serve).await.map(Response::new)
}

async fn describe_keys(
    service: &AdminService,
    namespace: NamespaceId,
    limit: &ConcurrencyLimit,
    rows: u32,
) -> Result<admin::ConcurrencyLimitDescription> {
    let found = service.placement.shards.busiest_gates(namespace, limit.number, rows).await?;
    let busiest = found.gates.iter().map(|load| admin::Gate {
        key: load.key.clone(),
        places: limit.permits_of(&load.key).count(),
        holder_count: load.holder_count,
        waiter_count: load.waiter_count,
        ..admin::Gate::default()
    });
    let busiest: Vec<_> = busiest.map(|gate| with_rate(service, namespace, limit, gate)).collect();
    let busiest: Vec<admin::Gate> =
        stream::iter(busiest).buffered(RATES_AT_ONCE).try_collect().await?;
    Ok(admin::ConcurrencyLimitDescription {
        limit: Some(message(limit, Some(usage(&found)))),
        gate: None,
        busiest,
        is_cut_off: found.is_cut_off,
    })
}

async fn describe_gate(
    service: &AdminService,
    limit: &ConcurrencyLimit,
    query: GateQuery,
) -> Result<admin::ConcurrencyLimitDescription> {
    let (namespace, key) = (query.gate.namespace, query.gate.key.clone());
    let report = service.placement.shards.gate(query).await?;
    let now = everspan_clock::now();
    let members = |all: &[GateMember]| all.iter().map(|one| member(one, now)).collect();
    let mut shown = message(limit, None);
    shown.overrides.retain(|own| own.key == key);
    shown.rate_overrides.retain(|own| own.key == key);
    let gate = admin::Gate {
        places: limit.permits_of(&key).count(),
        key,
        holder_count: report.holder_count,
        waiter_count: report.waiter_count,
        holders: members(&report.holders),
        waiters: members(&report.waiters),
        position: report.position,
        ..admin::Gate::default()
    };
    Ok(admin::ConcurrencyLimitDescription {
        limit: Some(shown),
        gate: Some(with_rate(service, namespace, limit, gate).await?),
        ..Default::default()
    })
}

/// Adds the recent and upcoming starts to a gate, if its limit has a rate.
async fn with_rate(
    service: &AdminService,
    namespace: NamespaceId,
    limit: &ConcurrencyLimit,
    gate: admin::Gate,
) -> Result<admin::Gate> {
    let name = GateName { namespace, limit: limit.number, key: gate.key.clone() };
    let usage = match limit.rates_of(&gate.key).len() {
        0 => return Ok(gate),
        1 => Vec::new(),
        _ => service.placement.shards.recent_starts(name.clone()).await?,
    };
    let usage = usage
        .into_iter()
        .map(|(rate, recent_starts)| admin::RateUsage { rate: Some(rate.into()), recent_starts });
    let query = RateQuery { gate: name, position: gate.position };
    let report = service.placement.shards.gate_rate(query).await?;
    let now = everspan_clock::now();
    let seconds_until =
        |time: Time| time.as_nanos().saturating_sub(now.as_nanos()).div_ceil(1_000_000_000);
    Ok(admin::Gate {
        next_start_time: report.next_start.map(|time| time.to_proto().to_string()),
        next_start_seconds: report.next_start.map(seconds_until),
        start_seconds: gate.position.and(report.start).map(seconds_until),
        recent_starts: Some(report.recent_starts),
        rate_usage: usage.collect(),
        ..gate
    })
}

/// The waiter whose position a request asks for.
fn waiter(r: &admin::DescribeConcurrencyLimitRequest) -> Result<Option<(RunId, Option<String>)>> {
    if r.run_id.is_empty() {
        return Ok(None);
    }
    let run_id = r.run_id.parse().map_err(|_| Error::invalid("run_id is not a UUID"))?;
    Ok(Some((RunId(run_id), Some(r.activity_id.clone()).filter(|id| !id.is_empty()))))
}

/// The scope that a request names, directly or by a limit's number.
fn scope_of(
    snapshot: &Snapshot,
    namespace: NamespaceId,
    scope: Option<&admin::ConcurrencyScope>,
    number: u64,
) -> Result<ConcurrencyScope> {
    let scope = scope.cloned().unwrap_or_default();
    if number == 0 {
        return scope.read();
    }
    if scope != admin::ConcurrencyScope::default() {
        return Err(Error::invalid("name a limit by its scope or by its number, not both"));
    }
    let found = snapshot.concurrency_limits_of(namespace).find(|limit| limit.number == number);
    let missing = || Error::not_found(format!("there is no concurrency limit {number}"));
    Ok(found.ok_or_else(missing)?.scope.clone())
}

fn find(
    snapshot: &Snapshot,
    namespace: NamespaceId,
    scope: Option<&admin::ConcurrencyScope>,
    number: u64,
) -> Result<Arc<ConcurrencyLimit>> {
    let scope = scope_of(snapshot, namespace, scope, number)?;
    let found = snapshot.concurrency_limit(namespace, &scope).cloned();
    let missing = format!("there is no concurrency limit on {:.2000}", scope.to_string());
    found.ok_or_else(|| Error::not_found(missing))
}

fn action(r: &admin::SetConcurrencyLimitRequest) -> Result<ConcurrencyAction> {
    let permits = match (r.places, r.unlimited) {
        (Some(_), true) => {
            return Err(Error::invalid(
                "the request cannot set both `places` (the number of permits) and `unlimited`",
            ));
        }
        (permits, is_unlimited) => {
            (permits.is_some() || is_unlimited).then(|| PermitCount::from(permits))
        }
    };
    let set = r.overrides.iter().map(|own| (own.key.clone(), PermitCount::from(own.places)));
    let overrides = changed_keys(set.collect(), &r.remove_overrides)?;
    let read =
        |rates: &[admin::StartRate]| StartRates::new(rates.iter().copied().map(StartRate::from));
    let set = r.rate_overrides.iter().map(|own| Ok((own.key.clone(), read(&own.rates)?)));
    let rate_overrides = changed_keys(set.collect::<Result<_>>()?, &r.remove_rate_overrides)?;
    let rates = match (r.rate.as_slice(), r.rates.as_slice(), r.remove_rate) {
        ([], [], false) => None,
        ([], [], true) => Some(StartRates::default()),
        (rates, [], false) | ([], rates, false) => Some(read(rates)?),
        (_, [], true) => {
            return Err(Error::invalid("the request cannot set both `rate` and `remove_rate`"));
        }
        _ => {
            return Err(Error::invalid(
                "the request cannot set `rates` with `rate` or `remove_rate`",
            ));
        }
    };
    let settings =
        LimitSettings { permits, overrides, rates, rate_overrides, keeps_newest: r.keep_newest };
    if settings == LimitSettings::default() {
        return Err(Error::invalid(
            "the request sets none of `places` (the number of permits), `overrides`, `rate` and `keep_newest`",
        ));
    }
    Ok(ConcurrencyAction::Change(settings))
}

/// Each key with its new value, or with none if it loses its override.
fn changed_keys<T>(set: Vec<(String, T)>, removed: &[String]) -> Result<Vec<(String, Option<T>)>> {
    let set = set.into_iter().map(|(key, value)| (key, Some(value)));
    let mut all: Vec<_> = set.chain(removed.iter().map(|key| (key.clone(), None))).collect();
    all.sort_by(|one, other| one.0.cmp(&other.0));
    match all.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => {
            Err(Error::invalid(format!("the request has the key {:.300} twice", pair[0].0)))
        }
        None => Ok(all),
    }
}

pub(super) fn usage(totals: &BusiestGates) -> admin::ConcurrencyUsage {
    admin::ConcurrencyUsage {
        holder_count: totals.holder_count,
        waiter_count: totals.waiter_count,
        key_count: totals.gate_count,
    }
}

pub(super) fn message(
    limit: &ConcurrencyLimit,
    usage: Option<admin::ConcurrencyUsage>,
) -> admin::ConcurrencyLimit {
    let own = |(key, permits): (&String, &PermitCount)| admin::ConcurrencyOverride {
        key: key.clone(),
        places: permits.count(),
    };
    let rated = |(key, rates): (&String, &StartRates)| admin::RateOverride {
        key: key.clone(),
        rates: admin::StartRate::all(rates),
    };
    admin::ConcurrencyLimit {
        number: limit.number,
        scope: Some((&limit.scope).into()),
        description: limit.scope.to_string(),
        places: limit.permits.count(),
        overrides: limit.overrides.iter().map(own).collect(),
        is_counting: limit.state == ConcurrencyState::Counting,
        reason: limit.reason.clone(),
        identity: limit.identity.clone(),
        update_time: limit.time.to_proto().to_string(),
        usage,
        is_configured: false,
        rate: limit.rates.first().copied().map(admin::StartRate::from),
        rates: admin::StartRate::all(&limit.rates),
        rate_overrides: limit.rate_overrides.iter().map(rated).collect(),
        keep_newest: limit.keeps_newest,
        pause: limit.pause.as_ref().map(|pause| admin::LimitPause {
            reason: pause.reason.clone(),
            identity: pause.identity.clone(),
            time: pause.time().to_proto().to_string(),
            resume_rate: pause.resume_rate().map(admin::StartRate::from),
        }),
    }
}

fn member(member: &GateMember, now: Time) -> admin::GateMember {
    let owner = &member.owner;
    let is_standalone = owner.activity_id.is_some()
        && StandaloneKind::of(&owner.workflow_id) == Some(StandaloneKind::Activity);
    let (workflow_id, activity_id) = if is_standalone {
        ("", id_of(&owner.workflow_id))
    } else {
        (owner.workflow_id.as_str(), owner.activity_id.as_deref().unwrap_or_default())
    };
    admin::GateMember {
        workflow_id: workflow_id.to_owned(),
        run_id: owner.permit.run_id.to_string(),
        activity_id: activity_id.to_owned(),
        since: member.since.to_proto().to_string(),
        seconds: now.since(member.since).as_secs(),
        priority: member.priority.into(),
    }
}
