//! Protects visitors from other web sites: DNS rebinding, forged requests, framing and injected content.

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

/// Rejects unknown host names, because another site can point its own name at the console's address.
pub(crate) fn check_host(request: &Request, allowed: &[String]) -> Result<()> {
    if milena_http::is_allowed_host(request, allowed) {
        return Ok(());
    }
    let (name, _) = milena_http::host(request);
    Err(PageError::forbidden(format!(
        "The host name `{name}` is not allowed. Add it with --allowed-host or milena.console.allowed.hosts."
    )))
}

/// Rejects a form that does not come from one of the console's own pages.
pub(crate) fn check_form(request: &Request, expected: &Token, token: &str) -> Result<()> {
    if milena_http::is_same_origin(request) && expected.matches(token) {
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
    fn a_login_never_redirects_to_another_site() {
        assert_eq!(local_url("/topics?q=a"), "/topics?q=a");
        assert_eq!(["", "//a.test", "/\\a.test", "/\t/a.test", "http://a.test"].map(local_url), ["/"; 5]);
    }
}
