//! `java.util.SplittableRandom`, so that benchmarks send the same bytes as Kafka's tools.

/// The increment of the state: the golden ratio.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// The generator state.
#[derive(Debug, Clone)]
pub(crate) struct SplittableRandom(u64);

impl SplittableRandom {
    /// Creates a generator from a seed.
    pub(crate) fn new(seed: i64) -> Self {
        Self(seed.cast_unsigned())
    }

    /// `nextInt()`.
    fn next(&mut self) -> i32 {
        self.0 = self.0.wrapping_add(GAMMA);
        let z = (self.0 ^ (self.0 >> 33)).wrapping_mul(0x62a9_d9ed_7997_05f5);
        (((z ^ (z >> 28)).wrapping_mul(0xcb24_d0a5_c88c_35b3) >> 32) as u32).cast_signed()
    }

    /// `nextInt(bound)`: a number in `0..bound`. `bound` must be positive.
    pub(crate) fn below(&mut self, bound: i32) -> i32 {
        let last = bound - 1;
        let mut drawn = self.next();
        if bound & last == 0 {
            return drawn & last;
        }
        loop {
            let positive = (drawn.cast_unsigned() >> 1).cast_signed();
            let number = positive % bound;
            // Reject values beyond the last multiple of the bound, which would bias the result.
            if positive.checked_sub(number).and_then(|base| base.checked_add(last)).is_some() {
                return number;
            }
            drawn = self.next();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sequence_matches_java() {
        let drawn = |seed, bound| {
            let mut random = SplittableRandom::new(seed);
            (0..10).map(|_| random.below(bound)).collect::<Vec<_>>()
        };
        // Printed by a Java program.
        assert_eq!(drawn(0, 26), [24, 16, 7, 7, 13, 4, 1, 18, 4, 15]);
        assert_eq!(drawn(7, 64), [16, 2, 59, 51, 27, 23, 14, 3, 40, 9]);
        let large = [1_343_976_908, 247_978_065, 234_860_623, 297_140_415, 924_429_687];
        assert_eq!(drawn(-1, 1_500_000_000)[..5], large);
    }
}
