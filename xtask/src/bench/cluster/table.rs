//! The table that `cargo xtask bench --cluster` prints. A round has one kbench report for each server.

use serde_json::Value;

use super::cells::{Cell, Figure};
use crate::bench::rounds::{digits, median, summary};
use crate::bench::warm_up::{is_warm, without_jit};
use crate::bench::{field, jit_share};

/// On a busier machine, latency is mostly the wait for a CPU.
const MAX_BUSY_SHARE: f64 = 0.5;

pub(super) const HEAD: &str = "\
    | cell | unit | records/s | rounds | Kafka | Milena | floor | Milena / Kafka | target | Milena / floor | target \
    | peak MiB | lowest rate, % | JIT, % | other CPUs |\n\
    |---|---|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|--:|";

/// Prints the rows of a cell, if it has a round.
pub(super) fn print(cell: &Cell, rounds: &[Vec<Value>]) {
    if !rounds.is_empty() {
        cell.figures.iter().for_each(|figure| println!("{}", row(cell, figure, rounds)));
    }
}

/// The row of one figure. The last four columns have a value for each server.
fn row(cell: &Cell, figure: &Figure, rounds: &[Vec<Value>]) -> String {
    let runs_of = |name| rounds.iter().flatten().filter(|run| run["server"] == name).collect::<Vec<_>>();
    let servers = ["kafka", "milena", "floor"].map(runs_of);
    let [kafka, milena, floor] = &servers;
    let by_server = |separator: &str, summary: &dyn Fn(&[&Value]) -> String| {
        servers.each_ref().map(|runs| if runs.is_empty() { "-".to_owned() } else { summary(runs) }).join(separator)
    };
    let columns = [
        cell.name.to_owned(),
        figure.unit.to_owned(),
        rounds[0][0]["rate"].as_f64().map_or("-".to_owned(), |rate| rate.to_string()),
        rounds.len().to_string(),
        by_server(" | ", &|runs| digits(median(runs.iter().map(|run| value(run, figure))))),
        comparison(figure, milena, kafka, figure.reach),
        comparison(figure, milena, floor, figure.floor_reach),
        by_server(" / ", &|runs| format!("{:.0}", field(runs[runs.len() - 1], "/peak_rss_mib"))),
        by_server(" / ", &|runs| {
            let rates = runs.iter().filter_map(|run| Some(field(run, "/records_per_s") / run["rate"].as_f64()?));
            rates.reduce(f64::min).map_or("-".to_owned(), |lowest| format!("{:.0}", lowest * 100.0))
        }),
        by_server(" / ", &|runs| format!("{:.0}", median(runs.iter().copied().map(jit_share)) * 100.0)),
        by_server(" / ", &|runs| format!("{:.2}", median(runs.iter().copied().map(other_cpus)))),
    ];
    format!("| {} |", columns.join(" | "))
}

/// The columns of a ratio and of its target.
fn comparison(figure: &Figure, milena: &[&Value], base: &[&Value], target: Option<f64>) -> String {
    if milena.is_empty() || base.is_empty() {
        return "- | -".to_owned();
    }
    let ratios = milena.iter().zip(base).map(|(own, base)| value(own, figure) / value(base, figure));
    let verdict = if !is_warm(base.iter().copied()) {
        "**does not count: cold JVM**".to_owned()
    } else if figure.pointer.contains("latency") && median(base.iter().copied().map(busy_share)) > MAX_BUSY_SHARE {
        "**does not count: short of CPU**".to_owned()
    } else {
        target.map_or("-".to_owned(), |target| reach(target, median(ratios.clone()) > target))
    };
    format!("{} | {verdict}", summary(ratios))
}

/// The column of the target.
pub(super) fn reach(target: f64, is_missed: bool) -> String {
    if is_missed { format!("**{target} missed**") } else { target.to_string() }
}

/// A figure of one run.
pub(super) fn value(run: &Value, figure: &Figure) -> f64 {
    if figure.is_cpu { without_jit(run, figure.pointer) } else { field(run, figure.pointer) }
}

/// The share of all CPUs that was busy.
fn busy_share(run: &Value) -> f64 {
    let busy = (field(run, "/server_cpu_s") + field(run, "/client_cpu_s")) / field(run, "/window_s") + other_cpus(run);
    busy / std::thread::available_parallelism().map_or(1, usize::from) as f64
}

/// CPUs that were busy with anything but the brokers and the load, the hypervisor included.
fn other_cpus(run: &Value) -> f64 {
    (field(run, "/other_cpu_s") + field(run, "/stolen_cpu_s")) / field(run, "/window_s")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::cells::CELLS;
    use super::*;

    fn row_of(is_cold: bool) -> String {
        let run = |server: &str, cost: f64, jit_s: f64| {
            json!({
                "us_per_request": cost, "server_cpu_s": 2.0, "server_cpu_s_by_thread": {"C2 CompilerThre": jit_s},
                "server": server, "peak_rss_mib": cost, "rate": 1000.0, "records_per_s": 1000.0 - cost,
                "other_cpu_s": 0.2, "stolen_cpu_s": 0.1, "window_s": 3.0, "cold": is_cold && server == "kafka",
            })
        };
        let round = |cost| vec![run("floor", 50.0, 0.0), run("milena", cost, 0.0), run("kafka", 200.0, 0.1)];
        row(&CELLS[0], &CELLS[0].figures[0], &[38.0, 76.0, 57.0].map(round))
    }

    #[test]
    fn a_row_leaves_out_jit_time_and_marks_a_missed_target() {
        assert_eq!(
            row_of(false),
            "| rf3-small | µs/request | 1000 | 3 | 190 | 57.0 | 50.0 | 0.300 [0.200..0.400] | **0.2 missed** \
             | 1.14 [0.760..1.52] | 1.4 | 200 / 57 / 50 | 80 / 92 / 95 | 5 / 0 / 0 | 0.10 / 0.10 / 0.10 |"
        );
    }

    #[test]
    fn a_latency_counts_only_while_half_of_the_cpus_are_free() {
        let cpus = std::thread::available_parallelism().unwrap().get() as f64;
        let cell = CELLS.iter().find(|cell| cell.name == "rf3-latency").unwrap();
        for (client_share, verdict) in [(0.1, "| 0.3"), (0.3, "| **does not count: short of CPU**")] {
            let run = |p50: f64| {
                json!({
                    "latency_us": {"p50": p50}, "server_cpu_s": 0.3 * cpus, "client_cpu_s": client_share * cpus,
                    "server_cpu_s_by_thread": {}, "other_cpu_s": 0, "stolen_cpu_s": 0, "window_s": 1,
                })
            };
            let columns = comparison(&cell.figures[0], &[&run(1.0)], &[&run(5.0)], Some(0.3));
            assert!(columns.ends_with(verdict), "{columns}");
        }
    }

    #[test]
    fn a_ratio_to_a_cold_jvm_does_not_count() {
        assert!(row_of(true).contains("| **does not count: cold JVM** | 1.14 [0.760..1.52] | 1.4 |"));
    }
}
