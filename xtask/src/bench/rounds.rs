//! The order of a benchmark's rounds, and statistics over their results. There must be at least one round.

use anyhow::Result;

/// Measures each side, in reverse order if the round's number is even. The results have the order of `sides`.
pub(crate) fn take_turns<S, T>(number: u32, sides: &[S], measure: impl FnMut(&S) -> Result<T>) -> Result<Vec<T>> {
    if number % 2 == 1 {
        return sides.iter().map(measure).collect();
    }
    let mut results = sides.iter().rev().map(measure).collect::<Result<Vec<_>>>()?;
    results.reverse();
    Ok(results)
}

fn sorted(figures: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut figures: Vec<f64> = figures.collect();
    figures.sort_by(f64::total_cmp);
    figures
}

/// The median. For an even count, the larger of the two middle values.
pub(crate) fn median(figures: impl Iterator<Item = f64>) -> f64 {
    let figures = sorted(figures);
    figures[figures.len() / 2]
}

/// Formats the median, minimum and maximum.
pub(crate) fn range(figures: impl Iterator<Item = f64>) -> String {
    let figures = sorted(figures);
    format!("{:.2} ({:.2} to {:.2})", figures[figures.len() / 2], figures[0], figures[figures.len() - 1])
}

/// The median and the range.
pub(crate) fn summary(figures: impl Iterator<Item = f64> + Clone) -> String {
    let [min, max] = [f64::min, f64::max].map(|pick| digits(figures.clone().fold(f64::NAN, pick)));
    format!("{} [{min}..{max}]", digits(median(figures)))
}

/// Formats at least three significant digits.
pub(crate) fn digits(value: f64) -> String {
    let decimals = (2.0 - value.abs().log10().floor()).clamp(0.0, 6.0) as usize;
    format!("{value:.decimals$}")
}
