//! Black-box tests of Milena's binary, with Apache Kafka and real clients. `cargo xtask` builds the binary and runs them.

pub mod cluster;
pub mod compat;
pub mod parts;
pub mod security;
mod small_disk;
mod storage;
pub mod system;
pub mod tiered;
mod tools;

/// How much a run tests. Each level includes the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// The default, which CI runs.
    Quick,
    /// `--full`.
    Full,
    /// `MILENA_ROUNDS` above 1.
    Nightly,
}
