//! Writes the table of the role that each RPC needs, for docs/reference/access.md.

use std::collections::BTreeMap;

use everspan_types::rpc::{Needs, RPCS};

/// Roles in the order of the page, with their permissions.
const ROLES: [(Needs, &str); 7] = [
    (Needs::Nothing, "none"),
    (Needs::Credentials, "any"),
    (Needs::ReadOrWorker, "`read` or `worker`"),
    (Needs::Read, "`read`"),
    (Needs::Worker, "`worker`"),
    (Needs::Write, "`write`"),
    (Needs::Admin, "`admin`"),
];

/// The admin methods that need `write` in their request's namespace. The others there need `read`.
const CHANGES_IN_NAMESPACE: &[&str] = &[
    "PauseWork",
    "RemoveConcurrencyLimit",
    "ResumeWork",
    "SetConcurrencyLimit",
    "UpdateBatchJob",
    "UpdateTaskQueue",
];
/// Those that need `admin` there.
const ADMINISTERS_NAMESPACE: &[&str] = &[
    "AddSubscription",
    "EraseRuns",
    "RemoveSubscription",
    "SetArchiveRetention",
    "TestSubscription",
    "UndeleteRuns",
];

/// The table: a row for each role, with the RPCs that need it in one namespace and in all of them.
#[must_use]
pub fn table() -> String {
    let mut rows: BTreeMap<(usize, bool), Vec<String>> = BTreeMap::new();
    let api = RPCS.iter().map(|rpc| (rpc.needs, rpc.is_in_namespace, rpc.name.to_owned()));
    let admin = everspan_admin_api::NEEDS.iter().map(|(path, needs)| {
        let name = path.rsplit('/').next().unwrap_or(path);
        // The gate takes any credentials for methods that check the role in their request's namespace.
        let is_in_namespace = *needs == Needs::Credentials;
        let needs = match needs {
            Needs::Credentials if CHANGES_IN_NAMESPACE.contains(&name) => Needs::Write,
            Needs::Credentials if ADMINISTERS_NAMESPACE.contains(&name) => Needs::Admin,
            Needs::Credentials => Needs::Read,
            other => *other,
        };
        (needs, is_in_namespace, format!("Admin.{name}"))
    });
    for (needs, is_in_namespace, name) in api.chain(admin) {
        let position = ROLES.iter().position(|(known, _)| *known == needs).unwrap_or(ROLES.len());
        rows.entry((position, !is_in_namespace)).or_default().push(name);
    }
    let mut text = "| role | where | RPCs |\n|---|---|---|\n".to_owned();
    for ((position, is_in_all), mut names) in rows {
        names.sort_unstable();
        let (needs, role) = ROLES.get(position).copied().unwrap_or((Needs::Admin, "`admin`"));
        let scope = match (needs, is_in_all) {
            (Needs::Nothing | Needs::Credentials, _) => "",
            (_, true) => "all namespaces",
            (_, false) => "the namespace",
        };
        let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
        text += &format!("| {role} | {scope} | {} |\n", names.join(", "));
    }
    text
}
