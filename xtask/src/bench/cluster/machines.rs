//! The cells with a silent or limping node, and the one that counts false alarms. They run only by name.

use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use milena_testkit::cluster::{Cluster, EarlyStep};
use serde_json::json;

use super::cells::CELLS;
use super::operations::LEAD_TIME;
use super::recovery::{Comparison, create_written_topic};
use super::writers::{self, RETRY_BACKOFF, TOPIC, Writer};
use super::{Bench, LONG_TIMEOUT_S, Side, start, table, wait_for_quiet};
use crate::bench::rounds::{digits, median, summary, take_turns};

pub(super) const COMPARISONS: [(&str, Comparison); 3] = [
    ("machines", |bench, dir| run(bench, dir, "", 0)),
    ("machines-10k", |bench, dir| run(bench, dir, "-10k", 10)),
    ("false-alarms", false_alarms),
];

/// The rows in the order in which they are measured, with Milena's targets in seconds.
const ROWS: [(&str, f64); 5] = [
    ("silent-follower", 2.0),
    ("silent-leader", 3.0),
    ("silent-follower-controller", 4.0),
    ("silent-leader-controller", 4.0),
    ("limping-follower", 0.1),
];

/// How long a node limps before the writes are timed, and for how long they are.
const LIMP_LEAD: Duration = Duration::from_secs(20);
const LIMP_WINDOW: Duration = Duration::from_secs(8);
/// Longer than a limping node runs at a time, so that a burst of writes in that time does not decide the median.
const LIMP_WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// Measures all rows on one cluster for each round and server, beside `idle_topics` of 1,000 partitions.
fn run(bench: &Bench<'_>, dir: &Path, suffix: &str, idle_topics: i32) -> Result<()> {
    let servers: Vec<_> = bench.args.servers.split(',').filter(|name| *name != "floor").collect();
    let mut rounds = Vec::new();
    for number in 1..=bench.args.rounds {
        rounds.push(take_turns(number, &servers, |server| {
            let cluster = &mut start(bench.args, server, &dir.join(format!("{server}-{number}")))?;
            let partitions = (1000.0 * bench.args.fill_scale).ceil() as i32;
            let idle = (0..idle_topics).map(|number| create_written_topic(cluster, number, partitions));
            let topics =
                idle.chain([writers::create_topic(cluster).map(|()| TOPIC.to_owned())]).collect::<Result<Vec<_>>>()?;
            rustix::fs::sync();
            let mut figures = Vec::new();
            for fault in FAULTS {
                for seconds in measure(cluster, &topics, fault).with_context(|| cluster.log_tails())? {
                    let cell = format!("{}{suffix}", ROWS[figures.len()].0);
                    writeln!(
                        &bench.out,
                        "{}",
                        json!({"cell": cell, "server": server, "round": number, "seconds": seconds})
                    )?;
                    eprintln!("  round {number} {cell} {server}: {} s", digits(seconds));
                    figures.push(seconds);
                }
            }
            Ok(figures)
        })?);
    }
    println!("| cell | rounds | {}, s | target, s |", servers.join(", s | "));
    println!("|---|{}", "--:|".repeat(servers.len() + 2));
    for (at, (name, target)) in ROWS.into_iter().enumerate() {
        let figures = |side: usize| rounds.iter().map(move |round| round[side][at]);
        let seconds: Vec<_> = (0..servers.len()).map(|side| summary(figures(side))).collect();
        let milena = servers.iter().position(|name| *name == "milena");
        let target = table::reach(target, milena.is_some_and(|side| median(figures(side)) > target));
        println!("| {name}{suffix} | {} | {} | {target} |", rounds.len(), seconds.join(" | "));
    }
    Ok(())
}

/// Gets the id of the active controller, and returns the seconds of its rows.
type Fault = fn(&mut Cluster, i32) -> Result<Vec<f64>>;

/// No node is paused twice, because Milena gives one that has returned its whole session.
const FAULTS: [Fault; 3] = [
    |cluster, controller| pause(cluster, controller % 3 + 1),
    pause,
    |cluster, controller| limp(cluster, controller % 3 + 1),
];

