//! The overview's charts. They come from the brokers' own history, or else from what this session has sampled.

use std::time::Duration;

use milena_client::admin::BrokerDescription;
use milena_operations::history::{Figure, History};
use milena_operations::time;

use super::traffic;
use crate::chart::Chart;
use crate::context::Context;
use crate::error::Result;
use crate::figures::Unit;
use crate::history::{Points, Sample};

/// A time axis that the page offers.
pub(super) struct Span {
    pub(super) key: &'static str,
    pub(super) label: &'static str,
    time: Duration,
    points: u32,
}

/// The first is the default.
pub(super) static SPANS: [Span; 3] = [
    Span { key: "", label: "5 minutes", time: Duration::from_mins(5), points: 30 },
    Span { key: "hour", label: "hour", time: Duration::from_hours(1), points: 120 },
    Span { key: "day", label: "day", time: Duration::from_hours(24), points: 144 },
];

/// The total is higher than the sum of the users' topics, because it has the internal ones.
const WRITTEN: &str = "with offset commits";

pub(super) struct Charts {
    pub(super) all: [Chart; 3],
    /// The brokers that keep a history.
    pub(super) brokers: Vec<i32>,
    /// Why a part of the charts is shaded.
    pub(super) gap: Option<String>,
}

/// The figures of this moment, for the charts without a history.
pub(super) struct Readings {
    pub(super) stored_bytes: Option<i64>,
    pub(super) round_trip: Duration,
}

pub(super) async fn read(cx: &Context, brokers: &[BrokerDescription], readings: Readings) -> Result<Charts> {
    let span = SPANS.iter().find(|span| cx.params.is("span", span.key)).unwrap_or(&SPANS[0]);
    let asked = brokers.iter().filter(|it| !it.fenced && cx.status().responds(&it.id) && !cx.status().is_denied());
    let asked = Vec::from_iter(asked.map(|broker| broker.id));
    let mut history = Box::pin(History::read(&cx.cluster().part(), &asked, span.time)).await;

    let keeping = Vec::from_iter(history.0.keys().copied());
    let chosen = cx.params.number("broker")?.filter(|id| keeping.contains(id));
    history.0.retain(|id, _| chosen.is_none_or(|chosen| chosen == *id));
    let Some((youngest, covered_ms)) = history.youngest() else {
        return Ok(Charts { all: sampled(cx, brokers.len(), &readings).await?, brokers: keeping, gap: None });
    };

    let scope = traffic::scope(history.0.keys(), brokers.len());
    let missing = (1.0 - covered_ms as f64 / span.time.as_millis() as f64).max(0.0);
    let chart =
        |title, unit, series: &[_]| Chart::over(span.time.as_secs_f64(), title, &scope, unit, series).with_gap(missing);
    let rate = |name, figure: Figure| (name, history.rates(figure, span.time, span.points));
    let mean_ms = |name, figures: [Figure; 2]| {
        let micros = history.means(figures, span.time, span.points);
        (name, micros.into_iter().map(|(age, micros)| (age, micros / 1000.0)).collect())
    };

    // Offsets give the records of a whole cluster that also has Kafka's brokers.
    let records = if chosen.is_some() || keeping.len() == asked.len() {
        chart("Records per second", Unit::Count, &[rate(WRITTEN, |it| it.records_in)])
    } else {
        sampled_records(cx).await?
    };
    let bytes = [rate("in", |it| it.bytes_in), rate("out", |it| it.bytes_out)];
    let latencies = [
        mean_ms("produce", [|it| it.produce_micros, |it| it.produces]),
        mean_ms("fetch", [|it| it.fetch_micros, |it| it.fetches]),
    ];

    let gap = (missing > 0.0).then(|| {
        format!(
            "Broker {youngest} started {} ago, and has no figures for the shaded time before that.",
            time::age(covered_ms)
        )
    });
    let all = [
        records,
        chart("Bytes per second", Unit::Bytes, &bytes),
        chart("Mean latency", Unit::Milliseconds, &latencies),
    ];
    Ok(Charts { all, brokers: keeping, gap })
}

async fn sampled(cx: &Context, brokers: usize, readings: &Readings) -> Result<[Chart; 3]> {
    let stored = readings.stored_bytes.map(|bytes| bytes as f64);
    let log_size = || Chart::new("Log size", "cluster", Unit::Bytes, &gauge(cx, "stored", stored));
    let round_trip = gauge(cx, "round trip", Some(readings.round_trip.as_secs_f64() * 1000.0));
    Ok([
        sampled_records(cx).await?,
        traffic::chart(cx, brokers).unwrap_or_else(log_size),
        Chart::new("Latency", "from the console", Unit::Milliseconds, &round_trip),
    ])
}

async fn sampled_records(cx: &Context) -> Result<Chart> {
    let (ends, read_at) = &*cx.cluster().all_ends().await?;
    let records = Sample::Counter { total: ends.values().map(|end| *end as f64).sum(), parts: ends.len() };
    let records = [(WRITTEN, cx.session.history.lock().record("records".to_owned(), records, *read_at))];
    Ok(Chart::new("Records per second", "cluster", Unit::Count, &records))
}

fn gauge(cx: &Context, name: &'static str, value: Option<f64>) -> [(&'static str, Points); 1] {
    [(name, cx.record(&[name], value.map(Sample::Gauge)))]
}
