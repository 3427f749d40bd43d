//! Statistics over the results of several rounds. There must be at least one round.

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
