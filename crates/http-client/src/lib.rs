//! The HTTP/1.1 client of object stores, identity providers, schema registries and Kubernetes.
//!
//! [`Client`] has the connections, TLS and proxies, and streams bodies. [`BlockingClient`] runs it for callers without a runtime,
//! follows redirects and reads whole responses.

mod blocking;
mod client;
mod connect;
mod proxy;
mod response;
mod retry;

pub use blocking::{BlockingClient, Limits};
pub use client::{Body, Client, SendError};
pub use connect::{Connector, Timeouts, Tls};
pub use hyper::{StatusCode, Uri};
pub use proxy::{Properties, Proxies, Variables};
pub use response::{HttpError, Response};
pub use retry::Backoff;
