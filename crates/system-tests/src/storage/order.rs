//! Checks with `strace` the order of writes, fsyncs and renames during segment rolls, record deletion, checkpoints and
//! shutdown. The ordering rules in `docs/internals/storage.md` must hold within each thread, independently of the others.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use milena_testkit::batch::Batch;
use milena_testkit::server::{Kind, Options};
use milena_testkit::wait::{poll, wait_for};
use serde_json::json;

use crate::system;

/// Batches, each of which rolls a segment.
const BATCHES: i64 = 20;
/// The traced system calls.
const CALLS: &str = "pwritev,pwrite64,fsync,fdatasync,syncfs,rename,ftruncate,unlink";

pub(crate) fn check(options: &Options) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("milena-order-").tempdir()?;
    let trace = dir.path().join("trace");
    let wrapper = dir.path().join("traced");
    let binary = super::binary(options)?.display().to_string();
    // The tracer runs as a grandchild, so that signals reach the server itself.
    let script =
        format!("#!/bin/sh\nexec strace -D -f -q -Y -y -o {} -e trace={CALLS} {binary} \"$@\"\n", trace.display());
    let written = dir.path().join("script");
    fs::write(&written, script)?;
    // A file that is open for writing while another thread forks cannot be executed (ETXTBSY). A copy made by another
    // process can.
    system::run(std::process::Command::new("install").args([&written, &wrapper]))?;
    work(&wrapper, dir.path())?;
    let text = whole(&trace)?;
    let threads = by_thread(&text)?;
    threads.values().try_for_each(|calls| in_order(calls))?;
    let all: usize = threads.values().map(Vec::len).sum();
    ensure!(all > 100, "{all} calls were traced");
    Ok(())
}

/// Runs the workload on a server and stops it.
fn work(binary: &Path, dir: &Path) -> Result<()> {
    let mut server = Options::new(Kind::Milena(binary.to_owned()))
        .dir(dir)
        .set("log.initial.task.delay.ms", "0")
        .set("log.flush.offset.checkpoint.interval.ms", "1")
        .set("log.flush.start.offset.checkpoint.interval.ms", "1")
        .start()?;
    let mut client = server.client()?;
    let configs = json!([{"name": "segment.ms", "value": "1000"}, {"name": "retention.ms", "value": "-1"}]);
    let topic = json!({"name": super::TOPIC, "numPartitions": 1, "replicationFactor": 1, "configs": configs});
    client.call("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 30000}))?;
    let started = super::now()? - 1_000_000;
    for number in 0..BATCHES {
        super::produce(&mut client, 0, &Batch::of(2, started + number * 2000).build())?;
    }
    let partitions = json!([{"partitionIndex": 0, "offset": BATCHES}]);
    let topics = json!([{"name": super::TOPIC, "partitions": partitions}]);
    let reply = client.call("DeleteRecords", 2, &json!({"topics": topics, "timeoutMs": 30000}))?;
    ensure!(reply["topics"][0]["partitions"][0]["errorCode"] == 0, "{reply}");
    let path = dir.join("data/recovery-point-offset-checkpoint");
    let line = format!("{} 0 ", super::TOPIC);
    let has_offset = |text: &String| text.lines().any(|it| it.strip_prefix(&line).is_some_and(|offset| offset != "0"));
    poll("a recovery point", || Ok(fs::read_to_string(&path)?), has_offset)?;
    let status = server.stop()?;
    ensure!(status.success(), "the server shut down with {status}");
    Ok(())
}

/// Waits until the trace is complete and returns it.
fn whole(trace: &Path) -> Result<String> {
    wait_for("the end of the trace", || {
        let text = fs::read_to_string(trace)?;
        ensure!(text.trim_end().ends_with("+++ exited with 0 +++"), "its last line is {:?}", text.lines().last());
        Ok(text)
    })
}

/// A system call and the file it operates on.
#[derive(Debug)]
struct Call<'t> {
    thread: &'t str,
    name: &'t str,
    path: &'t str,
}

impl Call<'_> {
    fn syncs(&self) -> bool {
        matches!(self.name, "fsync" | "fdatasync" | "syncfs")
    }
}

/// The calls of each thread in their order.
fn by_thread(text: &str) -> Result<BTreeMap<&str, Vec<Call<'_>>>> {
    let mut threads: BTreeMap<&str, Vec<Call<'_>>> = BTreeMap::new();
    for line in text.lines().filter(|line| !line.contains(" resumed>") && !line.contains("+++")) {
        let (id, rest) = line.split_once('<').with_context(|| line.to_owned())?;
        let (thread, call) = rest.split_once('>').with_context(|| line.to_owned())?;
        let Some((name, arguments)) = call.trim_start().split_once('(') else { continue };
        let path = match arguments.starts_with('"') {
            true => arguments.split('"').nth(1),
            false => arguments.split_once('<').and_then(|(_, rest)| rest.split('>').next()),
        };
        threads.entry(id).or_default().push(Call { thread, name, path: path.with_context(|| line.to_owned())? });
    }
    Ok(threads)
}

fn in_order(calls: &[Call<'_>]) -> Result<()> {
    for (at, call) in calls.iter().enumerate() {
        if call.thread.starts_with("reactor") && (call.syncs() || call.name == "unlink") {
            bail!("a reactor thread blocks on the disk: {call:?}");
        }
        // Producer snapshots are exempt: they can be rebuilt from an older snapshot and the log.
        if call.name != "rename" || !call.path.ends_with(".tmp") || call.path.ends_with(".snapshot.tmp") {
            continue;
        }
        // A shutdown makes the files of all logs durable with one syncfs.
        let about = |it: &&Call<'_>| it.path == call.path || it.name == "syncfs";
        let before =
            calls[..at].iter().rev().find(about).with_context(|| format!("{call:?} of a file never written"))?;
        ensure!(before.syncs(), "{call:?} precedes the fsync of its file, after {before:?}");
        let directory = Path::new(call.path).parent().context("a directory")?;
        let synced =
            calls[at..].iter().any(|it| it.syncs() && (Path::new(it.path) == directory || it.name == "syncfs"));
        ensure!(synced, "{call:?} is not followed by an fsync of its directory");
    }
    Ok(())
}
