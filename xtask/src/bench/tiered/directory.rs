//! The CPU time of copying segments to a directory store and of reading them back, beside Apache Kafka.

use std::fs;
use std::path::Path;

use anyhow::Result;
use milena_system_tests::tiered::stores;
use milena_testkit::server::Server;
use milena_testkit::tool::Tool;
use milena_testkit::wait::poll;
use serde_json::{Value, json};

use super::{Bench, Filled, pid, print_ratio};
use crate::bench::rounds::{summary, take_turns};
use crate::bench::warm_up::{MINUTE_S, until_warm, without_jit};
use crate::bench::{field, jit_share, server_options};
use crate::setup;

pub(super) fn run(bench: &Bench<'_>, dir: &Path) -> Result<()> {
    setup::install(&[Tool::KafkaTiered])?;
    let start = |name| {
        let dir = dir.join(name);
        stores::directory(server_options(bench.args, name, &dir)?, &dir.join("store"), 1)?.start()
    };
    let servers = [start("milena")?, start("kafka")?];
    if bench.args.no_warm || !warm_up(bench, &servers[1])? {
        println!("  Kafka is NOT WARM, so these figures do not count");
    }
    let rounds = bench.rounds(|number| take_turns(number, &servers, |server| measure(bench, server, number)))?;
    for (at, work) in ["copied", "read back"].into_iter().enumerate() {
        print_ratio(&format!("CPU seconds per GB {work}, Milena / Kafka"), &rounds, |runs| cost(&runs[at]));
        let jit = summary(rounds.iter().map(|round| 100.0 * jit_share(&round[1][at])));
        println!("  Kafka's JIT compilers, which are not counted: {jit} %");
    }
    Ok(())
}

/// Small segments and fetches reach the JVM's thresholds sooner.
fn warm_up(bench: &Bench<'_>, kafka: &Server) -> Result<bool> {
    let filled = bench.fill(kafka, "warm-up", 256, 1)?;
    filled.copy()?;
    filled.delete_local_segments()?;
    let arguments = format!("fetch --topic warm-up --warmup 0 --duration {MINUTE_S} --partition-bytes 100000");
    let is_warm = until_warm(bench.args, || Ok(cost(&bench.kbench(kafka, &arguments)?)))?;
    delete(kafka, &filled)?;
    Ok(is_warm)
}

/// The reports of the copy and of the read, with kbench's fields.
fn measure(bench: &Bench<'_>, server: &Server, number: u32) -> Result<[Value; 2]> {
    let filled = bench.fill(server, &format!("round-{number}"), 1024, 128)?;
    // A hypervisor charges the first write to fresh memory to the writer.
    drop(std::hint::black_box(vec![1_u8; filled.bytes() as usize]));
    let (all_before, jit_before) = cpu_seconds(server)?;
    filled.copy()?;
    let (all, jit) = cpu_seconds(server)?;
    let copy = json!({"server_cpu_s": all - all_before, "server_cpu_s_by_thread": {"Compiler": jit - jit_before}});

    filled.delete_local_segments()?;
    let dir = server.data_dir().join(format!("{}-0", filled.topic.name));
    let is_deleted = |entry: fs::DirEntry| entry.file_name().to_string_lossy().ends_with(".log.deleted");
    poll("the removal of the local files", || Ok(fs::read_dir(&dir)?.flatten().any(is_deleted)), |any| !any)?;
    rustix::fs::sync();
    let mut runs = [copy, bench.read(server, &filled, 1)?];
    runs.iter_mut().for_each(|run| run["bytes"] = filled.bytes().into());
    eprintln!("  round {number} {}: {:.3?}", server.kind().name(), runs.each_ref().map(cost));
    delete(server, &filled)?;
    Ok(runs)
}

fn cost(run: &Value) -> f64 {
    without_jit(run, "/server_cpu_s") / field(run, "/bytes") * 1e9
}

fn delete(server: &Server, filled: &Filled) -> Result<()> {
    filled.topic.delete()?;
    let objects = || Ok(stores::objects(&server.dir().join("store"), &filled.topic.id));
    poll("the deletion of the objects", objects, Vec::is_empty).map(drop)
}

/// The CPU time of the process, which includes threads that have ended, and that of its JIT compilers.
fn cpu_seconds(server: &Server) -> Result<(f64, f64)> {
    // User and system time are the 12th and 13th fields after the name. A tick is 10 ms.
    let seconds = |stat: String| {
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
    };
    let process = Path::new("/proc").join(pid(server)?.to_string());
    let threads = fs::read_dir(process.join("task"))?.flatten();
    let stats = threads.filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok());
    let jit = stats.filter(|stat| stat.contains("Compiler")).map(seconds).sum();
    Ok((seconds(fs::read_to_string(process.join("stat"))?), jit))
}
