//! The syntax of `NO_PROXY`, as Go reads it. Unlike there, `.corp.test` also matches `corp.test` itself, as in curl.

use std::net::IpAddr;

use ipnet::IpNet;
use url::Host;

use crate::HttpTarget;

/// True if a comma-separated list exempts a target from the proxy.
pub(crate) fn exempts(list: &str, target: &HttpTarget) -> bool {
    list.to_ascii_lowercase().split(',').any(|entry| matches(entry.trim(), target))
}

fn matches(entry: &str, target: &HttpTarget) -> bool {
    let has_port =
        entry.parse::<IpAddr>().is_err() && !entry.contains('/') && !entry.ends_with(']');
    let host = match entry.rsplit_once(':').filter(|_| has_port) {
        Some((host, port)) if port.parse() == Ok(target.port) => host,
        Some(_) => return false,
        None => entry,
    };
    let has_address = |address: IpAddr| {
        host.trim_matches(['[', ']']).parse() == Ok(address)
            || host.parse::<IpNet>().is_ok_and(|range| range.contains(&address))
    };
    match &target.host {
        _ if host == "*" => true,
        Host::Ipv4(address) => has_address((*address).into()),
        Host::Ipv6(address) => has_address((*address).into()),
        Host::Domain(name) => {
            let domain = host.trim_start_matches("*.").trim_matches('.');
            let prefix = name.strip_suffix(domain);
            prefix.is_some_and(|prefix| {
                prefix.ends_with('.') || (prefix.is_empty() && !host.starts_with('*'))
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_entries_match_names_ports_and_ranges() {
        for (list, exempt, proxied) in [
            ("corp.test", "a.corp.test", "acorp.test"),
            ("other, Corp.Test,", "corp.test", "test"),
            ("*.corp.test", "a.b.corp.test", "corp.test"),
            (".corp.test", "corp.test", "acorp.test"),
            ("corp.test:443", "corp.test", "corp.test:8443"),
            ("127.0.0.0/24", "127.0.0.9", "127.0.1.9"),
            ("127.0.0.2:8", "127.0.0.2:8", "127.0.0.2"),
            ("::1", "[::1]:8", "127.0.0.1"),
            ("[::1]:8", "[::1]:8", "[::1]"),
        ] {
            let target =
                |host| HttpTarget::of(&format!("https://{host}").parse().unwrap()).unwrap();
            assert!(exempts(list, &target(exempt)) && !exempts(list, &target(proxied)), "{list}");
            assert!(exempts("*", &target(proxied)) && !exempts("", &target(exempt)));
        }
    }
}
