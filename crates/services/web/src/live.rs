//! Live page updates, with one stream of server-sent events per page.

use std::{collections::HashMap, time::Duration};

use actix_web::{HttpResponse, http::header};
use bytes::Bytes;
use futures::stream;
use tokio::time::Instant;

use crate::{
    answer,
    frame::{self, Frame, Screen},
    problem::Problem,
    role,
    site::StreamPermit,
    visit::Visit,
};

/// Default interval between two renders of a live page.
pub(crate) const RENDER_INTERVAL: Duration = Duration::from_secs(2);
/// Longest time without an event before a keep-alive is sent. A closed browser is noticed only when sending to it.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Interval at which a live page refreshes the sidebar's count of connected nodes.
const HEALTH_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for fetching the count of connected nodes.
const HEALTH_WAIT: Duration = Duration::from_secs(1);
/// The event that tells the browser to reconnect, because the user's key or token is no longer valid.
const RECONNECT_EVENT: &str = "event: again\ndata: \"\"\n\n";

/// A page that can be rendered repeatedly, for live updates.
pub(crate) trait View {
    /// The namespace that the page is about.
    fn namespace(&self) -> Option<&str>;

    /// Loads what the page shows, and draws it.
    async fn render(&mut self, visit: &Visit) -> Result<Screen, Problem>;

    /// Waits until the page may have changed.
    async fn wait_for_change(&mut self, _: &Visit) {
        tokio::time::sleep(RENDER_INTERVAL).await;
    }
}

/// Responds with the page, or with its stream of live updates if the request asks for that.
pub(crate) async fn show(visit: Visit, mut view: impl View + 'static) -> HttpResponse {
    if visit.live.is_some() {
        return follow(visit, view);
    }
    let namespace = view.namespace().map(str::to_owned);
    let frame = Frame::read(&visit, namespace.as_deref());
    let (frame, screen) = futures::join!(frame, view.render(&visit));
    let screen = screen.unwrap_or_else(|problem| problem.screen());
    answer::page(&visit, &frame, &screen)
}

/// What a stream of live updates last sent to the browser: the page's layout variant, and a hash of each replaceable
/// HTML element.
#[derive(Debug, Default)]
struct SentParts(Option<&'static str>, HashMap<String, u64>);

fn hash(text: &str) -> u64 {
    use std::hash::{DefaultHasher, Hash, Hasher};
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

impl SentParts {
    /// Builds a server-sent event with the page's HTML elements that changed since the last call; `None` if none did.
    fn news(&mut self, screen: &Screen) -> Option<String> {
        let is_other = self.0.replace(screen.form) != Some(screen.form);
        let is_new = |(id, html): &&(String, String)| {
            let hash = hash(html);
            self.1.insert(id.clone(), hash) != Some(hash)
        };
        let parts: Vec<_> = screen.parts.0.iter().filter(is_new).collect();
        let event = serde_json::json!([screen.form, parts]);
        (is_other || !parts.is_empty()).then(|| format!("data: {event}\n\n"))
    }
}

struct Following<V> {
    visit: Visit,
    view: V,
    sent: SentParts,
    is_first: bool,
    is_over: bool,
    health_due: Instant,
    _permit: StreamPermit,
}

impl<V: View> Following<V> {
    /// Waits for the next server-sent event of a live page. `None` if the server stops, or the user has lost access.
    async fn next(&mut self) -> Option<String> {
        if self.is_over {
            return None;
        }
        let stopping = self.visit.clone();
        tokio::select! {
            () = stopping.server_stops() => None,
            event = self.event() => Some(event),
        }
    }

    /// Adds the sidebar's count of connected nodes to the update when it is due, unless the page provides it itself.
    async fn add_health(&mut self, visit: &Visit, screen: &mut Screen) {
        if Instant::now() < self.health_due
            || screen.parts.0.iter().any(|(id, _)| id == frame::HEALTH)
        {
            return;
        }
        self.health_due = Instant::now() + HEALTH_INTERVAL;
        let cluster = tokio::time::timeout(HEALTH_WAIT, frame::cluster(visit)).await;
        if let (Ok(Some(cluster)), Some(namespace)) = (cluster, self.view.namespace()) {
            screen.parts.keep(frame::HEALTH, frame::health_link(namespace, &cluster));
        }
    }

    async fn event(&mut self) -> String {
        let silence = Instant::now() + SILENCE_MAX;
        loop {
            if !std::mem::take(&mut self.is_first)
                && tokio::time::timeout_at(silence, self.view.wait_for_change(&self.visit))
                    .await
                    .is_err()
            {
                return ": still here\n\n".into();
            }
            let Some(visit) = self.visit.later().await else {
                self.is_over = true;
                return RECONNECT_EVENT.into();
            };
            match self.view.render(&visit).await {
                Ok(mut screen) => {
                    self.add_health(&visit, &mut screen).await;
                    screen.parts.keep(role::BANNER, role::banner(&visit));
                    for (_, part) in &mut screen.parts.0 {
                        *part = visit.html(maud::Html::from_already_escaped(std::mem::take(part)));
                    }
                    if let Some(news) = self.sent.news(&screen) {
                        return news;
                    }
                }
                Err(problem) => {
                    let text = serde_json::json!(problem.title);
                    return format!("event: trouble\ndata: {text}\n\n");
                }
            }
        }
    }
}

fn follow(visit: Visit, view: impl View + 'static) -> HttpResponse {
    let Some(permit) = visit.site.streams.take() else {
        return HttpResponse::ServiceUnavailable().finish();
    };
    let following = Following {
        visit,
        view,
        sent: SentParts::default(),
        is_first: true,
        is_over: false,
        health_due: Instant::now() + HEALTH_INTERVAL,
        _permit: permit,
    };
    let events = stream::unfold(following, |mut following| async move {
        let event = following.next().await?;
        Some((Ok::<_, actix_web::Error>(Bytes::from(event)), following))
    });
    HttpResponse::Ok()
        .content_type("text/event-stream")
        .insert_header((header::CACHE_CONTROL, "no-store"))
        // Proxies such as nginx would collect events otherwise.
        .insert_header(("x-accel-buffering", "no"))
        .streaming(Box::pin(events))
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;
    use crate::frame::{Parts, SidebarEntry};

    fn screen(count: u32) -> Screen {
        let mut parts = Parts::default();
        parts.keep("count", html! { p #count { (count) } });
        parts.keep("same", html! { p #same { "\n" } });
        Screen::new("", SidebarEntry::None, html! {}).live(parts)
    }

    #[test]
    fn live_update_sends_only_changed_page_parts() {
        let mut sent = SentParts::default();
        assert_eq!(
            sent.news(&screen(1)).as_deref(),
            Some(
                "data: [\"\",[[\"count\",\"<p id=\\\"count\\\">1</p>\"],[\"same\",\"<p id=\\\"same\\\">\\n</p>\"]]]\n\n"
            )
        );
        assert_eq!(sent.news(&screen(1)), None);
        let news = sent.news(&screen(2)).unwrap_or_default();
        assert!(news.contains("count") && !news.contains("same"), "{news}");
    }
}
