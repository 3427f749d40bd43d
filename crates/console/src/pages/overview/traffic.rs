//! The byte rates of the brokers that report their traffic.

use milena_operations::recovery::Traffic;

use crate::chart::Chart;
use crate::context::Context;
use crate::figures::Unit;
use crate::history::{Points, Sample};

/// The sum of the reports, if there are any. The cluster has this many `brokers`.
pub(super) fn chart(cx: &Context, brokers: usize) -> Option<Chart> {
    let reports = &cx.status().reports.traffic;
    if reports.is_empty() {
        return None;
    }
    let series = rates(cx, "cluster", &Vec::from_iter(reports.values()));
    Some(Chart::new("Bytes per second", &scope(reports.keys(), brokers), Unit::Bytes, &series))
}

/// Says which of this many `brokers` a chart covers.
pub(super) fn scope<'a>(covered: impl Iterator<Item = &'a i32>, brokers: usize) -> String {
    match Vec::from_iter(covered)[..] {
        [only] => format!("broker {only}"),
        ref some if some.len() < brokers => format!("{} of {brokers} brokers", some.len()),
        _ => "cluster".to_owned(),
    }
}

/// A broker's latest bytes per second, in and out.
pub(super) fn of_broker(cx: &Context, id: i32) -> [Option<i64>; 2] {
    let Some(report) = cx.status().reports.traffic.get(&id) else { return [None; 2] };
    rates(cx, &id.to_string(), &[report]).map(|(_, points)| points.last().map(|(_, rate)| rate.round() as i64))
}

fn rates(cx: &Context, key: &str, reports: &[&Traffic]) -> [(&'static str, Points); 2] {
    let series = |name: &'static str, bytes: fn(&Traffic) -> i64| {
        let sample = Sample::Counter { total: reports.iter().map(|it| bytes(it) as f64).sum(), parts: reports.len() };
        (name, cx.session.history.lock().record(format!("traffic {key} {name}"), sample, cx.status().read_at))
    };
    [series("in", |it| it.bytes_in), series("out", |it| it.bytes_out)]
}
