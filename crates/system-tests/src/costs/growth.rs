//! Checks that no client can stall another. The cases of `data/growth` run in two worlds, of which one is ten times as
//! large in every dimension, and callgrind counts the instructions of each thread.

mod node;
mod script;
mod threads;
mod world;

use std::path::PathBuf;

use anyhow::{Context, Result};
use milena_testkit::parallel;
use milena_testkit::server::{Kind, Options};

use crate::expect_none;
use script::Grows;
use threads::{ENDED, REACTORS};
use world::Outcome;

/// The instructions of the network threads for one case in the large world: one or two milliseconds.
const MAX_REACTOR_INSTRUCTIONS: u64 = 5_000_000;
/// The same in the small world, whose requests are among the largest that are served inline.
const MAX_INLINE_INSTRUCTIONS: u64 = 15_000_000;
/// The addition for each request and response, because some cases poll, or complete the requests of a whole group.
const INSTRUCTIONS_PER_REQUEST: u64 = 50_000;
/// The addition for each byte of them. It covers a checksum and a few copies, but no decoding.
const INSTRUCTIONS_PER_BYTE: u64 = 2;

/// Linear work grows tenfold, sorting about thirteenfold, and quadratic work a hundredfold.
const MAX_GROWTH: u64 = 20;
/// A thread may do this much in any case, for example to resize a table.
const NOISE_INSTRUCTIONS: u64 = 10_000_000;
/// The addition for each second that has begun, so that the periodic tasks cannot fail a slow run. The busiest takes 6
/// million, and callgrind runs a hundred or more.
const NOISE_INSTRUCTIONS_PER_SECOND: u64 = 10_000_000;

/// Headers and fixed fields keep a message from growing tenfold.
const MIN_MESSAGE_GROWTH: u64 = 3;

/// Checks that every API has a case, and that the cases succeed and grow. Smaller worlds are enough for that.
pub(super) fn check_cases(milena: &Options) -> Result<()> {
    let pairs = run_worlds(milena, [100, 10], false)?;
    expect_none(pairs.iter().filter_map(|(small, large)| check_messages(small, large)))
}

/// Counts every case in an optimized binary.
pub(super) fn check_counts(binary: PathBuf) -> Result<()> {
    let mut failures = Vec::new();
    for (small, large) in run_worlds(&Options::new(Kind::Milena(binary)), [10, 1], true)? {
        println!("{}: {}", large.case, summary(&small, &large));
        failures.extend(check_messages(&small, &large));
        failures.extend(check_reactors(&small, &large));
        failures.extend(check_growth(&small, &large));
    }
    expect_none(failures)
}

/// Returns each case's outcomes in the worlds whose sizes are divided by `divisors`.
fn run_worlds(milena: &Options, divisors: [usize; 2], counts: bool) -> Result<Vec<(Outcome, Outcome)>> {
    let run = |divisor| world::run(milena, divisor, counts).with_context(|| format!("at 1/{divisor} of the full size"));
    let mut worlds = parallel::map(2, divisors.into_iter(), run);
    let small = worlds.remove(0)?;
    let large = worlds.remove(0)?;
    Ok(small.into_iter().zip(large).collect())
}

/// A case that has stopped reaching the world's state would pass the other checks.
fn check_messages(small: &Outcome, large: &Outcome) -> Option<String> {
    let (message, from, to) = match large.grows {
        Grows::Response => ("response", small.traffic.response_bytes, large.traffic.response_bytes),
        Grows::Request => ("request", small.traffic.request_bytes, large.traffic.request_bytes),
        Grows::State => return None,
    };
    (to < from * MIN_MESSAGE_GROWTH)
        .then(|| format!("{}: the {message} grows only from {from} to {to} bytes", large.case))
}

