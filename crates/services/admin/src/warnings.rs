//! The warnings of the health report: trouble that is coming, while everything still works. Pure.

use std::{collections::BTreeMap, time::Duration};

use everspan_admin_api::{HealthFinding, HealthState};
use everspan_clock::{ClockOffset, ClockVerdict};
use everspan_meta::{ApiKey, MemberState, Snapshot};
use everspan_peers::NodeProblem;
use everspan_types::Time;

use crate::health::{FIX_CLOCK, HealthFacts, finding};

/// A new leader fires timers early by the difference between the clocks, and heartbeat timeouts last only seconds.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(1);
/// A key expires soon in the last fifth of its life, but at most this long before its end.
const KEY_NOTICE_MAX: Duration = Duration::from_secs(14 * 24 * 3_600);
/// Most keys with a warning of their own.
const KEYS_MAX: usize = 5;
/// Most namespaces with a warning about their retention.
const NAMESPACES_MAX: usize = 20;

/// A setting that must be the same on all nodes.
#[derive(Clone, Copy, Debug)]
pub enum SharedSetting {
    AdminKey,
    TokenKeys,
    TokenAudiences,
    TokenIssuers,
    TokenClaim,
    CertificateGrants,
    ClientAuthority,
    PeerAuthorities,
    BackupStorage,
    BackupKey,
    BackupRetention,
    BackupLease,
}

impl SharedSetting {
    /// All of them with their names, in the order of [`everspan_peers::NodeSetup::settings`]. Only append.
    pub const ALL: [(Self, &str); 12] = [
        (Self::AdminKey, "auth.admin_key_file"),
        (Self::TokenKeys, "auth.jwt_keys"),
        (Self::TokenAudiences, "auth.jwt_audiences"),
        (Self::TokenIssuers, "auth.jwt_issuers"),
        (Self::TokenClaim, "auth.jwt_permissions_claim"),
        (Self::CertificateGrants, "auth.certificates"),
        (Self::ClientAuthority, "tls.client_authority"),
        (Self::PeerAuthorities, "the CAs of cluster.tls"),
        (Self::BackupStorage, "backup.to"),
        (Self::BackupKey, "backup.key_file"),
        (Self::BackupRetention, "backup.keep"),
        (Self::BackupLease, "backup.lease_ms"),
    ];
}

/// What the warnings depend on.
pub(crate) struct WarningFacts<'a> {
    pub(crate) health: &'a HealthFacts,
    pub(crate) metadata: &'a Snapshot,
    pub(crate) now: Time,
    /// The setting `cluster.replicas`; 1 for a single server.
    pub(crate) replicas: usize,
    pub(crate) has_backup_ended: bool,
}

fn warning(cause: &str, node: u64, summary: String, next_step: &str) -> HealthFinding {
    finding(HealthState::Healthy, cause, node, summary, next_step)
}

fn expires_soon(key: &ApiKey, now: Time) -> Option<Time> {
    key.expires
        .filter(|at| now < *at && at.since(now) < KEY_NOTICE_MAX.min(at.since(key.created) / 5))
}

/// The zone whose loss would leave these replicas without a majority.
fn critical_zone<'a>(zones: &[&'a str]) -> Option<&'a str> {
    let has_majority =
        |zone: &&str| zones.iter().filter(|other| *other == zone).count() * 2 > zones.len();
    zones.iter().copied().filter(|zone| !zone.is_empty() && zones.len() > 1).find(has_majority)
}

