//! A program written against the public API of release 0.1.0 (commit 55147d1). It must keep compiling and passing: if a
//! change breaks it, fix the change and not this module.
//!
//! `client`, `records`, `protocol` and `testing` list every documented item of that release, with its signature and
//! traits. `protocol` has only a sample of the generated messages, and leaves out the `catalog` feature. `program` runs.
//! `second` to `fifth` do the same for commits 7897e2d3, 5100c318, 40413cad and 365c4c78.

// The declarations only need to compile, and they copy the released signatures.
#![allow(
    unused_qualifications,
    dead_code,
    clippy::extra_unused_lifetimes,
    clippy::needless_lifetimes,
    clippy::ptr_arg,
    clippy::type_complexity
)]

mod client;
mod fifth;
mod fourth;
mod pin;
mod program;
mod protocol;
mod records;
mod second;
mod testing;
mod third;
