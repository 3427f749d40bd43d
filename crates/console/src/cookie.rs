//! The console's cookies.

use milena_http::header::{self, HeaderValue};
use milena_http::{Request, Response};

use crate::error::{PageError, Result};

/// The name has the port, because the consoles of one host share their cookies.
pub(crate) fn session_name(request: &Request) -> String {
    format!("milena{}", milena_http::host(request).1.unwrap_or_default())
}

/// The value of a cookie, or an empty text.
pub(crate) fn get<'r>(request: &'r Request, name: &str) -> &'r str {
    // Other cookies of the host need not be ASCII.
    let lines = request.headers().get_all(header::COOKIE).into_iter();
    let mut cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies
        .find_map(|cookie| str::from_utf8(cookie).ok()?.trim().strip_prefix(name)?.strip_prefix('='))
        .unwrap_or_default()
}

/// Sets `NAME=VALUE` for `path`, so that neither another cluster nor another application behind the proxy gets it.
pub(crate) fn set(mut response: Response, cookie: &str, path: &str, is_https: bool) -> Result<Response> {
    let path = if path.is_empty() { "/" } else { path };
    let secure = if is_https { "; Secure" } else { "" };
    let value = HeaderValue::from_str(&format!("{cookie}; Path={path}; HttpOnly; SameSite=Lax{secure}"));
    response.headers_mut().append(header::SET_COOKIE, value.map_err(PageError::internal)?);
    Ok(response)
}
