//! Support for whole-server tests: a harness that runs Apache Kafka or Milena, a client that sends arbitrary bytes, a
//! codec driven by the message schemas at run time, and the differential test cases.
//!
//! Nothing here uses the crates of the server, so that one mistake cannot hide on both sides of a comparison.

pub mod batch;
pub mod cache;
pub mod client;
pub mod cluster;
pub mod differential;
pub mod history;
pub mod hostile;
pub mod objects;
pub mod oidc;
mod open_files;
pub mod oracle;
pub mod parallel;
pub mod ports;
pub mod proxy;
pub mod ready;
pub mod recording;
pub mod registry;
pub mod requests;
pub mod rewriter;
pub mod scrape;
pub mod server;
pub mod system;
pub mod wait;
pub mod wire;

pub use open_files::raise_open_file_limit;

/// The multiplier for test iterations: `MILENA_ROUNDS`, 1 by default.
#[must_use]
pub fn rounds() -> u64 {
    std::env::var("MILENA_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1)
}

/// The seeds of a simulation: `count` per round, or only `MILENA_SEED` if set. Each is printed when it is used.
///
/// # Panics
/// When `MILENA_SEED` is not a number.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let seeds = match std::env::var("MILENA_SEED") {
        Ok(seed) => vec![seed.parse().expect("MILENA_SEED is a number")],
        Err(_) => (0..count * rounds()).collect(),
    };
    seeds.into_iter().inspect(|seed| println!("MILENA_SEED={seed}"))
}

/// Runs `test` for each of the [`seeds`], on all cores.
pub fn each_seed<T: Send>(count: u64, test: impl Fn(u64) -> T + Sync) -> Vec<T> {
    parallel::map(parallel::cores(), seeds(count), test)
}
