//! What the tests of a whole server stand on: Apache Kafka or Milena started in a box, a client that sends any bytes,
//! a codec read from the message schemas at run time, and the table of cases both servers are asked.
//!
//! Nothing here uses the crates of the server, so that one mistake cannot hide on both sides of a comparison.

pub mod batch;
pub mod cache;
pub mod client;
pub mod differential;
pub mod hostile;
pub mod oracle;
pub mod ports;
pub mod server;
pub mod wire;

/// How many times as much as usual is tried: `MILENA_ROUNDS`, 1 without it.
#[must_use]
pub fn rounds() -> u64 {
    std::env::var("MILENA_ROUNDS").ok().and_then(|rounds| rounds.parse().ok()).unwrap_or(1)
}

/// The seeds of a simulation, `count` in each round, or that of `MILENA_SEED`; each is printed when it is taken.
///
/// # Panics
/// When `MILENA_SEED` is no number.
pub fn seeds(count: u64) -> impl Iterator<Item = u64> {
    let seeds = match std::env::var("MILENA_SEED") {
        Ok(seed) => vec![seed.parse().expect("MILENA_SEED is a number")],
        Err(_) => (0..count * rounds()).collect(),
    };
    seeds.into_iter().inspect(|seed| println!("MILENA_SEED={seed}"))
}
