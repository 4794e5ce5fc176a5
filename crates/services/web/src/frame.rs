//! The layout around every page: sidebar navigation, namespace selector and server status.

use std::{collections::HashSet, time::Duration};

use actix_web::http::StatusCode;
use everspan_admin_api::{BackupStatus, Cluster, GetClusterRequest};
use everspan_proto::workflowservice as api;
use everspan_types::{
    rpc::Needs,
    stuck::{StuckCause, StuckListing},
};
use maud::{DOCTYPE, Html, html};

use crate::{
    assets,
    cluster::{members, urgent},
    paths::{self, Address},
    pieces::{
        form,
        mark::{Mark, icon},
        text,
    },
    visit::Visit,
};

/// Most namespaces in the sidebar's selector.
const NAMESPACES_MAX: i32 = 200;
/// How long a render waits for each piece of data in the sidebar.
const PART_WAIT: Duration = Duration::from_millis(300);
/// Maximum age of the backup status in the sidebar. A render waits [`BACKUP_WAIT`] for a newer one.
const BACKUP_AGE: Duration = Duration::from_secs(15);
const BACKUP_WAIT: Duration = Duration::from_millis(100);
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// An entry of the sidebar. To add one, add a line to [`SIDEBAR`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SidebarEntry {
    None,
    Overview,
    Executions,
    Schedules,
    Queues,
    Cluster,
    Top,
    Deployments,
    Batches,
    Concurrency,
    Rules,
    Notifications,
    Endpoints,
    Attributes,
    Namespaces,
    Keys,
}

impl SidebarEntry {
    /// True if the user's role allows them to see this entry.
    fn is_open_to(self, visit: &Visit) -> bool {
        match self {
            Self::Cluster => visit.may(Needs::Read, None),
            Self::Keys => visit.may(Needs::Admin, None),
            _ => true,
        }
    }
}

/// Each sidebar entry with its icon, its label, and its path segment after the namespace. On phones, entries without an
/// icon are under "More".
const SIDEBAR: &[(SidebarEntry, &str, &str, &str)] = &[
    (SidebarEntry::Overview, "bars", "Overview", "overview"),
    (SidebarEntry::Executions, "list", "Executions", "workflows"),
    (SidebarEntry::Schedules, "clock", "Schedules", "schedules"),
    (SidebarEntry::Queues, "queue", "Queues", "queues"),
    (SidebarEntry::Cluster, "nodes", "Cluster", "cluster"),
    (SidebarEntry::Top, "", "Top consumers", "top"),
    (SidebarEntry::Deployments, "", "Deployments", "deployments"),
    (SidebarEntry::Batches, "", "Batch jobs", "batches"),
    (SidebarEntry::Concurrency, "", "Concurrency limits", "concurrency"),
    (SidebarEntry::Rules, "", "Rules", "rules"),
    (SidebarEntry::Notifications, "", "Notifications", "notifications"),
    (SidebarEntry::Endpoints, "", "Nexus endpoints", "endpoints"),
    (SidebarEntry::Attributes, "", "Search attributes", "attributes"),
    (SidebarEntry::Namespaces, "", "Namespaces", "namespaces"),
    (SidebarEntry::Keys, "", "API keys", "keys"),
];

/// The parts of a page that live updates can replace: each element's ID and HTML.
#[derive(Clone, Debug, Default)]
pub(crate) struct Parts(pub(crate) Vec<(String, String)>);

impl Parts {
    /// Registers `html` for live updates, and returns it for use in the page. Its element must have this ID.
    pub(crate) fn keep(&mut self, id: impl Into<String>, html: Html) -> Html {
        let (id, text) = (id.into(), html.clone().into_string());
        debug_assert!(text.contains(&format!("id=\"{id}\"")), "{id} is not in {text}");
        self.0.push((id, text));
        html
    }
}

/// The content of one page, without the surrounding layout.
#[derive(Debug)]
pub(crate) struct Screen {
    pub(crate) title: String,
    pub(crate) entry: SidebarEntry,
    pub(crate) main: Html,
    pub(crate) parts: Parts,
    /// Names the page's layout variant, such as "empty". If a live update changes it, the browser reloads the page.
    pub(crate) form: &'static str,
    /// True if the page gets live updates.
    pub(crate) is_live: bool,
    pub(crate) status: StatusCode,
    /// Time after which the browser loads the page again.
    pub(crate) refresh: Option<Duration>,
}

impl Screen {
    pub(crate) fn new(title: &str, entry: SidebarEntry, main: Html) -> Self {
        Self {
            title: title.to_owned(),
            entry,
            main,
            parts: Parts::default(),
            form: "",
            is_live: false,
            status: StatusCode::OK,
            refresh: None,
        }
    }

    /// Enables live updates for these parts of the page.
    pub(crate) fn live(self, parts: Parts) -> Self {
        Self { parts, is_live: true, ..self }
    }
}

