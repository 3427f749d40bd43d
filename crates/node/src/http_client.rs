//! The address of an HTTP client in the audit log.

use std::net::IpAddr;

use milena_audit::AuditLog;
use milena_http::{Peer, Request};

/// The peer of a request's connection, or the client that a trusted proxy names.
///
/// # Panics
/// If the request has not come from a [`milena_http::Server`].
pub fn http_client_address(log: &AuditLog, request: &Request) -> IpAddr {
    let peer = request.extensions().get::<Peer>().expect("the server adds the peer to every request");
    let lines = request.headers().get_all("x-forwarded-for").iter().map(|it| String::from_utf8_lossy(it.as_bytes()));
    log.client_address(peer.address.ip(), &Vec::from_iter(lines).join(","))
}
