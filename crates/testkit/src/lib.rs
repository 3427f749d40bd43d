//! Support for whole-server tests: a harness that runs Apache Kafka or Milena, a client that sends arbitrary bytes, a
//! codec driven by the message schemas at run time, and the differential test cases.
//!
//! Nothing here uses the crates of the server, so that one mistake cannot hide on both sides of a comparison.

pub mod alarms;
pub mod batch;
pub mod cache;
pub mod client;
pub mod cluster;
pub mod differential;
pub mod generated;
pub mod history;
pub mod hostile;
pub mod objects;
mod open_files;
pub mod oracle;
mod own_process;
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
pub mod tool;
pub mod wait;
pub mod wire;

use std::env;

pub use open_files::raise_open_file_limit;
pub use own_process::in_own_process;

/// The multiplier for test iterations: `MILENA_ROUNDS`, 1 by default.
#[must_use]
pub fn rounds() -> u64 {
    env::var("MILENA_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1)
}

/// The seeds of a simulation: `count` per round, beginning with round `MILENA_FIRST_ROUND` or 0. `MILENA_SEEDS` selects a
/// range instead, and `MILENA_SEED` a single one. Each is printed when it is used.
///
/// # Panics
/// When one of these variables is malformed, or selects no seed.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    seeds_from(0, count)
}

/// As [`seeds`], but an ordinary run leaves out those below `first`, because another test has them.
///
/// # Panics
/// As [`seeds`].
pub fn seeds_from(first: u64, count: u64) -> impl Iterator<Item = u64> {
    let number = |text: &str| text.parse::<u64>().unwrap_or_else(|_| panic!("`{text}` is no seed or round"));
    let seeds = if let Ok(seed) = env::var("MILENA_SEED") {
        vec![number(&seed)]
    } else if let Ok(range) = env::var("MILENA_SEEDS") {
        let (start, end) = range.split_once("..").expect("MILENA_SEEDS is a range such as 0..100");
        (number(start)..number(end)).collect()
    } else {
        let round = env::var("MILENA_FIRST_ROUND").map_or(0, |round| number(&round));
        (first.max(count * round)..count * (round + rounds())).collect()
    };

    assert!(!seeds.is_empty(), "no seed is selected");
    seeds.into_iter().inspect(|seed| println!("MILENA_SEED={seed}"))
}

/// Runs `test` for each of the [`seeds`], on all cores.
pub fn each_seed<T: Send>(count: u64, test: impl Fn(u64) -> T + Sync) -> Vec<T> {
    parallel::map(parallel::cores(), seeds(count), test)
}