fn measure(cluster: &mut Cluster, topics: &[String], fault: Fault) -> Result<Vec<f64>> {
    cluster.wait_for_brokers()?;
    topics.iter().try_for_each(|topic| cluster.wait_for_preferred_leaders(topic).map(drop))?;
    writers::write_to_all(cluster)?;
    wait_for_quiet()?;
    writers::under_load(cluster, |cluster| {
        std::thread::sleep(LEAD_TIME);
        let controller = cluster.wait_for_voters()?.leader;
        fault(cluster, controller)
    })
}

/// Writers that never ask the victim: for the partitions that it follows, and for those that it leads.
fn writers_around(cluster: &Cluster, victim: i32) -> Result<[Vec<Writer>; 2]> {
    let mut writers = [Vec::new(), Vec::new()];
    for (partition, state) in cluster.partitions(TOPIC)?.iter().enumerate() {
        ensure!(state.is_in_sync() && state.leader == state.replicas[0], "a failover before the fault: {state:?}");
        let writer = Writer::new(cluster, partition).without(cluster.node(victim).addr());
        writers[usize::from(state.leader == victim)].push(writer);
    }
    Ok(writers)
}

/// The time until all partitions that the victim follows have acknowledged a write, and the same for those that it leads.
fn pause(cluster: &mut Cluster, victim: i32) -> Result<Vec<f64>> {
    let groups = writers_around(cluster, victim)?;
    cluster.node_mut(victim).pause()?;
    let started = Instant::now();
    let threads = groups.map(|mut writers| {
        std::thread::spawn(move || {
            writers.iter_mut().try_for_each(|writer| writer.write(RETRY_BACKOFF))?;
            Ok(started.elapsed().as_secs_f64())
        })
    });
    let seconds = threads.map(|thread| thread.join().expect("a writer does not panic"));
    cluster.node_mut(victim).resume()?;
    seconds.into_iter().collect()
}

/// The median time of a write to the partitions that the victim follows.
fn limp(cluster: &Cluster, victim: i32) -> Result<Vec<f64>> {
    let [mut writers, _] = writers_around(cluster, victim)?;
    writers.iter_mut().try_for_each(|writer| writer.write(RETRY_BACKOFF))?;
    let _limp = cluster.node(victim).limp()?;
    std::thread::sleep(LIMP_LEAD);
    let until = Instant::now() + LIMP_WINDOW;
    let mut seconds = Vec::new();
    for index in (0..writers.len()).cycle().take_while(|_| Instant::now() < until) {
        let started = Instant::now();
        writers[index].write(RETRY_BACKOFF)?;
        seconds.push(started.elapsed().as_secs_f64());
        std::thread::sleep(LIMP_WRITE_INTERVAL);
    }
    Ok(vec![median(seconds.into_iter())])
}

/// Counts Milena's early steps while healthy nodes run the rf3 loads in turn at full speed. Each run deletes its topic.
fn false_alarms(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    let cluster = &start(bench.args, "milena", dir)?;
    let total_s = bench.args.cluster_args.load_time;
    let loads = CELLS.iter().filter(|cell| matches!(cell.load, super::Load::Paced { is_beside_idle: false, .. }));
    let window = format!("--warmup 0 --duration {} --max-mib 2048", (total_s / 5.0).min(20.0));
    let started = Instant::now();
    let mut loaded_s = 0.0;
    let mut failures = 0;
    for cell in loads.cycle().take_while(|_| started.elapsed().as_secs_f64() < total_s) {
        match bench.kbench(cluster, &format!("{} {window}", cell.arguments()), LONG_TIMEOUT_S, None) {
            Ok(run) => loaded_s += run["window_s"].as_f64().context("kbench reports its window")?,
            Err(error) => {
                eprintln!("  {}: {error:#}", cell.name);
                failures += 1;
            }
        }
        if failures == super::MAX_FAILED_ROUNDS {
            break;
        }
    }
    let [silent, slow, fenced, demoted] = EarlyStep::ALL.map(|step| cluster.count_early(step, &[1, 2, 3]));
    println!(
        "false-alarms: {loaded_s:.0} s at full load; {silent} silent and {slow} slow followers, {fenced} early fencings, \
         {demoted} slow leaders, {failures} failed runs"
    );
    ensure!(silent + slow + fenced + demoted + failures == 0, "the target is 0; --keep-data keeps the nodes' logs");
    Ok(())
}
