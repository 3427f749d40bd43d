//! The choice of an HTTP proxy, and tunnels through it.

mod jvm;

use std::io;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::Uri;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const MAX_HEAD_BYTES: usize = 16 << 10;

/// Looks up a system property of the JVM.
pub type Properties = fn(&str) -> Option<String>;
/// Looks up an environment variable.
pub type Variables = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// The rule that selects the proxy of a request.
pub enum Proxies {
    /// Every connection is direct.
    None,
    /// As in Java: `https.proxyHost` and the related properties.
    Jvm(Properties),
    /// Those, or else the variables that the clients of cloud providers read. Local hosts are always reached directly.
    JvmOrVariables(Properties, Variables),
}

pub(crate) struct Proxy {
    /// `host:port`.
    pub(crate) address: String,
    pub(crate) authorization: Option<String>,
}

impl Proxies {
    pub(crate) fn select(&self, url: &Uri) -> io::Result<Option<Proxy>> {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        match self {
            Self::None => Ok(None),
            Self::Jvm(properties) => from_properties(url, *properties),
            Self::JvmOrVariables(..) if is_local(host) => Ok(None),
            Self::JvmOrVariables(properties, variables) => match from_properties(url, *properties)? {
                None => from_variables(url, host, variables),
                proxy => Ok(proxy),
            },
        }
    }
}

fn from_properties(url: &Uri, properties: Properties) -> io::Result<Option<Proxy>> {
    let address = jvm::select(url, &properties).map_err(io::Error::other)?;
    Ok(address.map(|address| Proxy { address, authorization: None }))
}

fn from_variables(url: &Uri, host: &str, variables: &Variables) -> io::Result<Option<Proxy>> {
    let variable = |name: &str| variables(&name.to_lowercase()).or_else(|| variables(name));
    let is_exempt = variable("NO_PROXY").unwrap_or_default().split(',').any(|entry| {
        let domain = entry.trim().trim_start_matches(['*', '.']).to_ascii_lowercase();
        entry.trim() == "*"
            || format!(".{host}").ends_with(&format!(".{domain}"))
            || url.authority().is_some_and(|it| *it == domain)
    });
    let name = if url.scheme_str() == Some("https") { "HTTPS_PROXY" } else { "HTTP_PROXY" };
    let text = variable(name).filter(|_| !is_exempt);
    text.map(|text| parse(&text).ok_or_else(|| io::Error::other(format!("{name} must be http://HOST:PORT"))))
        .transpose()
}

/// Whether the host means another machine to a proxy. A proxy's instance credentials must never be used.
fn is_local(host: &str) -> bool {
    match host.parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback() || address.is_unique_local(),
        Err(_) => ["localhost", "metadata.google.internal"].contains(&host),
    }
}

fn parse(text: &str) -> Option<Proxy> {
    let url = text.parse::<Uri>().ok().filter(|url| url.scheme_str().is_none_or(|scheme| scheme == "http"))?;
    let user = url.authority()?.as_str().rsplit_once('@').map(|(user, _)| Vec::from_iter(percent_decode_str(user)));
    Some(Proxy {
        address: format!("{}:{}", url.host()?, url.port_u16().unwrap_or(80)),
        authorization: user.map(|user| format!("Basic {}", BASE64_STANDARD.encode(user))),
    })
}

impl Proxy {
    /// Turns a connection to the proxy into one to `target`.
    pub(crate) async fn tunnel(
        &self,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        target: &str,
    ) -> io::Result<()> {
        let login = self.authorization.as_ref().map(|it| format!("Proxy-Authorization: {it}\r\n")).unwrap_or_default();
        stream.write_all(format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n").as_bytes()).await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_HEAD_BYTES {
            head.push(stream.read_u8().await?);
        }
        match String::from_utf8_lossy(&head).split_whitespace().nth(1).and_then(|status| status.parse().ok()) {
            Some(200..300_u16) => Ok(()),
            Some(status) => Err(io::Error::other(format!("CONNECT was rejected with status {status}"))),
            None => Err(io::Error::other("the response to CONNECT is not HTTP")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_proxy_is_selected_as_in_java() {
        for (url, properties, expected) in [
            ("https://a.test", "http.proxyHost=p", Some("")),
            ("https://a.test", "https.proxyHost=p", Some("p:443")),
            ("http://a.test", "proxyHost=::1 http.proxyPort=8", Some("[::1]:8")),
            ("http://A.test", "proxyHost=p http.nonProxyHosts=b|*.TEST", Some("")),
            ("http://127.0.0.1", "proxyHost=p http.nonProxyHosts=b", Some("")),
            ("http://127.0.0.1", "proxyHost=p http.nonProxyHosts=", Some("p:80")),
            ("http://a.test", "proxyHost=user:password@p", None),
            ("http://a.test", "socksProxyHost=p", None),
        ] {
            let property = |name: &str| {
                properties.split(' ').find_map(|it| it.strip_prefix(&format!("{name}="))).map(String::from)
            };
            let selected = jvm::select(&url.parse().unwrap(), &property).map(Option::unwrap_or_default);
            assert_eq!(selected.ok().as_deref(), expected, "{properties}");
        }
    }

    #[test]
    fn a_proxy_is_chosen_by_scheme_except_for_local_and_exempt_hosts() {
        let variables = BTreeMap::from([("HTTPS_PROXY", "127.0.0.1:1"), ("no_proxy", "a.test, .b.test")]);
        let proxies =
            Proxies::JvmOrVariables(|_| None, Box::new(move |name| variables.get(name).map(ToString::to_string)));
        let is_proxied = |url: &str| proxies.select(&url.parse().unwrap()).unwrap().is_some();
        assert!(is_proxied("https://aa.test"));
        for url in ["http://aa.test", "https://a.test:9", "https://x.b.test", "https://localhost", "https://[::1]"] {
            assert!(!is_proxied(url), "{url}");
        }
    }

    #[tokio::test]
    async fn a_tunnel_is_requested_with_the_login_of_the_url() {
        let (mut client, mut server) = tokio::io::duplex(1024);
        server.write_all(b"HTTP/1.1 200 OK\r\n\r\nHTTP/1.1 407 No\r\n\r\n").await.unwrap();
        let proxy = parse("http://u:p%40@127.0.0.1:1/").unwrap();
        proxy.tunnel(&mut client, "a.test:443").await.unwrap();
        let mut sent = Vec::with_capacity(1024);
        server.read_buf(&mut sent).await.unwrap();
        assert_eq!(
            sent,
            b"CONNECT a.test:443 HTTP/1.1\r\nHost: a.test:443\r\nProxy-Authorization: Basic dTpwQA==\r\n\r\n"
        );
        assert!(proxy.tunnel(&mut client, "a.test:443").await.unwrap_err().to_string().contains("407"));
    }
}
