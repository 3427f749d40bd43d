//! The login page.

mod sso;

use askama::Template;
use milena_http::{Method, Request, Response, StatusCode};
use milena_operations::logins::password_mechanisms;
use tokio::time::{Instant, timeout_at};

use crate::context::{html, redirect};
use crate::error::{PageError, Result};
use crate::oidc::{CALLBACK, KEY_FETCH_TIME};
use crate::options::Options;
use crate::params::{Params, url};
use crate::place::{ClusterLink, Place};
use crate::session::{Session, Sessions};
use crate::{cookie, guard};

const START: &str = "/login/sso";
const PROVIDER_LOGOUT: &str = "/logout/sso";
/// The pages that need no session.
pub(crate) const PATHS: [&str; 4] = ["/login", START, CALLBACK, PROVIDER_LOGOUT];
/// nginx rejects a response with more than 4 KiB of headers.
const MAX_REDIRECT_BYTES: usize = 2800;

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    base: &'a str,
    clusters: &'a [ClusterLink],
    user: &'a str,
    next: &'a str,
    token: &'a str,
    has_passwords: bool,
    provider_login: Option<String>,
    /// A redirect keeps its ID token out of the page, but one with many claims does not fit into a header.
    provider_logout: Option<String>,
    has_ended: bool,
    error: Option<PageError>,
}

/// Sends the visitor to the form, which then returns to the requested page.
pub(crate) fn redirect_to_form(request: &Request, path: &str) -> Result<Response> {
    let next = request.uri().query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let target = url("/login", &[("next", &next)]);
    let can_return = request.method() != Method::POST && target.len() <= MAX_REDIRECT_BYTES;
    redirect(if can_return { &target } else { "/login" }, &[])
}

/// A request to one of the [`PATHS`].
pub(crate) struct Login<'a> {
    pub(crate) options: &'a Options,
    pub(crate) sessions: &'a Sessions,
    pub(crate) request: &'a Request,
    pub(crate) place: &'a Place<'a>,
    pub(crate) params: &'a Params,
}

impl Login<'_> {
    pub(crate) async fn respond(&self, deadline: Instant) -> Result<Response> {
        let next = self.params.text("next");
        let session_id = cookie::get(self.request, &cookie::session_name(self.request));
        let step = async {
            match (self.request.method(), self.place.path, &self.options.oidc) {
                (&Method::POST, ..) => self.check_password().await,
                (&Method::GET, START, Some(provider)) => self.leave_for(provider).await,
                (&Method::GET, CALLBACK, Some(provider)) => self.return_from(provider).await,
                (&Method::GET, PROVIDER_LOGOUT, Some(_)) => {
                    let url = self.logout_url();
                    // An ID token may also be a credential, so the dead cookie gets it only once.
                    self.sessions.logouts.remove(session_id);
                    redirect(url.as_deref().unwrap_or("/login"), &[])
                }
                // A link with another secret path has led here, without the cookie.
                _ if !next.is_empty() && self.sessions.find(session_id).is_some() => {
                    redirect(guard::local_url(next), &[])
                }
                _ => self.form(next, None),
            }
        };

        // First the bootstrap broker, and then the others, may have to fetch a new key.
        let deadline = if self.place.path == CALLBACK { deadline + 2 * KEY_FETCH_TIME } else { deadline };
        let outcome = timeout_at(deadline, step).await.unwrap_or_else(|_| Err(PageError::timed_out()));
        outcome.or_else(|error| self.form(next, Some(error)))
    }

    fn form(&self, next: &str, error: Option<PageError>) -> Result<Response> {
        let status = error.as_ref().map_or(StatusCode::OK, |error| error.status);
        let provider = self.options.oidc.as_ref();
        let id = cookie::get(self.request, &cookie::session_name(self.request));
        let page = LoginPage {
            base: &self.place.base,
            clusters: &self.place.clusters,
            user: self.params.text("user"),
            next,
            token: self.sessions.login_token.as_str(),
            has_passwords: !password_mechanisms(&self.options.login).is_empty(),
            provider_login: provider.map(|_| url(START, &[("next", next)])),
            provider_logout: self.logout_url().filter(|_| self.params.has("out")),
            has_ended: error.is_none() && !id.is_empty() && self.sessions.find(id).is_none(),
            error,
        };
        html(status, &page)
    }

    async fn check_password(&self) -> Result<Response> {
        let Self { options, sessions, request, params, .. } = *self;
        guard::check_form(request, &options.hosts, &sessions.login_token, params.text("csrf"))?;
        let session = sessions.log_in(options, request, params.required("user")?, params.required("password")?).await?;
        // Behind a proxy that ends TLS, only the origin shows that the browser uses it.
        let is_https = guard::is_tls(request)
            || guard::header_text(request, "origin").is_some_and(|origin| origin.starts_with("https:"));
        self.enter(&session, params.text("next"), is_https)
    }

    fn enter(&self, session: &Session, next: &str, is_https: bool) -> Result<Response> {
        let cookie = format!("{}={}", cookie::session_name(self.request), session.id.as_str());
        cookie::set(redirect(guard::local_url(next), &[])?, &cookie, &self.place.base, is_https)
    }
}
