//! The token of a console whose visitors all act with its credentials. A URL carries it once, and then a cookie.

use std::collections::BTreeMap;

use milena_http::{Request, Response};
use parking_lot::Mutex;

use crate::context::redirect;
use crate::cookie::{Claim, Pass};
use crate::error::{PageError, Result};
use crate::guard::{self, Token};
use crate::prefix::PathPrefix;
use crate::{cookie, params};

const FIELD: &str = "token";

pub(crate) struct AccessToken {
    token: Token,
    /// The cookie of each local user who has presented the token. It differs from the token, which works for everyone.
    passes: Mutex<BTreeMap<Option<u32>, Pass>>,
}

impl AccessToken {
    pub(crate) fn random() -> Self {
        Self { token: Token::random(), passes: Mutex::default() }
    }

    pub(crate) fn url(&self, base: &str) -> String {
        params::url(&format!("{base}/"), &[(FIELD, self.token.as_str())])
    }

    /// Returns `None` if the request may go on. One with the token in its URL gets the cookie, and a redirect that takes
    /// the token out of the browser's address bar.
    pub(crate) async fn check(
        &self,
        request: &Request,
        prefix: &PathPrefix,
        hosts: &[String],
    ) -> Result<Option<Response>> {
        let name = format!("{}-{FIELD}", cookie::session_name(request));
        let claim = Claim::of(request, &name).await;
        let is_token =
            |pair: &&str| pair.split_once('=').is_some_and(|(key, it)| key == FIELD && self.token.matches(it));
        let query = request.uri().query().unwrap_or_default();
        let (tokens, others): (Vec<_>, Vec<_>) = query.split('&').partition(is_token);

        if !tokens.is_empty() {
            let path = guard::local_url(prefix.strip(request.uri().path()));
            let separator = if others.is_empty() { "" } else { "?" };
            let response = redirect(&format!("{}{path}{separator}{}", prefix.as_str(), others.join("&")), &[])?;
            let is_https = guard::origin(request, hosts).starts_with("https:");
            let pass = self.passes.lock().entry(claim.user).or_insert_with(|| Pass::new(claim.user)).clone();
            return cookie::set(response, &format!("{name}={}", pass.claim().value), prefix.as_str(), is_https)
                .map(Some);
        }

        if self.passes.lock().get(&claim.user).is_some_and(|pass| pass.admits(claim)) {
            return Ok(None);
        }
        Err(PageError::forbidden(
            "This console needs its token, which changes at each start. Open the URL that it has printed, or the one in \
             the file that it has named. Behind a proxy that authenticates users, set --no-login or \
             milena.console.no.login.",
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use milena_http::{Connection, LocalUser};

    use super::*;

    #[tokio::test]
    async fn the_cookie_is_useless_to_another_user_of_the_machine() {
        let token = AccessToken::random();
        let send = async |user, url: &str, cookie: &str| {
            let mut request = Request::default();
            *request.uri_mut() = url.parse().unwrap();
            request.headers_mut().insert("cookie", cookie.parse().unwrap());
            request
                .extensions_mut()
                .insert(Arc::new(Connection { user: LocalUser::known(user), ..Default::default() }));
            token.check(&request, &PathPrefix::default(), &[]).await
        };

        let entry = send(Some(1000), &token.url(""), "").await.unwrap().unwrap();
        let (cookie, _) = entry.headers()["set-cookie"].to_str().unwrap().split_once(';').unwrap();
        assert!(send(Some(1000), "/", cookie).await.is_ok());

        let as_token = format!("/?token={}", cookie.split_once('=').unwrap().1);
        for user in [Some(1001), None] {
            assert!(send(user, "/", cookie).await.is_err() && send(user, &as_token, "").await.is_err());
        }
    }
}
