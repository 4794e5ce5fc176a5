//! Serves the whole history of a run as a JSON file, in the form that SDKs replay. It holds one page at a time.

use std::io;

use actix_web::HttpResponse;
use bytes::Bytes;
use everspan_api_json::output::message_to_json;
use everspan_proto::history::HistoryEvent;
use futures::{StreamExt, TryStreamExt, stream};

use crate::{answer, fetch::reader, pieces::text, problem::Problem, run::RunName, visit::Visit};

/// A failure after the first page ends the response early, so that the browser reports a failed download.
pub(super) async fn download(run: RunName, visit: Visit) -> HttpResponse {
    let mut pages = Box::pin(reader::pages(visit.clone(), &run));
    let first = match pages.try_next().await {
        Ok(first) => first.unwrap_or_default(),
        Err(status) => return answer::plain(&visit, &Problem::from(status).screen()),
    };
    let pages = stream::iter([Ok(first)]).chain(pages.map_err(io::Error::other));
    let mut separator = "";
    let events = pages.map(move |page| elements(&page?, &mut separator));
    let fixed = |text: &'static str| stream::iter([Ok(Bytes::from(text))]);
    let body = fixed(r#"{"events":["#).chain(events).chain(fixed("]}"));
    let name = format!("{}.json", text::head(&run.id, 100));
    answer::download(&visit, &name).content_type("application/json").streaming(Box::pin(body))
}

/// Writes events as elements of a JSON array. `separator` precedes the next element.
fn elements(events: &[HistoryEvent], separator: &mut &str) -> io::Result<Bytes> {
    let mut text = String::new();
    for event in events {
        text += std::mem::replace(separator, ",");
        text += &message_to_json(event, false)?;
    }
    Ok(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::step_labels::tests::scheduled;

    #[test]
    fn pages_of_a_download_form_one_array_in_the_json_format_of_sdks() {
        let mut separator = "";
        let pages = [vec![scheduled(5, 0, "Pay")], Vec::new(), vec![scheduled(6, 0, "Ship")]];
        let text = pages.map(|page| elements(&page, &mut separator).unwrap()).concat();
        let all: serde_json::Value =
            serde_json::from_slice(&[b"[", &*text, b"]"].concat()).unwrap();
        assert_eq!([&all[0]["eventId"], &all[1]["eventId"]], ["5", "6"]);
        assert_eq!(all[0]["activityTaskScheduledEventAttributes"]["activityType"]["name"], "Pay");
    }
}
