//! Generates the admin service's messages and stubs from its protobuf source.

#[path = "../proto/raw_stubs.rs"]
mod raw_stubs;

use std::{env, fs, path::PathBuf};

use prost::Message;
use prost_types::FileDescriptorSet;

const PACKAGE: &str = ".everspan.admin.v1";
/// Messages that commands print as JSON.
const SHOWN: [&str; 52] = [
    "AddedSubscription",
    "ApiKey",
    "ArchiveContents",
    "ArchiveDamage",
    "ArchiveStatus",
    "AutomaticSplits",
    "BackupInfo",
    "BackupStatus",
    "Cluster",
    "ClusterHealth",
    "ConcurrencyLimit",
    "ConcurrencyLimitDescription",
    "ConcurrencyOverride",
    "ConcurrencyScope",
    "ConcurrencyUsage",
    "CreatedApiKey",
    "DrillProgress",
    "Gate",
    "GateMember",
    "HealthFinding",
    "KnownDrill",
    "LimitPause",
    "Limits",
    "NamespaceDeletion",
    "NamespaceLimits",
    "NewNode",
    "Node",
    "NodeMemory",
    "NotificationDelivery",
    "Promoted",
    "StepDownRequest",
    "Shard",
    "SlotMove",
    "StandbyStatus",
    "RateOverride",
    "RateUsage",
    "StartRate",
    "StuckExecutions",
    "StuckGroup",
    "StuckSchedule",
    "AttemptError",
    "PendingTimer",
    "SubscriptionInfo",
    "SwitchedOver",
    "StoredHistory",
    "NewFailure",
    "Statistics",
    "TypeFigures",
    "TypeStatistics",
    "Traffic",
    "TrafficRow",
    "UnshippedExecution",
];

/// The role that each method needs, in all namespaces.
const NEEDS: [(&str, &str); 64] = [
    ("AbandonArchive", "Admin"),
    ("AllowAnonymous", "Admin"),
    ("AttachArchive", "Admin"),
    ("Backup", "Admin"),
    ("CheckRunIds", "Admin"),
    ("CreateApiKey", "Admin"),
    ("DrainNode", "Admin"),
    ("EndDrill", "Admin"),
    ("EndFault", "Admin"),
    ("ExportStandalone", "Admin"),
    ("GetBackupStatus", "Read"),
    ("GetCluster", "Read"),
    ("GetClusterTraffic", "Read"),
    ("GetNewNode", "Admin"),
    ("GiveUpArchiveDamage", "Admin"),
    ("ImportRun", "Admin"),
    ("ImportSchedule", "Admin"),
    ("ListApiKeys", "Admin"),
    // The method checks the role in the namespace of its request.
    ("ListFaults", "Credentials"),
    ("ListUnshipped", "Read"),
    ("MergeShards", "Admin"),
    ("Promote", "Admin"),
    ("StepDown", "Admin"),
    ("Rebalance", "Admin"),
    ("RemoveNode", "Admin"),
    ("RenewShard", "Admin"),
    ("Restore", "Admin"),
    ("RestoreFrozen", "Admin"),
    ("RevokeApiKey", "Admin"),
    ("SetNamespaceLimits", "Admin"),
    ("SetNodes", "Admin"),
    ("SplitShards", "Admin"),
    ("StartDrill", "Admin"),
    ("StartFault", "Admin"),
    ("SwitchOver", "Admin"),
    ("TakeOverArchive", "Admin"),
    ("TakeOverBackup", "Admin"),
    ("Thaw", "Admin"),
    ("TransferLeader", "Admin"),
    ("VerifyRows", "Read"),
    // These check the role in the namespace of their request.
    ("DescribeConcurrencyLimit", "Credentials"),
    ("ListConcurrencyLimits", "Credentials"),
    ("ListStuck", "Credentials"),
    ("CheckCalls", "Credentials"),
    ("GetStatistics", "Credentials"),
    ("ListNamespaceLimits", "Credentials"),
    ("GetTraffic", "Credentials"),
    ("ReadTable", "Credentials"),
    ("GetArchive", "Credentials"),
    ("SetArchiveRetention", "Credentials"),
    ("EraseRuns", "Credentials"),
    ("UndeleteRuns", "Credentials"),
    ("RemoveConcurrencyLimit", "Credentials"),
    ("SetConcurrencyLimit", "Credentials"),
    ("PauseWork", "Credentials"),
    ("ResumeWork", "Credentials"),
    ("UpdateTaskQueue", "Credentials"),
    ("ListTaskQueueSettings", "Credentials"),
    ("UpdateBatchJob", "Credentials"),
    ("DescribeBatchJob", "Credentials"),
    ("AddSubscription", "Credentials"),
    ("ListSubscriptions", "Credentials"),
    ("RemoveSubscription", "Credentials"),
    ("TestSubscription", "Credentials"),
];

