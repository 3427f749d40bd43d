//! The tables of a shared cluster. A column has Milena's figure, Apache Kafka's, and their ratio.

use serde_json::Value;

use super::{GROUP_START, NONE, Neighbour};
use crate::bench::field;
use crate::bench::rounds::{digits, median};
use crate::bench::warm_up::{is_warm, without_jit};

pub(super) const HEAD: &str = "\
    | neighbour | CPUs | write p99, ms | longest write, ms | commit p99, ms | longest commit, ms | the neighbour's work |\n\
    |---|---|--:|--:|--:|--:|---|";

pub(super) const CPU_HEAD: &str = "| neighbour | CPUs | the nodes' CPU time until stable, s |\n|---|---|--:|";

const SERVERS: [&str; 2] = ["milena", "kafka"];

/// The runs of each of [`SERVERS`].
fn select<'a>(runs: &'a [Value], neighbour: &Neighbour, variant: &str) -> [Vec<&'a Value>; 2] {
    let runs = runs.iter().filter(|run| run["cell"] == neighbour.name && run["variant"] == variant);
    SERVERS.map(|server| runs.clone().filter(|run| run["server"] == server).collect())
}

/// The median of the rounds, unless there is none or one lacks the figure.
fn median_of(runs: &[&Value], figure: impl Fn(&Value) -> f64) -> Option<f64> {
    let figures = runs.iter().map(|run| figure(run));
    (!runs.is_empty() && figures.clone().all(f64::is_finite)).then(|| median(figures))
}

fn pair(figures: [Option<f64>; 2], format: fn(f64) -> String) -> String {
    figures.map(|figure| figure.map_or("-".to_owned(), format)).join(" / ")
}

fn comparison(figures: [Option<f64>; 2]) -> String {
    match figures {
        [Some(milena), Some(kafka)] => format!("{} = {}", pair(figures, digits), digits(milena / kafka)),
        _ => pair(figures, digits),
    }
}

fn label(variant: &str, [_, kafka]: &[Vec<&Value>; 2]) -> String {
    if is_warm(kafka.iter().copied()) { variant.to_owned() } else { format!("{variant}, **does not count: cold JVM**") }
}

/// The bystander beside one neighbour. A p99 is the median of the rounds, and the longest request is that of all rounds.
pub(super) fn row(runs: &[Value], neighbour: &Neighbour, variant: &str) -> String {
    let servers = select(runs, neighbour, variant);
    let mut columns = vec![neighbour.name.to_owned(), label(variant, &servers)];

    for request in ["write", "commit"] {
        let ms = |run: &Value, figure| field(run, &format!("/{request}_us/{figure}")) / 1000.0;
        let p99 = servers.each_ref().map(|runs| median_of(runs, |run| ms(run, "p99")));
        let longest = servers.each_ref().map(|runs| runs.iter().map(|run| ms(run, "max")).reduce(f64::max));
        columns.extend([p99, longest].map(comparison));
    }

    let work = servers.each_ref().map(|runs| median_of(runs, |run| field(run, "/work")));
    let amount = |work: f64| if work.fract() == 0.0 { work.to_string() } else { digits(work) };
    columns.push(if neighbour.name == NONE.name {
        "-".to_owned()
    } else {
        format!("{} {}", pair(work, amount), neighbour.unit)
    });
    format!("| {} |", columns.join(" | "))
}

/// The CPU time of `group-start`, whose window ends when the group is stable.
pub(super) fn cpu_row(runs: &[Value], variant: &str) -> String {
    let servers = select(runs, &GROUP_START, variant);

    // A group that was not stable in time has no work, and no figure.
    let cpu_s = |run: &Value| if run["work"].is_null() { f64::NAN } else { without_jit(run, "/server_cpu_s") };
    let figures = servers.each_ref().map(|runs| median_of(runs, cpu_s));
    format!("| {} | {} | {} |", GROUP_START.name, label(variant, &servers), comparison(figures))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(server: &str, ms: f64, cpu_s: f64) -> Value {
        let latency = json!({"p99": ms * 1e3, "max": ms * 1e4});
        json!({
            "server": server, "cell": "group-start", "variant": "idle", "write_us": latency, "commit_us": latency, "work": 20.0,
            "server_cpu_s": cpu_s,
        })
    }

    #[test]
    fn a_row_has_the_median_p99_and_the_longest_request_of_all_rounds() {
        let mut runs = Vec::from([1.0, 2.0, 9.0].map(|ms| run("milena", ms, 1.0)));
        runs.push(run("kafka", 10.0, 1.0));
        let latencies = "2.00 / 10.0 = 0.200 | 90.0 / 100 = 0.900";
        assert_eq!(
            row(&runs, &GROUP_START, "idle"),
            format!("| group-start | idle | {latencies} | {latencies} | 20 / 20 s until stable |")
        );

        runs[3]["cold"] = json!(true);
        assert!(row(&runs, &GROUP_START, "idle").contains("| idle, **does not count: cold JVM** |"));
        assert!(row(&runs, &GROUP_START, "busy").starts_with("| group-start | busy | - / - |"));
    }

    #[test]
    fn only_a_stable_group_has_a_cpu_time() {
        let mut runs = [run("milena", 1.0, 3.0), run("kafka", 1.0, 10.0)];
        assert_eq!(cpu_row(&runs, "idle"), "| group-start | idle | 3.00 / 10.0 = 0.300 |");

        runs[0]["work"] = Value::Null;
        assert_eq!(cpu_row(&runs, "idle"), "| group-start | idle | - / 10.0 |");
    }
}
