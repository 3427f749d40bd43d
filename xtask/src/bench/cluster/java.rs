//! The cells under Apache Kafka's own load tools. Their JVMs need a warm-up too, so a cluster's rounds are consecutive
//! windows of one run.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use milena_testkit::oracle;
use milena_testkit::server::process::Process;
use milena_testkit::tool::Tool::Kafka;
use serde_json::{Value, json};

use super::cells::{Cell, Load, REPLICATED, retention};
use super::{Bench, PACED_TIMEOUT_S, Side, Window, table, written_mib};
use crate::bench::field;
use crate::bench::warm_up::MINUTE_S;
use crate::setup;

/// The longest wait for a tool's next report.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A producer first makes up for its slow start. It is steady after this many consecutive reports near its rate.
const STEADY_REPORTS: usize = 4;
const MAX_UNSTEADY_REPORTS: usize = 40;

pub(super) fn measure(bench: &Bench<'_>, cell: &Cell) -> Result<()> {
    let mut rounds = vec![Vec::new(); bench.args.rounds as usize];
    for side in bench.sides().filter(|side| side.name() != "floor") {
        let clients = Clients::start(bench, cell, side, cell.name)?;
        clients.wait_until_steady()?;
        // The load is not steady until retention deletes segments. Kafka's warm-up outlasts that.
        if side.name() != "kafka" && !bench.args.no_warm {
            clients.measure(bench, side, Window { seconds: MINUTE_S, perf: None })?;
        }
        let is_warm = bench.warm_up(cell, side, |window| clients.measure(bench, side, window))?;
        for (number, round) in (1..).zip(&mut rounds) {
            let mut run = clients.measure(bench, side, bench.window())?;
            run["cold"] = json!(!is_warm);
            round.push(bench.record(cell, number, run)?);
        }
        if let Some(window) = bench.profiled_window(cell, side)? {
            bench.record(cell, 0, clients.measure(bench, side, window)?)?;
        }
        clients.stop(side)?;
    }
    table::print(cell, &rounds);
    Ok(())
}

/// The running tools of a cell.
pub(super) struct Clients {
    topic: &'static str,
    rate: f64,
    record_bytes: f64,
    producer: Tool,
    consumer: Option<Tool>,
}

impl Clients {
    pub(super) fn start(bench: &Bench<'_>, cell: &Cell, side: &dyn Side, topic: &'static str) -> Result<Self> {
        let Load::Java { rate, record_bytes, has_consumer } = cell.load else {
            unreachable!("{} is not a Java cell", cell.name)
        };
        let rate = (rate * bench.args.cluster_args.rate_scale).ceil();
        // Times, for the loads that take minutes to fill the smallest segment.
        let retention = retention(rate * record_bytes) + " --config segment.ms=30000 --config retention.ms=30000";
        let create =
            format!("produce --keep --topic {topic} {REPLICATED} {retention} --rate 1 --warmup 0 --duration 0");
        bench.kbench(side, &create, PACED_TIMEOUT_S, None)?;
        let common = format!(
            "--bootstrap-server {} --topic {topic} --num-records 1000000000 --reporting-interval 500",
            side.addr()
        );
        let consume = format!("ConsumerPerformance {common} --show-detailed-stats --hide-header --timeout 120000");
        let consumer = has_consumer.then(|| Tool::start(&format!("{consume} --from-latest"))).transpose()?;
        let producer = Tool::start(&format!(
            "ProducerPerformance {common} --throughput {rate} --record-size {record_bytes} {}",
            cell.command
        ))?;
        Ok(Self { topic, rate, record_bytes, producer, consumer })
    }

    pub(super) fn stop(self, side: &dyn Side) -> Result<()> {
        drop(self.producer);
        drop(self.consumer);
        side.delete_topic(self.topic)
    }

    fn wait_until_steady(&self) -> Result<()> {
        self.consumer.as_ref().map(Tool::next_line).transpose()?;
        self.producer.take_lines();
        let mut steady = 0;
        for _ in 0..MAX_UNSTEADY_REPORTS {
            let (rate, _) = parse_reports(&[self.producer.next_line()?])?;
            steady = if (rate / self.rate - 1.0).abs() < 0.1 { steady + 1 } else { 0 };
            if steady == STEADY_REPORTS {
                break;
            }
        }
        Ok(())
    }

    /// Measures the brokers' CPU time, and adds the rate and the latency that the producer reports meanwhile.
    fn measure(&self, bench: &Bench<'_>, side: &dyn Side, window: Window) -> Result<Value> {
        let mib = written_mib(self.rate * self.record_bytes, bench.window().seconds);
        let mut arguments = format!("watch --duration {} --touch-mib {mib}", window.seconds);
        for tool in self.consumer.iter().chain([&self.producer]) {
            tool.take_lines();
            arguments += &format!(" --client-pid {}", tool.process.id());
        }
        let mut run = bench.kbench(side, &arguments, PACED_TIMEOUT_S + window.seconds, window.perf)?;
        let (rate, latency_ms) = parse_reports(&self.producer.take_lines())?;
        ensure!(self.consumer.iter().all(|tool| !tool.take_lines().is_empty()), "the consumer reported no records");
        run["rate"] = json!(self.rate);
        run["records_per_s"] = json!(rate);
        run["us_per_record"] = json!(field(&run, "/server_cores") * 1e6 / rate);
        run["mean_latency_ms"] = json!(latency_ms);
        Ok(run)
    }
}

struct Tool {
    process: Process,
    lines: Receiver<String>,
}

impl Tool {
    /// Starts a class of Kafka's tools. Its arguments follow its name.
    fn start(line: &str) -> Result<Self> {
        let mut command = oracle::java(&setup::fetch(Kafka)?, 512);
        command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error");
        command.args(format!("org.apache.kafka.tools.{line}").split_whitespace());
        let mut process = Process::spawn(command.stdout(Stdio::piped()))?;
        let output = BufReader::new(process.child().stdout.take().context("the output is piped")?);
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Self { process, lines })
    }

    fn next_line(&self) -> Result<String> {
        self.lines.recv_timeout(TIMEOUT).context("a Java tool printed no report")
    }

    fn take_lines(&self) -> Vec<String> {
        self.lines.try_iter().collect()
    }
}

/// The records per second and the mean latency in ms over the producer's reports.
fn parse_reports(lines: &[String]) -> Result<(f64, f64)> {
    let mut records = 0.0;
    let mut seconds = 0.0;
    let mut latency_ms = 0.0;
    for line in lines {
        let number = |at| line.split(", ").nth(at)?.split(' ').next()?.parse::<f64>().ok();
        let number = |at| number(at).with_context(|| format!("the producer printed: {line}"));
        let count = number(0)?;
        records += count;
        seconds += count / number(1)?;
        latency_ms += count * number(2)?;
    }
    ensure!(records > 0.0, "the producer reported no records; raise --duration");
    Ok((records / seconds, latency_ms / records))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_weighted_by_their_records() {
        let lines = [
            "100 records sent, 200.0 records/sec (0.20 MB/sec), 5.0 ms avg latency, 9.0 ms max latency.",
            "300 records sent, 600.0 records/sec (0.59 MB/sec), 1.0 ms avg latency, 2.0 ms max latency.",
        ];
        assert_eq!(parse_reports(&lines.map(str::to_owned)).unwrap(), (400.0, 2.0));
        assert!(parse_reports(&[]).is_err());
        assert!(parse_reports(&["usage: producer-performance".to_owned()]).is_err());
    }
}