impl WarningFacts<'_> {
    pub(crate) fn warnings(&self) -> Vec<HealthFinding> {
        let mut all = self.certificates();
        all.extend(self.api_keys());
        all.extend(self.few_replicas());
        all.extend(self.zone());
        all.extend(self.settings());
        all.extend(self.clocks());
        all.extend(self.shortened_retentions());
        if self.has_backup_ended {
            let summary = "the continuous backup has ended, because backup.to is not set";
            let next = "set backup.to on all nodes, or set backup.warn_if_ended = false";
            all.push(warning("backup_ended", 0, summary.into(), next));
        }
        all
    }

    fn certificates(&self) -> Vec<HealthFinding> {
        let next = "replace the files before you restart the node; see docs/operations/security.md";
        let mut all = Vec::new();
        for (&node, report) in &self.health.reports {
            for text in report.setup.iter().flat_map(|setup| &setup.certificate_warnings) {
                all.push(warning("certificate", node, format!("node {node} {text}"), next));
            }
        }
        all
    }

    fn api_keys(&self) -> Vec<HealthFinding> {
        let keys = self.metadata.api_keys.values();
        let mut keys: Vec<_> = keys
            .filter_map(|key| Some((expires_soon(key, self.now)?, &key.id, &key.role)))
            .collect();
        keys.sort_unstable();
        let named = keys.iter().take(KEYS_MAX).map(|(at, id, role)| {
            let left = everspan_types::duration::rough(at.since(self.now));
            format!("API key {id} (role {role}) expires in {left}")
        });
        let total = (keys.len() > KEYS_MAX).then(|| format!("{} API keys expire soon", keys.len()));
        let next =
            "find it with `everspan keys list`, give its clients a new key, and revoke the old one";
        named.chain(total).map(|summary| warning("api_key", 0, summary, next)).collect()
    }

    fn shortened_retentions(&self) -> impl Iterator<Item = HealthFinding> {
        let delays = self.metadata.retention_delays(self.now);
        let warnings = delays.filter_map(|(id, until)| {
            let namespace = self.metadata.by_id.get(&id).filter(|one| one.check(false).is_ok())?;
            let left = everspan_types::duration::rough(until.since(self.now));
            let summary = format!(
                "the retention of namespace {} was shortened, and deletes older runs in {left}",
                namespace.name
            );
            let next = "to keep them, raise it with `everspan namespace update`; to delete them now, set it again with --yes";
            Some(warning("retention_shortened", 0, summary, next))
        });
        warnings.take(NAMESPACES_MAX)
    }

    fn few_replicas(&self) -> Option<HealthFinding> {
        let fewest =
            self.health.desired.values().map(Vec::len).min().filter(|n| *n < self.replicas)?;
        let summary = format!("shards have only {fewest} of {} replicas", self.replicas);
        Some(warning("few_replicas", 0, summary, "add nodes, or lower cluster.replicas"))
    }

    fn zone(&self) -> Option<HealthFinding> {
        let zone_of = |node| self.metadata.members.get(node).map_or("", |member| &member.zone);
        let voters: Vec<u64> = self.health.meta_votes.now.iter().copied().collect();
        let mut groups = self.health.desired.values().chain([&voters]);
        let zone = groups
            .find_map(|nodes| critical_zone(&nodes.iter().map(zone_of).collect::<Vec<_>>()))?;
        let summary = format!(
            "losing zone {zone} would cause an outage, because it holds a majority of replicas"
        );
        Some(warning("zone_majority", 0, summary, "spread the nodes over three zones"))
    }

    fn settings(&self) -> Vec<HealthFinding> {
        let reports = self.health.reports.iter().filter(|(node, _)| self.is_member(**node));
        let mut differing: BTreeMap<u64, Vec<String>> = BTreeMap::new();
        let unset = everspan_types::checksum(&String::new());
        for (index, (_, name)) in SharedSetting::ALL.into_iter().enumerate() {
            let mut by_value: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
            for (node, report) in reports.clone() {
                if let Some(value) =
                    report.setup.as_ref().and_then(|setup| setup.settings.get(index))
                {
                    by_value.entry(*value).or_default().push(*node);
                }
            }
            let total: usize = by_value.values().map(Vec::len).sum();
            for (value, nodes) in by_value.iter().filter(|(_, nodes)| nodes.len() * 2 <= total) {
                let note = if *value == unset { " (not set)" } else { "" };
                for node in nodes {
                    differing.entry(*node).or_default().push(format!("{name}{note}"));
                }
            }
        }
        let warnings = differing.into_iter().map(|(node, names)| {
            let summary = format!("node {node} differs from other nodes in {}", names.join(", "));
            warning("settings_differ", node, summary, "give all nodes the same settings")
        });
        warnings.collect()
    }

    fn is_member(&self, node: u64) -> bool {
        self.health.members.get(&node).is_some_and(|state| *state != MemberState::Removed)
    }

    fn clocks(&self) -> Vec<HealthFinding> {
        // Larger differences are findings.
        let reports = self.health.reports.iter().filter(|(_, report)| {
            !report.problems.has(NodeProblem::WrongClock)
                && !report.problems.has(NodeProblem::DisputedClock)
        });
        let clocks: Vec<(u64, ClockOffset)> =
            reports.filter_map(|(node, report)| Some((*node, report.clock?))).collect();
        let warnings = clocks.iter().filter_map(|(node, clock)| {
            let others: Vec<_> =
                clocks.iter().filter(|other| other.0 != *node).map(|other| other.1).collect();
            let verdict = clock.compare(&others, CLOCK_SKEW_MAX);
            matches!(verdict, ClockVerdict::Wrong { .. } | ClockVerdict::Disputed).then(|| {
                let summary = format!(
                    "the clock of node {node} is more than a second off, so timers can fire early"
                );
                warning("clock_skew", *node, summary, FIX_CLOCK)
            })
        });
        warnings.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_is_flagged_as_critical_only_if_it_is_named_and_holds_a_majority() {
        assert_eq!(critical_zone(&["a", "b", "b"]), Some("b"));
        for zones in [&["a", "b", "c"][..], &["", "", "a"], &["a"], &["a", "a", "b", "b", "c"]] {
            assert_eq!(critical_zone(zones), None);
        }
    }
}
