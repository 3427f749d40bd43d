//! Keeps the console's cookies from the other web servers of the browser's machine.
//!
//! A browser sends a cookie to every port of its host, but only below the cookie's path. So on `localhost`, which all users
//! and containers of a machine share, it opens the console under `/~SECRET`. `assets/secret.js` makes that secret, and keeps
//! it in the storage of the console's origin. The server only takes it as a path prefix.

use std::net::IpAddr;

use askama::Template;
use milena_http::{Request, Response, StatusCode};

use crate::context::html;
use crate::error::{PageError, Result};

/// `/~` and a UUID.
const SEGMENT_BYTES: usize = 38;

/// Its script goes on to the secret path.
#[derive(Template)]
#[template(path = "entry.html")]
struct EntryPage<'a> {
    base: &'a str,
    /// Why the page is final, if the path has this browser's secret.
    error: Option<PageError>,
}

/// Splits a path after its secret segment, which may be absent.
pub(crate) fn split(path: &str) -> (&str, &str) {
    let is_secret = |(segment, rest): &(&str, &str)| {
        segment.strip_prefix("/~").is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-'))
            && (rest.is_empty() || rest.starts_with('/'))
    };
    path.split_at_checked(SEGMENT_BYTES).filter(is_secret).unwrap_or(("", path))
}

/// Whether a browser on this machine has sent the request. Other clients do not visit other servers with their cookies.
pub(crate) fn is_needed(request: &Request) -> bool {
    let name = milena_http::host(request).0.trim_matches(['[', ']']);
    let is_local = name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    is_local && request.headers().contains_key("sec-fetch-dest")
}

pub(crate) fn entry_page() -> Result<Response> {
    html(StatusCode::OK, &EntryPage { base: "", error: None })
}

/// A refusal of the token. The browser may have its cookie under another secret than this link's.
pub(crate) fn denial_page(base: &str, error: PageError) -> Result<Response> {
    html(error.status, &EntryPage { base, error: Some(error) })
}