/// The data for the layout around a page: the sidebar and the banners.
#[derive(Debug)]
pub(crate) struct Frame {
    /// The page's namespace, or the user's initial namespace if the page has none.
    namespace: String,
    namespaces: Vec<String>,
    /// The state of the cluster; `None` if the user may not see it.
    cluster: Option<Cluster>,
    backup: Option<BackupStatus>,
    stuck: u64,
    /// Number of task queues with waiting tasks that no worker polls.
    unpolled: u64,
    /// The banner that says that fault injection is on; empty if it is off.
    faults: Html,
    /// Number of schedules that skip starts because an earlier workflow of theirs is stuck.
    blocked: u64,
}

/// The namespaces that a user may see.
pub(crate) async fn namespaces(visit: &Visit) -> Vec<String> {
    let request = api::ListNamespacesRequest { page_size: NAMESPACES_MAX, ..Default::default() };
    let answer = visit.call(&request).await.unwrap_or_default();
    let names = answer.namespaces.into_iter().filter_map(|n| Some(n.namespace_info?.name));
    let mut names: Vec<String> = names.collect();
    names.sort_unstable();
    names
}

/// Picks the initial namespace: "default" if it is listed or the list is empty, and otherwise the first.
pub(crate) fn first(namespaces: &[String]) -> String {
    const DEFAULT: &str = "default";
    let found = namespaces.iter().find(|name| *name == DEFAULT).or(namespaces.first());
    found.map_or(DEFAULT, String::as_str).to_owned()
}

/// Fetches the state of the cluster, if the user may see it.
pub(crate) async fn cluster(visit: &Visit) -> Option<Cluster> {
    if !visit.may(Needs::Read, None) {
        return None;
    }
    let request = GetClusterRequest { allow_single_node: true };
    visit.admin().get_cluster(request).await.ok().map(tonic::Response::into_inner)
}

/// The sidebar's connection status, such as "2 of 3 nodes connected".
fn health(cluster: &Cluster) -> (Mark, String) {
    let all = members(cluster).count();
    match members(cluster).filter(|node| node.is_there).count() {
        1 if all == 1 => (Mark::Works, "Connected".into()),
        there if there == all => (Mark::Works, format!("{there} of {all} nodes connected")),
        there => (Mark::Stuck, format!("{there} of {all} nodes connected")),
    }
}

/// The HTML ID of the sidebar link that shows how many nodes are connected ([`health_link`]).
pub(crate) const HEALTH: &str = "nodes-answer";

/// Draws the number of connected nodes as a link to the cluster page.
pub(crate) fn health_link(namespace: &str, cluster: &Cluster) -> Html {
    let (mark, text) = health(cluster);
    html! { a id=(HEALTH) href=(Address::within(namespace, &["cluster"]).get()) { (mark.silent()) (text) } }
}

/// Awaits sidebar data for at most [`PART_WAIT`], then returns the default value. While a majority of nodes is
/// unreachable, calls may take seconds.
async fn soon<T: Default>(part: impl Future<Output = T>) -> T {
    tokio::time::timeout(PART_WAIT, part).await.unwrap_or_default()
}

impl Frame {
    /// Fetches the data for the sidebar and the banners. `namespace` is the page's namespace, if it has one.
    pub(crate) async fn read(visit: &Visit, namespace: Option<&str>) -> Self {
        let backup = visit.backup(BACKUP_AGE, BACKUP_WAIT);
        let (mut namespaces, cluster, backup) =
            futures::join!(soon(namespaces(visit)), soon(cluster(visit)), backup);
        let namespace = namespace.map_or_else(|| first(&namespaces), str::to_owned);
        if !namespaces.contains(&namespace) {
            namespaces.insert(0, namespace.clone());
        }
        let StuckListing { groups, total: stuck, schedules, .. } =
            soon(visit.stuck(&namespace)).await;
        let unpolled = groups.iter().filter(|group| group.cause == StuckCause::NoWorker);
        let unpolled = unpolled.map(|group| &group.subject).collect::<HashSet<_>>().len() as u64;
        let faults = crate::faults::banner(visit, &namespace).await;
        Self {
            namespace,
            namespaces,
            cluster,
            backup,
            stuck,
            unpolled,
            blocked: schedules.len() as u64,
            faults,
        }
    }

    /// The number of problems to show as a badge on a sidebar entry.
    fn waits(&self, entry: SidebarEntry) -> u64 {
        match entry {
            SidebarEntry::Executions => self.stuck,
            SidebarEntry::Queues => self.unpolled,
            SidebarEntry::Schedules => self.blocked,
            SidebarEntry::Cluster => self
                .cluster
                .as_ref()
                .map_or(0, |cluster| urgent(cluster, self.backup.as_ref()) as u64),
            _ => 0,
        }
    }

