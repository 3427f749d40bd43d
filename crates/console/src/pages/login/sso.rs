//! Sends the browser to the identity provider, and starts a session when it returns.

use std::sync::Arc;

use jiff::Timestamp;
use milena_http::{Response, StatusCode};

use super::Login;
use crate::audit::FailedLogin;
use crate::context::redirect;
use crate::error::{PageError, Result};
use crate::oidc::{Attempt, CALLBACK, MAX_ATTEMPT_SECONDS, OidcProvider};
use crate::{cookie, guard, secret_path};

/// The cookie and the redirect must fit nginx's 4 KiB of headers.
const MAX_NEXT_BYTES: usize = 1000;

impl Login<'_> {
    /// This is a link, because the content security policy lets no form lead to another site.
    pub(super) async fn leave_for(&self, provider: &Arc<OidcProvider>) -> Result<Response> {
        let path = format!("{}{CALLBACK}", self.place.base);
        // The provider knows only the plain path, from which the browser finds its secret one.
        let implied = || guard::origin(self.request, &self.options.hosts) + secret_path::split(&path).1;
        let next = self.params.get("next").filter(|next| next.len() <= MAX_NEXT_BYTES).map_or("/", guard::local_url);
        let attempt = Attempt::new(provider.redirect_url().map_or_else(implied, str::to_owned), next);
        let response = redirect(provider.authorization_url(&attempt).await?.as_str(), &[])?;
        let value = attempt.to_cookie(Timestamp::now().as_second());
        let cookie = format!("{}={value}; Max-Age={MAX_ATTEMPT_SECONDS}", cookie_name(&attempt.state));
        cookie::set(response, &cookie, &path, attempt.redirect_url.starts_with("https:"))
    }

    pub(super) async fn return_from(&self, provider: &Arc<OidcProvider>) -> Result<Response> {
        let state = self.params.text("state");
        let name = cookie_name(state);
        let attempt = Attempt::from_cookie(cookie::get(self.request, &name), state, Timestamp::now().as_second());
        let attempt = attempt.ok_or_else(|| {
            PageError::forbidden(
                "This login has expired, or began in another browser or at another address. Log in again.",
            )
        })?;
        let is_https = attempt.redirect_url.starts_with("https:");
        let next = attempt.next.clone();
        let response = self.redeem(provider, attempt, is_https).await.or_else(|error| self.form(&next, Some(error)))?;
        cookie::set(response, &format!("{name}=; Max-Age=0"), &format!("{}{CALLBACK}", self.place.base), is_https)
    }

    async fn redeem(&self, provider: &Arc<OidcProvider>, attempt: Attempt, is_https: bool) -> Result<Response> {
        let next = attempt.next.clone();
        let tokens = async { provider.redeem(attempt, self.code(provider)?.to_owned()).await }.await;
        let user = tokens.as_ref().map(|tokens| tokens.user.clone()).unwrap_or_default();
        let reason = "the cluster has not accepted the token".to_owned();
        let mut failure =
            FailedLogin { audit: self.options.audit.as_deref(), request: self.request, user: &user, reason };
        let session =
            async { self.sessions.log_in_with_token(self.options, self.request, provider, tokens?).await }.await;
        let session = session.inspect_err(|error| {
            failure.reason = error.to_string();
            (provider.warn)(&format!("single sign-on failed: {:?}", failure.reason));
        })?;
        failure.audit = None;
        self.enter(&session, &next, is_https)
    }

    /// The provider's logout page, with the ID token if this browser has just logged out of the console.
    pub(super) fn logout_url(&self) -> Option<String> {
        let session_id = cookie::get(self.request, &cookie::session_name(self.request));
        let id_token = self.sessions.logouts.id_token(session_id);
        self.options.oidc.as_ref()?.logout_url(id_token.as_deref()).map(String::from)
    }

    fn code(&self, provider: &OidcProvider) -> Result<&str> {
        // RFC 9207.
        if self.params.get("iss").is_some_and(|issuer| !provider.is_issuer(issuer)) {
            return Err(PageError::forbidden("The response comes from another identity provider."));
        }
        if let Some(error) = self.params.get("error") {
            let description = self.params.text("error_description");
            let message = format!("The identity provider has rejected the login ({error:.100}). {description:.600}");
            return Err(PageError::new(StatusCode::UNAUTHORIZED, message));
        }
        self.params.required("code")
    }
}

/// Each tab has its own.
fn cookie_name(state: &str) -> String {
    format!("milena-login-{state:.8}")
}
