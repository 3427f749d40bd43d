//! Keeps the pages of web sites out, and lets the senders of CloudEvents' webhooks in.

use milena_http::header::{self, HeaderValue};
use milena_http::{Method, Request, Response, StatusCode, Version};

use crate::Options;
use crate::error::{Code, RestError, Result, respond};

const REQUEST_ORIGIN: &str = "webhook-request-origin";

/// Any web page can have a browser post `text/plain` to this port, or point its own name at this address.
pub(crate) fn check(request: &Request, options: &Options) -> Result<()> {
    let headers = request.headers();
    match headers.get_all(header::HOST).iter().count() {
        0 if request.version() == Version::HTTP_10 => {}
        1 if options.checks_host && !milena_http::is_allowed_host(request, &options.hosts) => {
            return Err(unknown_host(milena_http::host(request).0));
        }
        1 => {}
        _ => return Err(Code::MALFORMED.because("A request needs exactly one Host header.")),
    }

    let site = headers.get("sec-fetch-site");
    if let Some(sender) = headers.get(header::ORIGIN).filter(|origin| site.is_none() && is_bare(origin)) {
        return check_sender(sender, options);
    }
    let is_typed = request.method() == Method::GET && site.is_some_and(|it| it == "none");
    let is_opaque = headers.get(header::ORIGIN).is_some_and(|origin| origin == "null");
    if is_opaque || !is_typed && !milena_http::is_same_origin(request) {
        return Err(Code::FOREIGN_SITE.because("A page of another web site cannot use this listener."));
    }
    Ok(())
}

/// The response, if a sender asks whether it may deliver here. That is no login, so it needs none.
pub(crate) fn handshake(request: &Request, options: &Options) -> Option<Result<Response>> {
    let sender = request.headers().get(REQUEST_ORIGIN).filter(|_| request.method() == Method::OPTIONS)?;
    Some(check_sender(sender, options).map(|()| {
        let mut response = respond(StatusCode::OK, "{}\n");
        let headers = response.headers_mut();
        headers.insert("webhook-allowed-origin", sender.clone());
        headers.insert("webhook-allowed-rate", HeaderValue::from_static("*"));
        headers.insert(header::ALLOW, HeaderValue::from_static("POST"));
        response
    }))
}

/// A browser's origin has a scheme, or is `null`.
fn is_bare(origin: &HeaderValue) -> bool {
    origin.to_str().is_ok_and(|text| !text.contains('/') && !text.eq_ignore_ascii_case("null"))
}

fn check_sender(sender: &HeaderValue, options: &Options) -> Result<()> {
    let name = sender.to_str().unwrap_or_default();
    let is_allowed = is_bare(sender) && options.hosts.iter().any(|host| host.eq_ignore_ascii_case(name));
    if is_allowed { Ok(()) } else { Err(unknown_host(name)) }
}

fn unknown_host(name: &str) -> RestError {
    Code::FOREIGN_SITE.because(format!("Add the host name {name} to milena.console.allowed.hosts."))
}