/// Generates a table from the path of each method to its role. A method without an entry fails the build.
fn needs(set: &FileDescriptorSet) -> Result<String, String> {
    let services = set.file.iter().flat_map(|file| file.service.iter().map(move |s| (file, s)));
    let paths = services.flat_map(|(file, service)| {
        let start = format!("/{}.{}/", file.package(), service.name());
        service.method.iter().map(move |method| (start.clone(), method.name()))
    });
    let paths: Vec<(String, &str)> = paths.collect();
    if let Some((name, _)) = NEEDS.iter().find(|(name, _)| !paths.iter().any(|(_, p)| p == name)) {
        return Err(format!("NEEDS in build.rs has {name}, which is no method"));
    }
    let mut text = format!(
        "/// What a caller of each path needs, in all namespaces.\npub const NEEDS: [(&str, Needs); {}] = [\n",
        paths.len()
    );
    for (start, name) in paths {
        let found = NEEDS.iter().find(|(known, _)| *known == name);
        let (_, role) =
            found.ok_or_else(|| format!("{name} needs a role: add it to NEEDS in build.rs"))?;
        text += &format!("    (\"{start}{name}\", Needs::{role}),\n");
    }
    Ok(text + "];\n")
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=proto");
    let set = protox::compile(["everspan/admin/v1/admin.proto"], ["proto"])?;
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("admin.bin"), set.encode_to_vec())?;
    fs::write(PathBuf::from(env::var("OUT_DIR")?).join("needs.rs"), needs(&set)?)?;
    let mut config = tonic_prost_build::Config::new();
    config.bytes([
        format!("{PACKAGE}.BackupPart.rows"),
        format!("{PACKAGE}.ImportDescription.description"),
        format!("{PACKAGE}.ImportEvents.history"),
        format!("{PACKAGE}.TablePage.columns"),
    ]);
    for name in SHOWN {
        config.type_attribute(format!("{PACKAGE}.{name}"), "#[derive(serde::Serialize)]");
    }
    // Backups store this message as JSON, so it must be readable too.
    config.type_attribute(format!("{PACKAGE}.BackupInfo"), "#[derive(serde::Deserialize)]");
    // The checksum of a one-time backup covers this JSON, so it must stay as earlier releases write it.
    let optional = "#[serde(default, skip_serializing_if = \"crate::is_zero\")]";
    config.field_attribute(format!("{PACKAGE}.BackupInfo.protocol"), optional);
    config.field_attribute(format!("{PACKAGE}.StuckExecutions.workflow_id"), "#[serde(skip)]");
    for field in ["warnings", "attempt_errors", "timers"] {
        let unless_empty = "#[serde(skip_serializing_if = \"Vec::is_empty\")]";
        config.field_attribute(format!("{PACKAGE}.StuckExecutions.{field}"), unless_empty);
    }
    for (field, is_absent) in [
        ("ConcurrencyLimit.pause", "Option::is_none"),
        ("TypeStatistics.intervals", "Vec::is_empty"),
        ("StuckGroup.identity", "String::is_empty"),
        ("StuckGroup.resume_scope", "Option::is_none"),
        ("StuckGroup.unretried_queue", "String::is_empty"),
    ] {
        let unless_absent = format!("#[serde(skip_serializing_if = \"{is_absent}\")]");
        config.field_attribute(format!("{PACKAGE}.{field}"), unless_absent);
    }
    tonic_prost_build::configure().compile_fds_with_config(set, config)?;
    let code = PathBuf::from(env::var("OUT_DIR")?).join("everspan.admin.v1.rs");
    fs::write(&code, raw_stubs::rewrite(&fs::read_to_string(&code)?, "everspan_proto::raw"))?;
    Ok(())
}
