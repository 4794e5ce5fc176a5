//! `everspan top --disk`: the stored history by workflow type, and the largest runs.

use everspan_admin_api::{
    PART_BYTES_MAX, StoredHistory,
    storage::{RunStorage, StorageScan, TypeStorage},
};
use everspan_client::{connect::Client, terminal};
use everspan_types::amount::rough_size;
use serde::Serialize;

use super::{TopArgs, table};
use crate::{
    plural::pluralize,
    sql::{LoadProgress, request_page},
};

/// Most namespaces that are read, unless one is named.
const NAMESPACES_MAX: usize = 10;

#[derive(Debug, Serialize)]
struct DiskReport {
    /// The namespaces that were read.
    namespaces: Vec<String>,
    runs: u64,
    workflow_types: Vec<TypeStorage>,
    largest_runs: Vec<RunStorage>,
    /// What the report lacks, in sentences.
    omissions: Vec<String>,
}

/// Reads the named namespace, or else the largest of those that store history.
pub(super) async fn show(
    args: &TopArgs,
    client: Client,
    (namespace, stored): (Option<&str>, &[StoredHistory]),
) -> Result<(), String> {
    let mut client = client.max_decoding_message_size(PART_BYTES_MAX);
    let largest =
        || stored.iter().take(NAMESPACES_MAX).map(|history| &*history.namespace).collect();
    let (mut scan, mut progress) = (StorageScan::new(args.limit.into()), LoadProgress::new());
    let (mut namespaces, mut omissions) = (Vec::new(), Vec::new());
    for name in namespace.map_or_else(largest, |name| vec![name]) {
        match read(&mut client, name, &mut scan, &mut progress).await {
            Ok(()) => namespaces.push(name.to_owned()),
            Err(error) if namespace.is_some() => return Err(error),
            Err(error) => {
                omissions.push(format!("The namespace {name} was not read whole: {error}"))
            }
        }
    }
    drop(progress);
    if stored.len() > NAMESPACES_MAX {
        omissions.push(format!(
            "Only the {NAMESPACES_MAX} largest namespaces were read. --namespace reads any other"
        ));
    }
    let mut workflow_types = scan.types();
    let smaller = workflow_types.split_off(workflow_types.len().min(args.limit.into()));
    if !smaller.is_empty() {
        let bytes = rough_size(smaller.iter().map(|total| total.bytes).sum());
        omissions
            .push(format!("Not shown: {} with {bytes}", pluralize(smaller.len(), "smaller type")));
    }
    let largest_runs = scan.largest_runs().to_vec();
    let report =
        DiskReport { namespaces, runs: scan.runs, workflow_types, largest_runs, omissions };
    args.output.show(&report, || format_report(&report, terminal::width()))
}

async fn read(
    client: &mut Client,
    namespace: &str,
    scan: &mut StorageScan,
    progress: &mut LoadProgress,
) -> Result<(), String> {
    let mut request = StorageScan::request(namespace);
    loop {
        let page = request_page(client, &request).await.map_err(|error| error.to_string())?;
        scan.add(namespace, &page).ok_or("the node sent a page that lacks columns")?;
        progress.show("workflows", usize::try_from(scan.runs).unwrap_or(usize::MAX), false);
        if page.next_page_token.is_empty() {
            return Ok(());
        }
        request.page_token = page.next_page_token;
    }
}

fn format_report(report: &DiskReport, width: Option<usize>) -> String {
    let head = |names: &[&str]| vec![names.iter().map(|name| (*name).to_owned()).collect()];
    let runs = pluralize(report.runs, "stored workflow run");
    let mut out = format!("History of {runs}, before compression and replication\n");
    if report.runs > 0 {
        let mut types: Vec<Vec<String>> =
            head(&["STORED", "RUNS", "OPEN", "NAMESPACE", "WORKFLOW TYPE"]);
        types.extend(report.workflow_types.iter().map(|total| {
            let TypeStorage { namespace, workflow_type, runs, open_runs, bytes } = total.clone();
            vec![
                rough_size(bytes),
                runs.to_string(),
                open_runs.to_string(),
                namespace,
                workflow_type,
            ]
        }));
        let mut largest = head(&["STORED", "STATUS", "NAMESPACE", "WORKFLOW TYPE", "WORKFLOW ID"]);
        largest.extend(report.largest_runs.iter().map(|run| {
            let RunStorage { namespace, workflow_type, workflow_id, status, bytes, .. } =
                run.clone();
            vec![rough_size(bytes), status, namespace, workflow_type, workflow_id]
        }));
        out += &format!("\n{}\nLargest runs\n{}", table(types, 3, width), table(largest, 1, width));
    }
    for omission in &report.omissions {
        out += &format!("\n{}\n", terminal::escape(omission));
    }
    out
}
