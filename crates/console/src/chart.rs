//! Charts and sparklines, as SVG in a box of 100 by 100 that the stylesheet stretches.

use askama::Template;
use askama::filters::HtmlSafe;

use crate::figures::{UNKNOWN, Unit};
use crate::history::Points;

/// The shortest time axis, in seconds. It grows with the samples.
const MIN_SPAN: f64 = 20.0;

#[derive(Template)]
#[template(path = "parts/chart.html")]
pub(crate) struct Chart {
    title: &'static str,
    scope: String,
    lines: Vec<(&'static str, Line)>,
    top: String,
    middle: String,
    span: String,
    /// The width of the part at the left in which a figure is missing, in percent.
    gap: f64,
}

impl HtmlSafe for Chart {}

impl Chart {
    pub(crate) fn new(title: &'static str, scope: &str, unit: Unit, series: &[(&'static str, Points)]) -> Self {
        Self::over(MIN_SPAN, title, scope, unit, series)
    }

    /// A chart whose time axis has at least this many seconds. The time without points stays empty.
    pub(crate) fn over(
        min_span: f64,
        title: &'static str,
        scope: &str,
        unit: Unit,
        series: &[(&'static str, Points)],
    ) -> Self {
        let (span, max) = extent(series.iter().flat_map(|(_, points)| points));
        let span = span.max(min_span);
        let top = round_up(max, unit);
        Self {
            title,
            scope: scope.to_owned(),
            lines: series.iter().map(|(name, points)| (*name, Line::new(points, span, top, unit))).collect(),
            top: unit.format(top),
            middle: unit.format(top / 2.0),
            span: Unit::Milliseconds.format(span.round() * 1000.0),
            gap: 0.0,
        }
    }

    /// Shades this share of the time axis, from its beginning.
    pub(crate) fn with_gap(self, share: f64) -> Self {
        Self { gap: (share * 1000.0).round() / 10.0, ..self }
    }

    fn is_empty(&self) -> bool {
        self.lines.iter().all(|(_, line)| line.path.is_empty())
    }
}

/// One series. On its own it renders as a sparkline.
#[derive(Template)]
#[template(path = "parts/sparkline.html")]
pub(crate) struct Line {
    path: String,
    area: String,
    pub(crate) latest: String,
    /// `rising`, `falling` or `steady`; empty before the second sample.
    pub(crate) trend: &'static str,
}

impl HtmlSafe for Line {}

impl Line {
    pub(crate) fn spark(points: &Points) -> Self {
        let (span, max) = extent(points.iter());
        Self::new(points, span, max.max(1.0), Unit::Count)
    }

    fn new(points: &Points, span: f64, top: f64, unit: Unit) -> Self {
        let x = |age: f64| 100.0 - 100.0 * age / span;
        let latest = points.last().map_or_else(|| UNKNOWN.to_owned(), |(_, value)| unit.format(*value));
        let [(oldest, _), _, ..] = points[..] else {
            return Self { path: String::new(), area: String::new(), latest, trend: "" };
        };
        let corners = points.iter().map(|(age, value)| format!("{:.1},{:.1}", x(*age), 100.0 - 100.0 * value / top));
        let path = format!("M{}", corners.collect::<Vec<_>>().join(" "));
        Self { area: format!("{path}V100H{:.1}Z", x(oldest)), path, latest, trend: trend(points) }
    }
}

/// Periodic commits turn lag into a sawtooth. So a trend needs the last samples, up to ten, all on one side of the middle of
/// those before.
fn trend(points: &Points) -> &'static str {
    let runs = points.rchunks((points.len() / 2).clamp(1, 10));
    let mut ranges = runs.map(|run| run.iter().fold((f64::MAX, 0.0), |(min, max), (_, it)| (it.min(min), it.max(max))));
    match (ranges.next(), ranges.next()) {
        (Some((min, _)), Some((low, high))) if min > low.midpoint(high) => "rising",
        (Some((_, max)), Some((low, high))) if max < low.midpoint(high) => "falling",
        _ => "steady",
    }
}

/// The length of the time axis, and the largest value.
fn extent<'p>(points: impl Iterator<Item = &'p (f64, f64)>) -> (f64, f64) {
    points.fold((MIN_SPAN, 0.0), |(span, max), (age, value)| (age.max(span), value.max(max)))
}

/// The next value above `max` that is round in the unit that it is shown in.
fn round_up(max: f64, unit: Unit) -> f64 {
    let (factor, _) = unit.scale(max);
    let magnitude = factor * 10_f64.powf((max / factor).max(1.0).log10().floor());
    ((max / magnitude / 2.0).floor() + 1.0) * 2.0 * magnitude
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_that_catches_up_at_each_commit_is_steady() {
        let of = |values: &[f64]| Line::spark(&values.iter().map(|value| (0.0, *value)).collect()).trend;
        assert_eq!(of(&[0.0, 5.0, 9.0, 2.0, 6.0, 12.0]), "steady");
        assert_eq!([of(&[1.0]), of(&[1.0, 2.0]), of(&[9.0, 5.0, 6.0, 2.0])], ["", "rising", "falling"]);
    }
}
