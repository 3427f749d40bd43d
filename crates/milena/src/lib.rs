//! The library part of Milena: [`testing`], an in-process broker or cluster for tests.

// Shared with the binary, and not a stable API.
#[doc(hidden)]
pub mod isolation;
#[doc(hidden)]
pub mod local_cluster;
#[doc(hidden)]
pub mod services;
/// An in-process broker or cluster for tests.
pub mod testing;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/use/client.md")]
struct ClientManual;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/reference/client.md")]
struct ClientReference;

#[cfg(doctest)]
#[doc = include_str!("../tests/data/manual/rust.md")]
struct ReleasedManual;
