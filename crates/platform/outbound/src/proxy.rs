//! The proxies from the environment variables.

use std::{io, net::SocketAddr, sync::Arc};

use http::{HeaderValue, Uri};
use hyper_util::{client::legacy::connect::proxy::Tunnel, rt::TokioIo};
use tokio::net::TcpStream;
use tower::{Service, ServiceExt, service_fn};
use url::{Host, Url};

use crate::{HttpTarget, login::basic_auth, no_proxy::exempts};

/// The name of the machine itself.
const LOCALHOST: &str = "localhost";

/// A proxy's address, and its login.
#[derive(Clone, Debug)]
struct Proxy {
    /// Without credentials, so messages may show it.
    address: Uri,
    login: Option<HeaderValue>,
}

impl Proxy {
    /// The login ends at the last `@`, since user names are often email addresses.
    fn parse(text: &str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (login, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let address = Url::parse(&format!("http://{address}"))
            .ok()
            .filter(|_| scheme.eq_ignore_ascii_case("http"))?;
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        Some(Self {
            address: address.origin().ascii_serialization().parse().ok()?,
            login: basic_auth(user, password),
        })
    }
}

/// `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`. They count for HTTPS only, and not for the machine itself.
#[derive(Clone, Debug)]
pub(crate) struct Proxies {
    /// The error is the name of a variable that cannot be used.
    proxy: Option<Result<Proxy, &'static str>>,
    exempt: Arc<str>,
}

impl Proxies {
    pub(crate) fn of_environment() -> Self {
        Self::of(|name| std::env::var(name).ok())
    }

    /// An empty variable counts as unset.
    fn of(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: &[&'static str]| {
            names.iter().find_map(|name| {
                Some((*name, variable(name).filter(|text| !text.trim().is_empty())?))
            })
        };
        let proxy = first(&["HTTPS_PROXY", "https_proxy", "ALL_PROXY", "all_proxy"]);
        Self {
            proxy: proxy.map(|(name, text)| Proxy::parse(text.trim()).ok_or(name)),
            exempt: first(&["NO_PROXY", "no_proxy"]).unwrap_or_default().1.into(),
        }
    }

    /// Connects to a target through its proxy. `None` if it has none. Without `resolved`, the proxy resolves the name.
    pub(crate) async fn connect(
        &self,
        target: &HttpTarget,
        resolved: Option<SocketAddr>,
    ) -> Option<io::Result<TcpStream>> {
        let is_own = match &target.host {
            Host::Domain(name) => name == LOCALHOST,
            Host::Ipv4(address) => address.is_loopback(),
            Host::Ipv6(address) => address.is_loopback(),
        };
        let address: Uri = target.to_string().parse().ok().filter(|_| !is_own)?;
        let proxy =
            self.proxy.clone().filter(|_| target.is_secure && !exempts(&self.exempt, target))?;
        let address = match resolved {
            Some(resolved) => format!("https://{resolved}").parse().ok()?,
            None => address,
        };
        let Proxy { address: proxy_address, login } = match proxy {
            Ok(proxy) => proxy,
            Err(name) => {
                return Some(Err(io::Error::other(format!(
                    "{name} must have the form http://HOST:PORT"
                ))));
            }
        };
        let dial = service_fn(|proxy: Uri| async move {
            let host = proxy.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
            let stream = TcpStream::connect((host, proxy.port_u16().unwrap_or(80))).await?;
            io::Result::Ok(TokioIo::new(stream))
        });
        let mut tunnel = Tunnel::new(proxy_address.clone(), dial);
        if let Some(user) = login {
            tunnel = tunnel.with_auth(user);
        }
        let opened = match tunnel.ready().await {
            Ok(tunnel) => tunnel.call(address).await,
            Err(error) => Err(error),
        };
        let failed = |error| io::Error::other(format!("the proxy {proxy_address}: {error}"));
        Some(opened.map(TokioIo::into_inner).map_err(failed))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    fn target(url: &str) -> HttpTarget {
        HttpTarget::of(&url.parse().unwrap()).unwrap()
    }

    /// The request that a mock proxy receives for `https://a.test`.
    async fn proxy_request(resolved: Option<SocketAddr>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let received = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = [0; 1_024];
            let length = stream.read(&mut request).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            String::from_utf8_lossy(&request[..length]).into_owned()
        });
        let proxies = Proxies::of(|name| match name {
            "https_proxy" => Some(format!("http://me@corp:a/b%23c@{address}")),
            "no_proxy" => Some("b.test".into()),
            _ => Some(String::new()),
        });
        for url in ["http://a.test", "https://b.test", "https://localhost", "https://127.0.0.1:8"] {
            assert!(proxies.connect(&target(url), None).await.is_none(), "{url}");
        }
        proxies.connect(&target("https://a.test"), resolved).await.unwrap().unwrap();
        received.await.unwrap()
    }

    #[tokio::test]
    async fn proxy_resolves_only_hosts_allowed_by_exact_name() {
        for (rule, may_resolve) in [
            ("a.test", true),
            ("a.test:*", true),
            ("*.test", false),
            ("*", false),
            ("127.0.0.0/8", false),
        ] {
            let policy = crate::Policy::new(vec![rule.parse().unwrap()]);
            assert_eq!(policy.lets_proxy_resolve(&target("https://a.test")), may_resolve, "{rule}");
        }
        let received = proxy_request("[::1]:443".parse().ok()).await;
        assert!(received.starts_with("CONNECT [::1]:443 "), "{received}");
    }

    #[tokio::test]
    async fn proxy_tunnels_only_remote_hosts_and_gets_credentials() {
        let received = proxy_request(None).await;
        assert!(received.starts_with("CONNECT a.test:443 HTTP/1.1\r\n"), "{received}");
        assert!(
            received.contains("Proxy-Authorization: Basic bWVAY29ycDphL2IjYw==\r\n"),
            "{received}"
        );
    }
}
