//! Keeps other web sites from using the port through a visitor's browser.
//!
//! Any page may send a simple POST to another origin. And a site that points its own name at this port (DNS rebinding)
//! may also read the responses.

use std::{future::ready, net::IpAddr};

use actix_web::{
    Error, HttpResponse,
    dev::{Service, ServiceRequest, ServiceResponse},
    http::{header::HOST, uri::Authority},
};
use everspan_outbound::is_like;
use futures::future::Either;
use url::Url;

use super::pages::HealthCheck;
use crate::Options;

/// Top-level domains that the public DNS lacks. Docker and Kubernetes have their names there.
const PRIVATE_DOMAINS: [&str; 4] = ["localhost", "local", "internal", "svc"];

/// The hosts that requests may name. All texts are in lower case.
#[derive(Clone, Debug)]
enum AllowedHosts {
    /// Another site has neither the credentials nor a certificate that is valid for its name.
    Any,
    /// Those that match one of these patterns.
    Listed(Vec<String>),
    /// These, and those that no other site can have.
    Own(Vec<String>),
}

/// Decides which requests may come from browsers.
#[derive(Clone, Debug)]
pub(super) struct SitePolicy {
    hosts: AllowedHosts,
    public_url: Option<Url>,
}

impl SitePolicy {
    pub(super) fn new(options: &Options) -> Self {
        let lower = |all: &[String]| all.iter().map(|host| host.to_ascii_lowercase()).collect();
        let hosts = if !options.allowed_hosts.is_empty() {
            AllowedHosts::Listed(lower(&options.allowed_hosts))
        } else if options.access.is_some() || options.tls.is_some() {
            AllowedHosts::Any
        } else {
            AllowedHosts::Own(lower(&options.own_hosts))
        };
        Self { hosts, public_url: options.public_url.clone() }
    }

    /// Calls the service, unless the request names a foreign host, or another site wants to change something.
    pub(super) fn check<S>(
        &self,
        request: ServiceRequest,
        service: &S,
    ) -> impl Future<Output = Result<ServiceResponse, Error>> + use<S>
    where
        S: Service<ServiceRequest, Response = ServiceResponse, Error = Error>,
    {
        let Some(message) = self.refusal(&request) else {
            return Either::Right(service.call(request));
        };
        let refusal =
            HttpResponse::Forbidden().json(serde_json::json!({"code": 7, "message": message}));
        Either::Left(ready(Ok(request.into_response(refusal))))
    }

    fn refusal(&self, request: &ServiceRequest) -> Option<&'static str> {
        let path = request.path();
        // Probes and Prometheus name the node's own address.
        if HealthCheck::at(path).is_some() || path == "/metrics" {
            return None;
        }
        // The web UI makes the same check, and answers with a page.
        let is_change = !request.method().is_safe() && !path.starts_with("/ui/");
        if is_change && !everspan_rpcs::is_same_origin(request.request(), self.public_url.as_ref())
        {
            return Some("Another web site sent this request. Nothing has changed");
        }
        // This ignores the headers of proxies, which a script can set.
        let header = request.headers().get(HOST);
        let named =
            || request.uri().authority().cloned().or_else(|| header?.as_bytes().try_into().ok());
        match &self.hosts {
            AllowedHosts::Any => None,
            AllowedHosts::Listed(patterns) => {
                let is_listed = named().is_some_and(|named| is_listed(patterns, &named));
                (!is_listed).then_some("Host not allowed")
            }
            AllowedHosts::Own(own) => {
                // Browsers always send a host.
                let is_own = named().map_or(header.is_none(), |named| is_own(own, named.host()));
                (!is_own).then_some(
                    "Host not allowed: without authentication, this server answers only to its own names. Set \
                     http.public_url to this address, or list all names in http.allowed_hosts",
                )
            }
        }
    }
}

fn is_listed(patterns: &[String], named: &Authority) -> bool {
    let forms = [named.as_str(), named.host()].map(str::to_ascii_lowercase);
    patterns.iter().any(|pattern| forms.iter().any(|form| is_like(pattern, form)))
}

fn is_own(own: &[String], host: &str) -> bool {
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    host.parse::<IpAddr>().is_ok()
        || host.rsplit_once('.').is_none_or(|(_, domain)| PRIVATE_DOMAINS.contains(&domain))
        || own.contains(&host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_hosts_are_addresses_private_names_and_configured_names() {
        let own = ["temporal.example.com".to_owned()];
        let ours = "127.0.0.1 [::1] localhost node-1 app.localhost host.docker.internal everspan.shop.svc \
            everspan.shop.svc.cluster.local. Temporal.Example.com";
        for host in ours.split_whitespace() {
            assert!(is_own(&own, host), "{host}");
        }
        let foreign = "news.example news.example. 127.0.0.1.example.com localhost.example.com a.temporal.example.com";
        for host in foreign.split_whitespace() {
            assert!(!is_own(&own, host), "{host}");
        }
    }
}
