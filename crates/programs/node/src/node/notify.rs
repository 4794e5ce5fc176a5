//! Connects notifications to a node.

use std::sync::Arc;

use everspan_config::Config;
use everspan_gateway::Frontend;
use everspan_notify::{Notifier, StuckSource};
use everspan_outbound::HttpClient;
use everspan_placement::Placement;

pub(super) fn notifier(
    config: &Config,
    placement: &Placement,
    client: HttpClient,
    has_tls: bool,
) -> Notifier {
    let (http, address) = (&config.http, &config.http.address);
    let scheme = if has_tls { "https" } else { "http" };
    let is_usable = http.page && !address.is_unspecified() && address.port() != 0;
    let own = format!("{scheme}://{address}").parse().ok().filter(|_| is_usable);
    let page_url = http.public_url.get().cloned().or(own);
    Notifier {
        meta: placement.meta.clone(),
        shards: placement.shards.clone(),
        client: client.with_environment_proxies(),
        page_url,
        unpolled_task_wait_max: config.limits.unpolled_task_wait_ms_max,
    }
}

pub(super) fn stuck_source(frontend: Frontend) -> StuckSource {
    Arc::new(move |namespace| {
        let frontend = frontend.clone();
        Box::pin(async move { frontend.diagnosis().stuck(&namespace).await })
    })
}
