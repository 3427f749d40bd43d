//! Listeners, reactor threads, framing, pooled buffers and ordered replies. This crate knows no Kafka API: a
//! [`Service`] turns frames into replies.

/// Accepts connections and assigns them to the reactors.
mod accept;
/// Host names and addresses, resolved as a JVM resolves them.
pub mod address;
/// The order in which new connections get threads for TLS and SASL.
mod admission;
/// The part of a connection that can move between reactors.
mod client;
/// Why a connection ends.
mod close_reason;
/// Listener configuration and limits.
mod config;
/// The task that runs one connection.
mod connection;
/// Replies that are built on another thread.
mod detached;
/// Server startup errors.
mod error;
/// The complete frames at the front of a receive buffer.
mod frames;
/// TLS handshakes.
mod handshake;
/// Reusable boxes for deferred replies.
mod later;
/// Connection limits, and the memory limit for partial frames and unsent replies.
mod limits;
/// Listening sockets.
mod listener;
mod listener_set;
/// The metrics of listeners, reactors and replies.
mod metrics;
/// The output buffer of bytes and file ranges.
mod outgoing;
/// Which reactor serves a connection.
mod placement;
/// The pool of free buffers.
mod pool;
/// Loading file ranges into the page cache before they are sent.
mod prefetch;
/// The replies of one connection in request order.
mod queue;
/// The thread or task that runs a set of connections.
mod reactor;
/// The receive buffer.
mod received;
/// Immediate and deferred replies.
mod replies;
/// The outcome of a deferred reply.
mod reply;
/// Memory for the requests of replication while the receive memory is exhausted.
mod reserve;
/// The end of a connection whose login is revoked.
mod revocation;
/// The order in which a reactor's connections are served and send their replies.
mod round;
/// Starting and stopping.
mod server;
/// The contract between this crate and the broker.
mod service;
/// The handshakes that wait for their peer.
mod silent;
/// Per-thread reuse of allocations between requests.
pub mod spare;
/// Long turns of connections.
mod stall;
/// State shared by connections, and the sweep that closes idle ones.
mod state;
/// The socket of one connection.
mod stream;
/// The memory limit before authentication.
mod unauthenticated;
/// The memory of replies that wait for their sockets.
mod unsent;

pub use config::{ConnectionLimits, ListenerConfig, ListenerLimits, NetConfig};
pub use detached::{DetachedReplies, DetachedReply};
pub use error::NetError;
pub use frames::Frames;
pub use limits::{Claim, Connections};
pub use listener_set::ListenerSet;
pub use metrics::{ConnectionEvent, ReplyErrors, ReplyTimer};
pub use milena_io::FileOwner;
pub use outgoing::{FileRange, Outgoing};
pub use pool::copy_frame;
pub use replies::{MAX_TURN_COST, Replies};
pub use reply::{Pipelining, Reply};
pub use server::{BoundServer, Server};
pub use service::{Peer, Service};
pub use stall::Stall;
pub use unsent::free_for_copies;
