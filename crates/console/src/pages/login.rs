//! The login form and the session cookie.

use askama::Template;
use milena_http::{Method, Peer, Request, Response, StatusCode, header};

use crate::context::{html, redirect, with_header};
use crate::error::{PageError, Result};
use crate::guard;
use crate::options::Options;
use crate::params::{Params, url};
use crate::place::{ClusterLink, Place};
use crate::session::{Sessions, password_mechanisms};

/// nginx rejects a response with more than 4 KiB of headers.
const MAX_REDIRECT_BYTES: usize = 2800;

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage<'a> {
    base: &'a str,
    clusters: &'a [ClusterLink],
    params: &'a Params,
    token: &'a str,
    has_passwords: bool,
    error: Option<PageError>,
}

/// Sends the visitor to the form, which then returns to the requested page.
pub(crate) fn redirect_to_form(request: &Request, path: &str) -> Result<Response> {
    let next = request.uri().query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let target = url("/login", &[("next", &next)]);
    let can_return = request.method() != Method::POST && target.len() <= MAX_REDIRECT_BYTES;
    redirect(if can_return { &target } else { "/login" }, &[])
}

pub(crate) async fn handle(
    options: &Options,
    sessions: &Sessions,
    request: &Request,
    place: &Place<'_>,
    params: &Params,
) -> Result<Response> {
    let mut error = None;
    if request.method() == Method::POST {
        match log_in(options, sessions, request, &place.base, params).await {
            Ok(response) => return Ok(response),
            Err(cause) => error = Some(cause),
        }
    }
    let status = error.as_ref().map_or(StatusCode::OK, |error| error.status);
    let has_passwords = !password_mechanisms(options).is_empty();
    html(
        status,
        &LoginPage {
            base: &place.base,
            clusters: &place.clusters,
            params,
            token: sessions.login_token.as_str(),
            has_passwords,
            error,
        },
    )
}

async fn log_in(
    options: &Options,
    sessions: &Sessions,
    request: &Request,
    base: &str,
    params: &Params,
) -> Result<Response> {
    guard::check_form(request, &options.hosts, &sessions.login_token, params.text("csrf"))?;
    let session = sessions.log_in(options, request, params.required("user")?, params.required("password")?).await?;
    // Behind a proxy that ends TLS, only the origin shows that the browser uses it.
    let is_https = request.extensions().get::<Peer>().is_some_and(|peer| peer.is_tls)
        || guard::header_text(request, "origin").is_some_and(|origin| origin.starts_with("https:"));
    let secure = if is_https { "; Secure" } else { "" };
    // Neither another cluster nor another application behind the proxy gets the cookie.
    let path = if base.is_empty() { "/" } else { base };
    let cookie =
        format!("{}{}; Path={path}; HttpOnly; SameSite=Lax{secure}", cookie_prefix(request), session.id.as_str());
    with_header(redirect(guard::local_url(params.text("next")), &[])?, header::SET_COOKIE, &cookie)
}

/// The name has the port, because the consoles of one host share their cookies.
fn cookie_prefix(request: &Request) -> String {
    format!("milena{}=", milena_http::host(request).1.unwrap_or_default())
}

/// The value of the session cookie, or an empty text.
pub(crate) fn session_id(request: &Request) -> &str {
    let prefix = cookie_prefix(request);
    // Other cookies of the host need not be ASCII.
    let lines = request.headers().get_all(header::COOKIE).into_iter();
    let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().strip_prefix(&prefix)).unwrap_or_default()
}