    fn entries(&self, visit: &Visit, current: SidebarEntry) -> Html {
        let item = |&(entry, image, name, segment): &(SidebarEntry, &str, &str, &str)| {
            let address = Address::within(&self.namespace, &[segment]).get();
            let here = (entry == current).then_some("page");
            let waits = self.waits(entry);
            html! {
                li {
                    a href=(address) aria-current=[here] {
                        @if !image.is_empty() { (icon(image)) span { (name) } } @else { (name) }
                        @if waits > 0 { span."n wait" { (text::number(waits)) } }
                    }
                }
            }
        };
        let open = SIDEBAR.iter().filter(|entry| entry.0.is_open_to(visit));
        let (main, more): (Vec<_>, Vec<_>) = open.partition(|entry| !entry.1.is_empty());
        html! {
            nav aria-label="Sections" {
                ul {
                    @for entry in main { (item(entry)) }
                    li.more {
                        button type="button" popovertarget="places" { (icon("dots")) span { "More" } }
                    }
                }
                ul #places popover { @for entry in more { (item(entry)) } }
            }
        }
    }

    /// Draws the sidebar's footer: cluster status, version and sign-out.
    pub(crate) fn foot(&self, visit: &Visit) -> Html {
        html! {
            div.health #health {
                // Without the script, all times are in UTC.
                label.tick hidden data-scripted { input #utc type="checkbox" autocomplete="off" checked; "Times in UTC" }
                @if let Some(cluster) = &self.cluster { (health_link(&self.namespace, cluster)) }
                span { "Everspan " (RELEASE) }
                @if let Some(reader) = visit.reader() {
                    form #sign-out method="post" action=(paths::with_prefix(paths::SIGN_OUT)) {
                        (form::token(&visit.form_token))
                        span { (text::id(reader)) }
                        button.link { "Sign out" }
                    }
                }
            }
        }
    }

    fn side(&self, visit: &Visit, current: SidebarEntry) -> Html {
        let segment = SIDEBAR.iter().find(|entry| entry.0 == current).map_or("workflows", |p| p.3);
        html! {
            header.side {
                a.brand href=(paths::with_prefix("/")) { svg aria-hidden="true" { use href="#span" {} } "Everspan" }
                form action=(Address::server("namespace").get()) data-auto {
                    label {
                        span.hide { "Namespace" }
                        select.field name="name" {
                            @for name in &self.namespaces {
                                option selected[*name == self.namespace] { (name) }
                            }
                        }
                    }
                    input type="hidden" name="place" value=(segment);
                    noscript { button."button less" { "Go" } }
                }
                (self.entries(visit, current))
                (self.foot(visit))
            }
        }
    }
}

fn head(title: &str) -> Html {
    html! {
        head {
            meta charset="utf-8";
            meta name="viewport" content="width=device-width, initial-scale=1";
            title { (title) " · Everspan" }
            link rel="stylesheet" href=(assets::sheet());
            link rel="icon" type="image/svg+xml" href=(assets::icon());
            script src=(assets::script()) defer {}
        }
    }
}

/// Renders the complete HTML document, with the sidebar.
pub(crate) fn document(visit: &Visit, frame: &Frame, screen: &Screen) -> Html {
    let live = screen.is_live.then(|| visit.now.as_nanos() / 1_000_000);
    let codec = visit.site.options.codec.as_ref();
    let token = codec.filter(|codec| codec.passes_token).map(|_| &visit.form_token.cookie);
    let credentials = codec.filter(|codec| codec.includes_credentials).map(|_| "include");
    html! {
        (DOCTYPE)
        html lang="en" {
            (head(&screen.title))
            body data-live=[live] data-form=(screen.form) data-namespace=(frame.namespace)
                data-codec=[codec.map(|codec| codec.url.as_str())] data-codec-token=[token]
                data-codec-credentials=[credentials] {
                (Html::from_already_escaped_const(assets::ICONS))
                a.skip href="#main" { "Skip to content" }
                (frame.side(visit, screen.entry))
                main #main {
                    p.strip #lost hidden { (Mark::Stuck.silent()) span {} }
                    @if codec.is_some() {
                        p.strip #codec hidden data-scripted { (Mark::Stuck.silent()) span {} }
                        noscript data-scripted { p.strip { "JavaScript is disabled, so your input is stored without being encoded by your codec" } }
                    }
                    (crate::role::banner(visit))
                    (frame.faults)
                    (screen.main)
                }
            }
        }
    }
}

/// Renders the complete HTML document, without the sidebar.
pub(crate) fn plain_document(_: &Visit, screen: &Screen) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            (head(&screen.title))
            body.plain { (Html::from_already_escaped_const(assets::ICONS)) main #main { (screen.main) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn initial_namespace_is_default_or_else_first_listed() {
        let names = |all: &[&str]| all.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(first(&names(&["billing", "default"])), "default");
        assert_eq!(first(&names(&["billing", "shop"])), "billing");
        assert_eq!(first(&[]), "default");
    }

    #[test]
    fn sidebar_entries_have_unique_path_segments() {
        let segments: std::collections::BTreeSet<_> = SIDEBAR.iter().map(|entry| entry.3).collect();
        assert_eq!(segments.len(), SIDEBAR.len());
    }
}
