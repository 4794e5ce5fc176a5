//! Shows the configuration for a new node, and how to start it. The cluster changes only when that node joins.

use actix_web::{HttpResponse, web};
use everspan_admin_api::{GetNewNodeRequest, NewNode};
use maud::{Html, html};
use tonic::{Code, Status};
use url::Url;

use super::SEGMENT;
use crate::{
    answer,
    extract::Segments,
    frame::{Frame, Screen, SidebarEntry},
    paths::{Address, ROOT},
    pieces::{form::Field, text},
    visit::Visit,
};

const PAGE: &str = "add-node";

pub(super) fn mount(config: &mut web::ServiceConfig) {
    config.route(&format!("{ROOT}/{{namespace}}/{SEGMENT}/{PAGE}"), web::get().to(show));
}

#[derive(Debug, Default, serde::Deserialize)]
#[serde(default)]
struct NodeParameters {
    /// The peer address of the new node.
    address: String,
    /// If not empty, the new node's configuration is sent as a file download.
    file: String,
}

/// Checks that a new node's address has the form `host:port`.
fn check(address: &str) -> Result<(), &'static str> {
    let url = Url::parse(&format!("tcp://{address}"));
    let is_plain = |url: &Url| {
        url.host_str().is_some_and(|host| !host.is_empty())
            && url.port().is_some_and(|port| port > 0)
            && url.username().is_empty()
            && url.password().is_none()
            && url.path().is_empty()
            && url.query().is_none()
            && url.fragment().is_none()
    };
    if url.is_ok_and(|url| is_plain(&url)) {
        return Ok(());
    }
    Err("Type a host and a port, such as node-4.example.com:7253")
}

async fn show(
    Segments([namespace]): Segments<1>,
    params: web::Query<NodeParameters>,
    visit: Visit,
) -> HttpResponse {
    let new = match visit.admin().get_new_node(GetNewNodeRequest::default()).await {
        Ok(new) => new.into_inner(),
        Err(status) if status.code() == Code::Unimplemented => {
            let status = Status::failed_precondition(status.message());
            return answer::problem(&visit, &namespace, status).await;
        }
        Err(status) => return answer::problem(&visit, &namespace, status).await,
    };
    let address = params.address.trim();
    let wrong = if address.is_empty() { "" } else { check(address).err().unwrap_or_default() };
    let is_known = !address.is_empty() && wrong.is_empty();
    if is_known && !params.file.is_empty() {
        let name = file_name(&new);
        let text = new.configuration(address);
        return answer::file(&visit, "application/toml; charset=utf-8", Some(&name), text);
    }
    let map = Address::within(&namespace, &[SEGMENT]).get();
    let own = Address::within(&namespace, &[SEGMENT, PAGE]);
    let main = html! {
        div.first {
            div.back { p { a.link href=(map) { "Cluster" } } }
            form.ask action=(own.clone().get()) {
                h1 { "Add node " (new.node) }
                p { "It gets its share of replicas as soon as it runs. Nothing changes until then." }
                (Field::new("address", "Peer address of the new node")
                    .value(address).placeholder("HOST:PORT").wrong(wrong).required())
                p.acts {
                    a.button href=(map) { "Cancel" }
                    button."button main" { "Show its configuration" }
                }
            }
            @if is_known { (steps(&new, address, &own.with("address", address).with("file", "yes").get())) }
        }
    };
    let frame = Frame::read(&visit, Some(&namespace)).await;
    answer::page(&visit, &frame, &Screen::new("Add a node", SidebarEntry::Cluster, main))
}

fn file_name(new: &NewNode) -> String {
    format!("node-{}.toml", new.node)
}

fn steps(new: &NewNode, address: &str, file: &str) -> Html {
    let (name, configuration) = (file_name(new), new.configuration(address));
    let command = format!("everspan server --config {name}");
    html! {
        ol.steps {
            li {
                p { "On the new machine, save this as " b { (name) } ", or " a href=(file) { "download it" } ":" }
                div.cmd { pre { (configuration) } (text::copy(&configuration, "configuration")) }
            }
            li {
                p { "Add " code { "[grpc] address" } " and " code { "[http] address" } ". Copy the keys and \
                    certificates that the file names." }
            }
            li {
                p { "Start the node:" }
                div.cmd { pre { (command) } (text::copy(&command, "command")) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_node_address_must_be_host_and_port() {
        for good in ["10.0.0.4:7253", "node-4.example.com:7253", "[::1]:7253"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for bad in
            ["node-4", ":7253", "a b:1", "a:0", "a:99999", "http://a:1", "a:1/x", "u@a:1", "a:1\""]
        {
            assert!(check(bad).is_err(), "{bad}");
        }
    }
}
