//! The token of a console whose visitors all act with its credentials. A URL carries it once, and then a cookie.

use milena_http::{Request, Response};

use crate::context::redirect;
use crate::error::{PageError, Result};
use crate::guard::{self, Token};
use crate::prefix::PathPrefix;
use crate::{cookie, params};

const FIELD: &str = "token";

pub(crate) struct AccessToken(Token);

impl AccessToken {
    pub(crate) fn random() -> Self {
        Self(Token::random())
    }

    pub(crate) fn url(&self, base: &str) -> String {
        params::url(&format!("{base}/"), &[(FIELD, self.0.as_str())])
    }

    /// Returns `None` if the request may go on. One with the token in its URL gets the cookie, and a redirect that takes
    /// the token out of the browser's address bar.
    pub(crate) fn check(&self, request: &Request, prefix: &PathPrefix, hosts: &[String]) -> Result<Option<Response>> {
        let name = format!("{}-{FIELD}", cookie::session_name(request));
        let is_token = |pair: &&str| pair.split_once('=').is_some_and(|(key, it)| key == FIELD && self.0.matches(it));
        let query = request.uri().query().unwrap_or_default();
        let (tokens, others): (Vec<_>, Vec<_>) = query.split('&').partition(is_token);

        if !tokens.is_empty() {
            let path = guard::local_url(prefix.strip(request.uri().path()));
            let separator = if others.is_empty() { "" } else { "?" };
            let response = redirect(&format!("{}{path}{separator}{}", prefix.as_str(), others.join("&")), &[])?;
            let is_https = guard::origin(request, hosts).starts_with("https:");
            return cookie::set(response, &format!("{name}={}", self.0.as_str()), prefix.as_str(), is_https).map(Some);
        }

        if self.0.matches(cookie::get(request, &name)) {
            return Ok(None);
        }
        Err(PageError::forbidden(
            "This console needs its token, which changes at each start. Open the URL that it has printed, or the one in \
             the file that it has named. Behind a proxy that authenticates users, set --no-login or \
             milena.console.no.login.",
        ))
    }
}
