//! The table that `cargo xtask bench --cluster` prints. A round has one kbench report for each server.

use serde_json::Value;

use super::cells::{Cell, Figure};
use crate::bench::{field, jit_share};
use crate::rounds::{digits, median, range};

/// The head of the table. Ratios compare the first server with the last.
pub(super) fn head(servers: &[&str]) -> String {
    let (names, ratio) = (servers.join(" | "), format!("{} / {}", servers[0], servers[servers.len() - 1]));
    let checks = "peak MiB | lowest rate, % | JIT, % | other CPUs";
    let rule = "--:|".repeat(servers.len() + 8);
    format!("| cell | unit | records/s | rounds | {names} | {ratio} | reach | {checks} |\n|---|---|{rule}")
}

/// The row of one figure. There must be at least one round. The last four columns have a value for each server.
pub(super) fn row(cell: &Cell, figure: &Figure, rounds: &[Vec<Value>]) -> String {
    let servers = rounds[0].len();
    let ratios = rounds.iter().map(|round| value(&round[0], figure) / value(&round[servers - 1], figure));
    let missed = servers > 1 && median(ratios.clone()) > figure.reach;
    let by_server = |separator: &str, summary: &dyn Fn(Vec<&Value>) -> String| {
        let summaries = (0..servers).map(|at| summary(rounds.iter().map(|round| &round[at]).collect()));
        summaries.collect::<Vec<_>>().join(separator)
    };
    let columns = [
        cell.name.to_owned(),
        figure.unit.to_owned(),
        rounds[0][0]["rate"].as_f64().map_or("-".to_owned(), |rate| rate.to_string()),
        rounds.len().to_string(),
        by_server(" | ", &|runs| digits(median(runs.iter().map(|run| value(run, figure))))),
        range(ratios),
        reach(figure.reach, missed),
        by_server(" / ", &|runs| format!("{:.0}", field(runs[runs.len() - 1], "/peak_rss_mib"))),
        by_server(" / ", &|runs| {
            let rates = runs.iter().filter_map(|run| Some(field(run, "/records_per_s") / run["rate"].as_f64()?));
            rates.reduce(f64::min).map_or("-".to_owned(), |lowest| format!("{:.0}", lowest * 100.0))
        }),
        by_server(" / ", &|runs| format!("{:.0}", median(runs.into_iter().map(jit_share)) * 100.0)),
        by_server(" / ", &|runs| format!("{:.2}", median(runs.into_iter().map(other_cpus)))),
    ];
    format!("| {} |", columns.join(" | "))
}

/// The column of the target.
pub(super) fn reach(target: f64, is_missed: bool) -> String {
    if is_missed { format!("**{target} missed**") } else { target.to_string() }
}

/// A figure of one run. CPU time excludes a JVM's compilers, which a broker that has run for days no longer needs.
pub(super) fn value(run: &Value, figure: &Figure) -> f64 {
    let is_cpu = !figure.pointer.starts_with("/latency");
    field(run, figure.pointer) * if is_cpu { 1.0 - jit_share(run) } else { 1.0 }
}

/// CPUs that were busy with anything but the brokers and kbench, the hypervisor included.
fn other_cpus(run: &Value) -> f64 {
    (field(run, "/other_cpu_s") + field(run, "/stolen_cpu_s")) / field(run, "/window_s")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::cells::CELLS;
    use super::*;

    #[test]
    fn a_row_leaves_out_jit_time_and_marks_a_missed_target() {
        let run = |cost: f64, jit_s: f64, records_per_s: f64| {
            json!({
                "us_per_request": cost, "server_cpu_s": 2.0, "server_cpu_s_by_thread": {"C2 CompilerThre": jit_s},
                "peak_rss_mib": cost, "rate": 1000.0, "records_per_s": records_per_s,
                "other_cpu_s": 0.2, "stolen_cpu_s": 0.1, "window_s": 3.0,
            })
        };
        let rounds = [10.0, 30.0, 20.0].map(|cost| vec![run(cost, 0.0, 1000.0), run(200.0, 1.0, 1000.0 - cost)]);
        assert_eq!(
            row(&CELLS[0], &CELLS[0].figures[0], &rounds),
            "| rf3-small | µs/request | 1000 | 3 | 20.0 | 100 | 0.20 (0.10 to 0.30) | **0.15 missed** | 20 / 200 | 100 / 97 | 0 / 50 | 0.10 / 0.10 |"
        );
    }
}
