//! Finds the security settings in a Temporal server's static configuration file. That file is a Go template, so no YAML
//! parser reads it.

/// What keeps strangers from using a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protection {
    Authorizer,
    Tls,
    ClientCertificates,
    Loopback,
}

/// The protections that a file turns on. Values from variables do not count, since those have checks of their own.
pub(super) fn protections(text: &str) -> Vec<Protection> {
    let (mut path, mut found) = (Vec::<(usize, &str)>::new(), Vec::new());
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', '{'])) {
        let Some((key, value)) = line.split_once(':') else { continue };
        let indent = key.len() - key.trim_start().len();
        path.retain(|(outer, _)| *outer < indent);
        path.push((indent, key.trim()));
        let value = value.split(" #").next().unwrap_or_default().trim().trim_matches(['"', '\'']);
        if ["", "false"].contains(&value) || value.starts_with("{{") {
            continue;
        }
        found.extend(match path.iter().map(|(_, key)| *key).collect::<Vec<_>>()[..] {
            ["global", "authorization", "authorizer"] => Some(Protection::Authorizer),
            ["global", "authorization"] if value.contains("authorizer") => {
                Some(Protection::Authorizer)
            }
            ["global", "tls", "frontend", "server", "certFile" | "certData"] => {
                Some(Protection::Tls)
            }
            ["global", "tls", "frontend", "server", "requireClientAuth"] => {
                Some(Protection::ClientCertificates)
            }
            ["services", "frontend", "rpc", "bindOnLocalHost"] => Some(Protection::Loopback),
            ["services", "frontend", "rpc", "bindOnIP"] => value
                .parse()
                .is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
                .then_some(Protection::Loopback),
            _ => None,
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::{Protection::*, *};

    #[test]
    fn only_frontend_security_settings_are_detected_in_temporal_config() {
        let cases: [(&str, &[Protection]); 7] = [
            (
                "global:\r\n  authorization:\r\n# on:\r\n    authorizer: \"default\"\r\n",
                &[Authorizer],
            ),
            ("global:\n  authorization:\n    authorizer: '' # none\n", &[]),
            ("global:\n  authorization:\n    authorizer: {{ env \"A\" }}\n", &[]),
            ("persistence:\n  sql:\n    tls:\n      certFile: db.pem\n", &[]),
            (
                "global:\n tls:\n  frontend:\n   server:\n    certFile: a\n    requireClientAuth: true",
                &[Tls, ClientCertificates],
            ),
            ("services:\n  frontend:\n    rpc:\n      bindOnIP: \"::1\"\n", &[Loopback]),
            ("services:\n  frontend:\n    rpc:\n      bindOnIP: 0.0.0.0\n", &[]),
        ];
        for (text, expected) in cases {
            assert_eq!(protections(text), expected, "{text}");
        }
    }
}
