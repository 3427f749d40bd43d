//! Protects visitors from other web sites: DNS rebinding, forged requests, framing and injected content.

use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use milena_http::header::{self, HeaderValue};
use milena_http::{Request, Response};
use subtle::ConstantTimeEq;

use crate::error::{PageError, Result};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

/// An unguessable session id or CSRF token.
pub(crate) struct Token(String);

impl Token {
    pub(crate) fn random() -> Self {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).expect("every supported system provides random numbers");
        Self(URL_SAFE_NO_PAD.encode(bytes))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        self.0.as_bytes().ct_eq(text.as_bytes()).into()
    }
}

pub(crate) fn header_text<'r>(request: &'r Request, name: &str) -> Option<&'r str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

/// The name and the port of the `Host` header.
pub(crate) fn host(request: &Request) -> (&str, Option<u16>) {
    let host = header_text(request, "host").unwrap_or_default();
    host.rsplit_once(':').and_then(|(name, port)| Some((name, Some(port.parse().ok()?)))).unwrap_or((host, None))
}

/// Rejects unknown host names, because another site can point its own name at the console's address.
pub(crate) fn check_host(request: &Request, allowed: &[String]) -> Result<()> {
    let (name, _) = host(request);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if is_address || allowed.iter().map(String::as_str).chain(["localhost"]).any(|it| it.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    Err(PageError::forbidden(format!(
        "The host name `{name}` is not allowed. Add it with --allowed-host or milena.console.allowed.hosts."
    )))
}

/// Rejects a form that does not come from one of the console's own pages.
pub(crate) fn check_form(request: &Request, expected: &Token, token: &str) -> Result<()> {
    // Browsers send Sec-Fetch-Site only to HTTPS and loopback addresses.
    let is_same_origin = match (header_text(request, "sec-fetch-site"), header_text(request, "origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin.split_once("://").map(|(_, host)| host) == header_text(request, "host"),
        (None, None) => true,
    };
    if is_same_origin && expected.matches(token) {
        return Ok(());
    }
    Err(PageError::forbidden("The form has expired or comes from another site. Reload the page and try again."))
}

/// `target` if it is a URL of this site, or else the home page.
pub(crate) fn local_url(target: &str) -> &str {
    let is_plain = target.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_plain && target.starts_with('/') && !target.starts_with("//") { target } else { "/" }
}

pub(crate) fn add_headers(response: &mut Response) {
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("strict-origin"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_and_listed_names_are_hosts() {
        let is_allowed = |host| {
            let mut request = Request::default();
            request.headers_mut().insert("host", HeaderValue::from_static(host));
            check_host(&request, &["ui.test".to_owned()]).is_ok()
        };
        assert_eq!(["localhost", "127.0.0.1:80", "[::1]", "[::1]:80", "UI.test:1"].map(is_allowed), [true; 5]);
        assert_eq!(["", "localhost.test", "127.0.0.1.test:80", "a.ui.test", "localhost:x"].map(is_allowed), [false; 5]);
    }

    #[test]
    fn a_login_never_redirects_to_another_site() {
        assert_eq!(local_url("/topics?q=a"), "/topics?q=a");
        assert_eq!(["", "//a.test", "/\\a.test", "/\t/a.test", "http://a.test"].map(local_url), ["/"; 5]);
    }
}
