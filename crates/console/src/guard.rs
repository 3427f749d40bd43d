//! Protects visitors from other web sites: DNS rebinding, forged requests, framing and injected content.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use milena_http::header::{self, HeaderValue};
use milena_http::{Peer, Request, Response};
use subtle::ConstantTimeEq;

use crate::error::{PageError, Result};

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      form-action 'self'; base-uri 'none'; frame-ancestors 'none'";
const ALLOW_HOST: &str = "--allowed-host or milena.console.allowed.hosts";

/// An unguessable session id or CSRF token.
#[derive(Clone)]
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

/// Rejects unknown host names, because another site can point its own name at the console's address.
pub(crate) fn check_host(request: &Request, allowed: &[String]) -> Result<()> {
    if milena_http::is_allowed_host(request, allowed) {
        return Ok(());
    }
    let (name, _) = milena_http::host(request);
    Err(PageError::forbidden(format!(
        "The host name `{name}` is not allowed in the Host header. Add it with {ALLOW_HOST}."
    )))
}

/// Rejects a form that does not come from one of the console's own pages.
pub(crate) fn check_form(request: &Request, allowed: &[String], expected: &Token, token: &str) -> Result<()> {
    let rejection =
        || PageError::forbidden("The form has expired or comes from another site. Reload the page and try again.");
    if !expected.matches(token) {
        return Err(rejection());
    }
    if milena_http::is_same_origin(request) {
        return Ok(());
    }
    // Sec-Fetch-Site is the browser's own verdict, which no proxy changes.
    let origin = header_text(request, "origin").filter(|_| !request.headers().contains_key("sec-fetch-site"));
    let (name, port) = origin.and_then(name_and_port).ok_or_else(rejection)?;
    if is_proxy(request, allowed, name, port) {
        return Ok(());
    }
    let host = header_text(request, "host").unwrap_or_default();
    Err(PageError::forbidden(format!(
        "The form comes from another site, `{name}:{port}`, than the Host header names, `{host}`. If that is your proxy, let it \
         pass the header on (nginx: proxy_set_header Host $http_host), or add `{name}:{port}` with {ALLOW_HOST}."
    )))
}

pub(crate) fn is_tls(request: &Request) -> bool {
    request.extensions().get::<Peer>().is_some_and(|peer| peer.is_tls)
}

/// The console's origin in the browser. Behind a proxy, only the referrer of a link from its own pages may show it.
pub(crate) fn origin(request: &Request, allowed: &[String]) -> String {
    let referrer = header_text(request, "referer").and_then(|text| url::Url::parse(text).ok());
    let is_own = |origin: &String| match header_text(request, "sec-fetch-site") {
        Some(site) => site == "same-origin",
        None => name_and_port(origin).is_some_and(|(name, port)| is_proxy(request, allowed, name, port)),
    };
    referrer.map(|url| url.origin().ascii_serialization()).filter(is_own).unwrap_or_else(|| {
        let is_https =
            is_tls(request) || header_text(request, "x-forwarded-proto").is_some_and(|it| it.starts_with("https"));
        format!("{}://{}", if is_https { "https" } else { "http" }, header_text(request, "host").unwrap_or_default())
    })
}

fn name_and_port(origin: &str) -> Option<(&str, u16)> {
    let (scheme, host) = origin.split_once("://")?;
    let explicit = host.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    Some(explicit.unwrap_or((host, if scheme == "https" { 443 } else { 80 })))
}

/// Whether a form's origin differs from the `Host` header only because a proxy has rewritten that. Unlike in the header, an IP
/// address must be listed, because any site can have one as its origin.
fn is_proxy(request: &Request, allowed: &[String], name: &str, port: u16) -> bool {
    let is_listed = |text: &str| allowed.iter().any(|it| it.eq_ignore_ascii_case(text));
    let (host_name, host_port) = milena_http::host(request);
    // Another port of the same host is another application.
    let matches =
        if host_name.eq_ignore_ascii_case(name) { host_port.is_none_or(|it| it == port) } else { is_listed(name) };
    matches || is_listed(&format!("{name}:{port}"))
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
    fn a_form_needs_its_token_and_the_origin_of_the_console_or_its_proxy() {
        let token = Token::random();
        let allowed = ["ui.test".to_owned(), "10.0.0.1:8080".to_owned()];
        for (host, origin, is_accepted) in [
            ("127.0.0.1:9081", "http://ui.test", true),
            ("127.0.0.1:9081", "http://ui.test:8080", true),
            ("ui.test", "http://ui.test:8080", true),
            ("ui.test:80", "http://ui.test", true),
            ("ui.test:443", "https://ui.test", true),
            ("[::1]", "http://[::1]:8080", true),
            ("10.0.0.1:9081", "http://10.0.0.1:8080", true),
            ("10.0.0.1:9081", "http://10.0.0.1:8081", false),
            ("ui.test:9081", "http://ui.test:8080", false),
            ("ui.test", "http://ui.test.other.test", false),
            ("127.0.0.1:9081", "http://other.test", false),
            ("127.0.0.1:9081", "http://10.0.0.2", false),
            ("127.0.0.1:9081", "http://localhost", false),
            ("127.0.0.1:9081", "null", false),
        ] {
            let mut request = Request::default();
            request.headers_mut().insert("host", HeaderValue::from_static(host));
            request.headers_mut().insert("origin", HeaderValue::from_static(origin));
            assert_eq!(check_form(&request, &allowed, &token, token.as_str()).is_ok(), is_accepted, "{host} {origin}");
            assert!(check_form(&request, &allowed, &token, "").is_err(), "{host} {origin}");
            request.headers_mut().insert("sec-fetch-site", HeaderValue::from_static("same-site"));
            assert!(check_form(&request, &allowed, &token, token.as_str()).is_err(), "{host} {origin}");
        }
    }

    #[test]
    fn the_origin_is_never_that_of_another_site() {
        for (headers, expected) in [
            ("x-forwarded-proto=https", "https://127.0.0.1:9081"),
            ("referer=http://ui.test:8080/kafka/login", "http://ui.test:8080"),
            ("referer=https://proxy.test/ sec-fetch-site=same-origin", "https://proxy.test"),
            ("referer=https://ui.test/ sec-fetch-site=same-site", "http://127.0.0.1:9081"),
            ("referer=https://other.test/", "http://127.0.0.1:9081"),
        ] {
            let mut request = Request::default();
            for (name, value) in headers.split(' ').chain(["host=127.0.0.1:9081"]).filter_map(|it| it.split_once('=')) {
                request.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            assert_eq!(origin(&request, &["ui.test".to_owned()]), expected);
        }
    }

    #[test]
    fn a_login_never_redirects_to_another_site() {
        assert_eq!(local_url("/topics?q=a"), "/topics?q=a");
        assert_eq!(["", "//a.test", "/\\a.test", "/\t/a.test", "http://a.test"].map(local_url), ["/"; 5]);
    }
}
