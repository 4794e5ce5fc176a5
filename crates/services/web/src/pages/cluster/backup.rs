//! Downloads a full backup through the browser.

use actix_web::{HttpResponse, http::header, web};
use bytes::Bytes;
use everspan_admin_api::{BackupRequest, GetClusterRequest, PART_BYTES_MAX, backup_file};
use everspan_types::{Time, rpc::Needs};
use futures::{StreamExt, stream};
use maud::html;

use super::SEGMENT;
use crate::{
    answer,
    extract::{Change, Segments},
    frame::SidebarEntry,
    pages::confirmation::{ConfirmationForm, Weight},
    paths::{Address, ROOT},
    pieces::{text, time},
    visit::Visit,
};

const PAGE: &str = "backup";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    let path = format!("{ROOT}/{{namespace}}/{SEGMENT}/{PAGE}");
    config.service(web::resource(path).route(web::get().to(show_form)).route(web::post().to(save)));
}

async fn show_form(Segments([namespace]): Segments<1>, visit: Visit) -> HttpResponse {
    let load = async {
        visit.check(Needs::Admin, None)?;
        visit.admin().get_cluster(GetClusterRequest { allow_single_node: true }).await
    };
    let cluster = match load.await {
        Ok(cluster) => cluster.into_inner(),
        Err(status) => return answer::problem(&visit, &namespace, status).await,
    };
    let map = Address::within(&namespace, &[SEGMENT]).get();
    let restore = "everspan cluster restore --from FILE --address HOST:PORT";
    let confirmation = ConfirmationForm {
        back: html! { p { a.link href=(map) { "Cluster" } } },
        title: "Back up",
        text: html! {
            p {
                "Your browser saves one file with all namespaces, workflows, histories and schedules of "
                (text::many(cluster.shards.len(), "shard")) ", as of the time when the download ends. Workflows keep \
                    running during the backup."
            }
            p { "Anyone with the file can read all data that your codec does not encrypt. To restore it into a new cluster:" }
            div.cmd { pre { (restore) } (text::copy(restore, "command")) }
        },
        refused: "",
        to: &Address::within(&namespace, &[SEGMENT, PAGE]).get(),
        fields: html! {},
        leave: ("Cancel", &map),
        button: "Save a backup",
        weight: Weight::Usual,
    };
    confirmation.answer(&visit, &namespace, SidebarEntry::Cluster).await
}

fn name(cluster: &str, now: Time) -> String {
    let timestamp = time::iso(now).replace(':', "-");
    let cluster = if cluster.is_empty() { "everspan" } else { cluster };
    format!("{cluster}-{timestamp}.{}", backup_file::EXTENSION)
}

async fn save(Segments([namespace]): Segments<1>, Change { visit, .. }: Change) -> HttpResponse {
    let mut admin = visit.admin().max_decoding_message_size(PART_BYTES_MAX);
    let parts = match admin.backup(BackupRequest {}).await {
        Ok(parts) => parts.into_inner(),
        Err(status) => return answer::problem(&visit, &namespace, status).await,
    };
    // An error breaks the download off, so that the browser does not call it complete.
    let frames = parts.then(|part| async {
        let part = part.map_err(std::io::Error::other)?;
        // Compression would keep other readers of this thread waiting.
        let frame = tokio::task::spawn_blocking(move || backup_file::frame(&part)).await;
        frame.map_err(std::io::Error::other)?.map(Bytes::from)
    });
    let begin = stream::once(async { Ok(Bytes::from_static(backup_file::BEGIN)) });
    let name = name(&visit.site.options.cluster_name, visit.now);
    answer::download(&visit, &name)
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .streaming(Box::pin(begin.chain(frames)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_file_name_contains_cluster_name_and_time() {
        let now = Time::from_millis(1_797_938_009_377);
        assert_eq!(name("production", now), "production-2026-12-22T11-13-29Z.backup");
        assert!(name("", now).starts_with("everspan-2026-"));
    }
}