fn check_reactors(small: &Outcome, large: &Outcome) -> Option<String> {
    let of_traffic = |Outcome { traffic, .. }: &Outcome| {
        traffic.requests * INSTRUCTIONS_PER_REQUEST
            + (traffic.request_bytes + traffic.response_bytes) * INSTRUCTIONS_PER_BYTE
    };
    let small_limit = MAX_INLINE_INSTRUCTIONS + of_traffic(small);
    let large_limit = MAX_REACTOR_INSTRUCTIONS + large.attempt + of_traffic(large);

    let (from, to) = (small.of(REACTORS), large.of(REACTORS));
    if from <= small_limit && to <= large_limit {
        return None;
    }
    let [from, to, small_limit, large_limit] = [from, to, small_limit, large_limit].map(millions);
    Some(format!("{}: {REACTORS} runs {from} and {to}, the limits are {small_limit} and {large_limit}", large.case))
}

fn check_growth(small: &Outcome, large: &Outcome) -> Vec<String> {
    let noise = NOISE_INSTRUCTIONS + (large.duration.as_secs() + 1) * (NOISE_INSTRUCTIONS_PER_SECOND + large.noise);

    let mut failures = Vec::new();
    for (thread, &count) in large.instructions.iter().filter(|(thread, _)| *thread != REACTORS) {
        // The same work may be inline in the small world, and a thread that has ended may have been any pool's.
        let before = match thread.as_str() {
            ENDED => small.instructions.values().sum(),
            _ => small.of(thread) + small.of(REACTORS) + small.of(ENDED),
        };

        let limit = before * MAX_GROWTH + noise;
        if count > limit {
            let [from, to, limit] = [small.of(thread), count, limit].map(millions);
            failures.push(format!("{}: {thread} grows from {from} to {to}, the limit is {limit}", large.case));
        }
    }
    failures
}

/// The counts of the reactors and the busy threads in both worlds.
fn summary(small: &Outcome, large: &Outcome) -> String {
    let busy = large.instructions.iter().filter(|(thread, count)| *thread == REACTORS || **count >= 1_000_000);
    let counts = busy.map(|(thread, &count)| format!("{thread} {} to {}", millions(small.of(thread)), millions(count)));
    Vec::from_iter(counts).join(", ")
}

fn millions(instructions: u64) -> String {
    format!("{:.1} M", instructions as f64 / 1e6)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::node::Traffic;
    use super::*;

    fn outcome(millions: &[(&str, u64)], response_bytes: u64) -> Outcome {
        Outcome {
            case: "case".to_owned(),
            grows: Grows::Response,
            noise: 0,
            attempt: 0,
            duration: Duration::ZERO,
            traffic: Traffic { requests: 1, request_bytes: 100, response_bytes },
            instructions: millions.iter().map(|(thread, count)| ((*thread).to_owned(), count * 1_000_000)).collect(),
        }
    }

    #[test]
    fn a_reactor_may_only_move_the_bytes_of_a_large_response() {
        let small = outcome(&[(REACTORS, 1)], 100);
        assert!(check_reactors(&small, &outcome(&[(REACTORS, 10)], 1000)).is_some());
        assert!(check_reactors(&small, &outcome(&[(REACTORS, 10)], 10_000_000)).is_none());
    }

    #[test]
    fn inline_work_is_limited_although_larger_requests_move_to_a_pool() {
        assert!(check_reactors(&outcome(&[(REACTORS, 30)], 100), &outcome(&[("pool", 300)], 1000)).is_some());
    }

    #[test]
    fn work_may_move_to_a_pool_but_not_grow_quadratically() {
        let small = outcome(&[(REACTORS, 3), ("metadata", 100)], 0);
        assert!(check_growth(&small, &outcome(&[("pool", 40), ("metadata", 1300)], 0)).is_empty());
        assert_eq!(
            check_growth(&small, &outcome(&[("pool", 300)], 0)),
            ["case: pool grows from 0.0 M to 300.0 M, the limit is 80.0 M"]
        );
    }

    #[test]
    fn a_response_must_grow() {
        assert!(check_messages(&outcome(&[], 100), &outcome(&[], 110)).is_some());
        assert!(check_messages(&outcome(&[], 100), &outcome(&[], 900)).is_none());
    }
}
