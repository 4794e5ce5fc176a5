//! The server's web page: what runs, what is stuck and why, and how to change it.
//!
//! What lives here: the pages, their templates, style sheet and script, all within the binary; sign-in and the
//! protection of forms. What may not: decisions about executions, storage, and any way to them other than the API.
//! The page calls RPCs as the reader's client would, so readers see and do what their role allows.
//!
//! ```text
//! GET  ─ Visit (who, which namespace) ─▶ View::look ─ RPCs ─▶ messages ─ pure functions ─▶ Screen ─▶ frame ─▶ HTML
//!                                           ▲                                                  │
//! GET ?live ────── stream of changes ───────┴───────────── parts of the Screen that changed ◀──┘
//! POST ─ Change (token, origin) ─ RPC ─▶ redirect
//! ```
//!
//! Each page is a file in `pages`, with its address in `mount`. A page that follows changes needs nothing more: the
//! stream looks at it again, and sends the parts that differ.
//!
//! Templates escape all texts. Links are made by `paths` alone, never of users' texts.

mod answer;
mod assets;
mod cluster;
mod counts;
mod extract;
mod filter;
mod forgery;
mod frame;
mod handover;
mod listing;
mod live;
mod nodes;
mod pages;
mod paths;
mod pieces;
mod problem;
mod provider;
mod rows;
mod run;
mod schedule;
mod session;
mod stuck;
mod timeline;
mod visit;

use actix_web::web;
use everspan_gateway::HttpRoutes;
use everspan_openid::IdentityProvider;
use url::Url;

pub use nodes::PageNodes;

/// What the page needs to know of its server.
#[derive(Clone, Debug)]
pub struct PageOptions {
    /// Name of the cluster; may be empty.
    pub cluster_name: String,
    /// Address of a codec server. Readers' browsers ask it to decode payloads that the server cannot read.
    pub codec: Option<Url>,
    /// Where browsers reach the HTTP port, if requests do not say it.
    pub public_url: Option<Url>,
    /// Where readers can sign in without a key.
    pub provider: Option<IdentityProvider>,
    /// The pages of the other nodes.
    pub nodes: PageNodes,
    /// Number of events at which the server terminates a run.
    pub history_events_max: i64,
    /// Largest form that the page accepts, in bytes.
    pub form_bytes_max: usize,
}

/// What all visits share.
#[derive(Debug)]
pub(crate) struct Site {
    pub(crate) options: PageOptions,
    pub(crate) histories: run::reader::Histories,
    pub(crate) counts: counts::CountCache,
    pub(crate) streams: live::StreamCount,
}

/// The page's routes on the HTTP port.
#[must_use]
pub fn routes(options: PageOptions) -> HttpRoutes {
    let form_bytes_max = options.form_bytes_max;
    paths::set_prefix(options.public_url.as_ref().map_or("", Url::path));
    let site = web::Data::new(Site {
        options,
        histories: run::reader::Histories::default(),
        counts: counts::CountCache::default(),
        streams: live::StreamCount::default(),
    });
    HttpRoutes::new(move |config| {
        let forms = web::FormConfig::default().limit(form_bytes_max);
        config.app_data(site.clone()).app_data(forms).configure(pages::mount);
    })
}
