//! Selects a proxy from the JVM's system properties. As in Java, variables such as `HTTPS_PROXY` have no effect.

use hyper::Uri;

use crate::response::HttpError;

/// Java adds these to `http.nonProxyHosts`, unless that is empty.
const LOOPBACK: &str = "localhost|127.*|[::1]|0.0.0.0|[::0]";

/// The `host:port` of the proxy for `url`.
pub(super) fn select(url: &Uri, property: &dyn Fn(&str) -> Option<String>) -> Result<Option<String>, HttpError> {
    let direct = match property("http.nonProxyHosts") {
        Some(hosts) if hosts.is_empty() => hosts,
        hosts => format!("{}|{LOOPBACK}", hosts.unwrap_or_default().to_lowercase()),
    };
    let target = url.host().unwrap_or_default().to_lowercase();
    if direct.split('|').any(|pattern| matches(pattern, &target)) {
        return Ok(None);
    }
    let (own, default_port) = if url.scheme_str() == Some("https") { ("https.proxy", 443) } else { ("http.proxy", 80) };
    let host = |prefix: &str| property(&format!("{prefix}Host")).filter(|host| !host.is_empty());
    let port = |prefix: &str| property(&format!("{prefix}Port"))?.parse::<u16>().ok().filter(|port| *port > 0);
    match [own, "proxy"].into_iter().find_map(|prefix| Some((prefix, host(prefix)?))) {
        Some((prefix, host)) if host.contains(['/', '@']) => {
            Err(HttpError::permanent(format!("-D{prefix}Host must be a host name, without a scheme or a user")))
        }
        Some((prefix, host)) => {
            let port = [prefix, own, "proxy"].into_iter().find_map(port).unwrap_or(default_port);
            let is_bare_ipv6 = host.contains(':') && !host.starts_with('[');
            Ok(Some(if is_bare_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") }))
        }
        None if host("socksProxy").is_some() => Err(HttpError::permanent(format!(
            "-DsocksProxyHost is not supported; set -D{own}Host, or add {target} to -Dhttp.nonProxyHosts"
        ))),
        None => Ok(None),
    }
}

/// A pattern can have `*` at either end.
fn matches(pattern: &str, host: &str) -> bool {
    let text = pattern.trim_matches('*');
    match (pattern.starts_with('*'), pattern.ends_with('*')) {
        (true, true) => host.contains(text),
        (true, false) => host.ends_with(text),
        (false, true) => host.starts_with(text),
        (false, false) => host == text,
    }
}
