//! Seeded mutations of valid input, for the unit tests, the integration tests and those of `milena-pattern`.

use fastrand::Rng;

/// One generator for each round. `MILENA_ROUNDS` multiplies their number.
pub(crate) fn rounds(count: u64) -> impl Iterator<Item = Rng> {
    let variable = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    let mut rng = Rng::with_seed(variable("MILENA_SEED"));
    println!("MILENA_SEED={}", rng.get_seed());
    (0..count * variable("MILENA_ROUNDS")).map(move |_| rng.fork())
}

pub(crate) fn mutate(rng: &mut Rng, original: &[u8]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    while bytes == original || (rng.bool() && !bytes.is_empty()) {
        let (at, other) = (rng.usize(..bytes.len()), original[rng.usize(..original.len())]);
        match rng.u8(..10) {
            0 => bytes.truncate(at),
            1 => drop(bytes.remove(at)),
            2 => bytes.insert(at, other),
            3..6 => bytes[at] = other,
            6 => bytes[at] = [0, 0x80, 0x84, 0x88, 0xff][rng.usize(..5)],
            _ => bytes[at] ^= 1 << rng.u8(..8),
        }
    }
    bytes
}

/// The mutations must reach beyond the first check, and must not all be harmless.
pub(crate) fn assert_mixed(outcomes: impl Iterator<Item = bool>) {
    let outcomes: Vec<_> = outcomes.collect();
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}
