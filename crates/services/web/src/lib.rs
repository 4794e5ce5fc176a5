//! The server's web UI: what runs, what is stuck and why, and how to change it.
//!
//! What lives here: the pages, their templates, style sheet and script, all within the binary; sign-in and the
//! protection of forms. What may not: decisions about executions, storage, and any way to them other than the API.
//! The web UI calls RPCs as the user's client would, so users see and do what their role allows.
//!
//! ```text
//! GET  ─ Visit (who, which namespace) ─▶ View::render ─ RPCs ─▶ messages ─ pure code ───▶ Screen ─▶ frame ─▶ HTML
//!                                           ▲                                                  │
//! GET ?live ────── stream of changes ───────┴───────────── parts of the Screen that changed ◀──┘
//! POST ─ Change (token, origin) ─ RPC ─▶ redirect
//! ```
//!
//! Each page is a file in `pages`, with its address in `mount`. A page that follows changes needs nothing more: the
//! stream renders it again, and sends the parts that differ.
//!
//! The modules form layers. Each uses only its own layer and those below:
//!
//! ```text
//! pages                                      handlers and templates
//! extract, form_body, live                   checks of requests; streams of changes
//! answer, provider, problem, frame, rows     responses, and what all pages share
//! faults, fetch, visit                       RPCs on a user's behalf
//! site, nodes, session, handover, forgery    options, shared state and cookies
//! run, listing, counts, cluster, schedule …  what the API's messages mean; no I/O
//! pieces, paths, assets                      HTML fragments and addresses
//! ```
//!
//! Templates escape all texts. Links are made by `paths` alone, never of users' texts.

mod answer;
mod assets;
mod background;
mod backup_cache;
mod cluster;
mod counts;
mod extract;
mod faults;
mod fetch;
mod filter;
mod forgery;
mod form_body;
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
mod role;
mod rows;
mod run;
mod schedule;
mod session;
mod site;
mod stuck;
mod submissions;
mod timeline;
mod trends;
mod visit;

use actix_web::web;
use everspan_rpcs::HttpRoutes;
use url::Url;

pub use nodes::PageNodes;
use site::Site;
pub use site::{CodecOptions, PageOptions};

/// Builds the web UI's routes for the HTTP port.
#[must_use]
pub fn routes(options: PageOptions) -> HttpRoutes {
    paths::set_prefix(options.public_url.as_ref().map_or("", Url::path));
    let site = web::Data::new(Site::new(options));
    HttpRoutes::new(move |config| {
        config.app_data(site.clone()).configure(pages::mount);
    })
}
