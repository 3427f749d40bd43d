//! The `Host` header, and the checks against DNS rebinding and forged requests.

use std::net::IpAddr;

use crate::{Request, header};

/// The name and the port of the `Host` header.
pub fn host(request: &Request) -> (&str, Option<u16>) {
    let host = request.headers().get(header::HOST).and_then(|value| value.to_str().ok()).unwrap_or_default();
    host.rsplit_once(':').and_then(|(name, port)| Some((name, Some(port.parse().ok()?)))).unwrap_or((host, None))
}

/// Whether the host is an IP address, `localhost` or one of `allowed`. Any other name may belong to a web site that points
/// it at this server.
pub fn is_allowed_host(request: &Request, allowed: &[String]) -> bool {
    let (name, _) = host(request);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    is_address || allowed.iter().map(String::as_str).chain(["localhost"]).any(|it| it.eq_ignore_ascii_case(name))
}

/// False if a browser has sent the request for a page of another origin.
pub fn is_same_origin(request: &Request) -> bool {
    let text = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    // Browsers send Sec-Fetch-Site only to HTTPS and loopback addresses.
    match (text("sec-fetch-site"), text("origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) == text("host"),
        (None, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_listed_names_are_hosts() {
        let is_allowed = |host| {
            let mut request = Request::default();
            request.headers_mut().insert("host", header::HeaderValue::from_static(host));
            is_allowed_host(&request, &["ui.test".to_owned()])
        };
        assert_eq!(["localhost", "127.0.0.1:80", "[::1]", "[::1]:80", "UI.test:1"].map(is_allowed), [true; 5]);
        assert_eq!(["", "localhost.test", "127.0.0.1.test:80", "a.ui.test", "localhost:x"].map(is_allowed), [false; 5]);
    }
}
