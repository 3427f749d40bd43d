//! A server on real sockets, driven by blocking clients.
#![allow(clippy::disallowed_methods, reason = "the clients use real threads and time")]

mod bytes;
#[path = "../common/mod.rs"]
mod common;
mod limits;
mod order;
mod placement;
mod replication;
mod stop;
mod storms;
mod tls;
mod turns;
