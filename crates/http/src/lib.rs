//! The HTTP/1.1 server of the metrics endpoint, the web console, the schema registry and the REST proxy. It limits
//! connections, headers, bodies, memory and time, and leaves routing to its handler.

mod body;
mod host;
mod memory;
mod server;
mod socket;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

pub use body::Body;
use bytes::Bytes;
pub use host::{host, is_allowed_host, is_same_origin};
use hyper::header::HeaderValue;
pub use hyper::{HeaderMap, Method, StatusCode, Version, header};
pub use memory::hold;
use rustls::pki_types::CertificateDer;
pub use server::{MAX_BODY_BYTES, Options, Server, TlsFailureHook, TlsSource};

/// A request with its whole body. Its extensions hold a [`Peer`], and an `Arc` of its [`Connection`].
pub type Request = hyper::Request<Bytes>;
/// A response.
pub type Response = hyper::Response<Body>;
/// A response in progress. It is dropped if the client disconnects.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response>>>;
/// Handles requests on the server's thread, where it can spawn tasks, also local ones.
pub type Handler = Arc<dyn Fn(Request) -> ResponseFuture + Send + Sync>;

/// The client's end of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Peer {
    /// The client's address.
    pub address: SocketAddr,
    /// Whether the connection uses TLS.
    pub is_tls: bool,
}

/// The state that the requests of one connection share.
#[derive(Debug, Default)]
pub struct Connection {
    /// The client's verified certificate chain, if it has sent one.
    pub certificates: Vec<CertificateDer<'static>>,
}

/// A response whose content type browsers must not guess.
pub fn response(status: StatusCode, content_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A plain text response.
pub fn text(status: StatusCode, body: impl Into<Body>) -> Response {
    response(status, "text/plain; charset=utf-8", body)
}

#[cfg(test)]
mod tests;
