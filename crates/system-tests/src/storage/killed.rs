//! Kills the server repeatedly while everything that changes log files runs concurrently: acks=all producers, segment
//! rolls, compaction, retention, DeleteRecords, replica moves between two directories, topic deletion and re-creation,
//! and consumers that read it all. After each restart every acknowledged record must be present exactly once at its
//! offset. The test is repeated on a disk that is often full.

mod partition;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::server::{Options, Server};
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

use crate::small_disk::SmallDisk;
use partition::{Kind, Partition};

/// How often the process is killed in one round.
const KILLS: u64 = 4;
/// Partitions of each kind.
const PARTITIONS_PER_KIND: usize = 2;
/// The topic that is deleted and re-created.
const RECREATED_TOPIC: &str = "fleeting";

/// Runs the kill tests and returns the number of checks.
pub(crate) fn run(options: &Options) -> Result<usize> {
    let seed = seed()?;
    let dir = tempfile::Builder::new().prefix("milena-killed-").tempdir()?;
    storm(options, dir.path(), None, seed)
        .map_err(|error| error.context(format!("MILENA_SEED={seed}, the directory is {}", dir.keep().display())))
}

/// The same on a disk that is full now and then. Every other start has no floor, so that the appends themselves fail.
pub(crate) fn on_full_disk(options: &Options) -> Result<usize> {
    let seed = seed()?;
    let disk = SmallDisk::mount()?;
    let options = &options.clone().set("milena.log.min.free.bytes", "0");
    storm(options, &disk.path(), Some(&disk), seed).with_context(|| format!("MILENA_SEED={seed}"))
}

fn seed() -> Result<u64> {
    let given = std::env::var("MILENA_SEED").ok().map(|seed| seed.parse()).transpose().context("MILENA_SEED")?;
    Ok(given.unwrap_or(super::now()?.cast_unsigned()))
}

fn storm(options: &Options, dir: &Path, small: Option<&SmallDisk>, seed: u64) -> Result<usize> {
    let binary = super::binary(options)?;
    let dirs = [dir.join("data"), dir.join("data-b")];
    let mut options: Options =
        options.clone().dir(dir).set("log.dirs", &format!("{},{}", dirs[0].display(), dirs[1].display()));
    for (key, value) in [
        ("log.cleaner.backoff.ms", "15"),
        ("log.initial.task.delay.ms", "0"),
        ("log.retention.check.interval.ms", "30"),
        ("log.flush.offset.checkpoint.interval.ms", "40"),
        ("log.flush.start.offset.checkpoint.interval.ms", "40"),
        ("log.segment.delete.delay.ms", "100"),
    ] {
        options = options.set(key, value);
    }
    let mut random = fastrand::Rng::with_seed(seed);
    let mut server = options.start()?;
    let mut partitions = create(&mut server.client()?, small.is_some())?;
    let (mut checked, recreated) = (0, AtomicU64::new(0));
    for kill in 0..=KILLS * super::rounds() {
        if kill > 0 {
            if small.is_some() {
                server.set("milena.log.min.free.bytes", if kill % 2 == 0 { "0" } else { "-1" })?;
            }
            server.start()?;
        }
        let mut client = server.client()?;
        for partition in &mut partitions {
            wait_for("the leader", || partition.offset(&mut client, -1))?;
            partition.check(&mut client).with_context(|| format!("{}, after kill {kill}", partition.topic()))?;
            checked += 1;
        }
        if kill == KILLS * super::rounds() {
            break;
        }
        let target = 100 + random.u64(..1500);
        run_until_killed(&mut server, &mut partitions, &dirs, &recreated, target, small)?;
        verify(binary, &dirs).with_context(|| format!("kill {}", kill + 1))?;
    }
    server.stop()?;
    server.start()?;
    let mut client = server.client()?;
    for partition in &mut partitions {
        wait_for("the leader", || partition.offset(&mut client, -1))?;
        partition.check(&mut client).with_context(|| format!("{}, after a stop", partition.topic()))?;
    }
    Ok(checked + partitions.len())
}

/// Checks that `log verify` finds no corruption after a kill.
fn verify(binary: &Path, dirs: &[PathBuf]) -> Result<()> {
    let verified = Command::new(binary).args(["log", "verify"]).args(dirs).output()?;
    if verified.status.success() {
        return Ok(());
    }
    let report = String::from_utf8_lossy(&verified.stdout);
    let problems: Vec<_> = report.lines().filter(|line| !line.starts_with("note: ")).collect();
    bail!("log verify: {}", problems.join("\n"))
}

fn create(client: &mut RawClient, may_be_full: bool) -> Result<Vec<Partition>> {
    let mut partitions = Vec::new();
    for kind in Kind::ALL {
        let configs: Vec<_> =
            kind.settings().iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        let topic = json!({"name": kind.topic(), "numPartitions": PARTITIONS_PER_KIND, "replicationFactor": 1, "configs": configs});
        let reply = client.call("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 30000}))?;
        if reply["topics"][0]["errorCode"] != 0 {
            bail!("{reply}");
        }
        for index in 0..PARTITIONS_PER_KIND {
            let init = json!({"transactionalId": null, "transactionTimeoutMs": 1000});
            let given = ready::producer(client, 4, &init)?;
            partitions.push(Partition::new(kind, index, given["producerId"].as_i64().context("an id")?, may_be_full)?);
        }
    }
    Ok(partitions)
}

/// Runs all workloads until `target` batches are acknowledged, then kills the process.
fn run_until_killed(
    server: &mut Server,
    partitions: &mut [Partition],
    dirs: &[PathBuf],
    recreated: &AtomicU64,
    target: u64,
    small: Option<&SmallDisk>,
) -> Result<()> {
    let acknowledged = AtomicU64::new(0);
    let views: Vec<_> = partitions.iter().map(Partition::view).collect();
    let connected: Vec<_> = (0..partitions.len() + 3).map(|_| server.client()).collect::<Result<_>>()?;
    let mut clients = connected.into_iter();
    let mut client = || clients.next().context("a client");
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for partition in partitions {
            let (mut client, acknowledged) = (client()?, &acknowledged);
            threads.push(scope.spawn(move || partition.produce(&mut client, acknowledged)));
        }
        let (mut mover, mut reader, mut churner) = (client()?, client()?, client()?);
        let views = &views;
        threads.push(scope.spawn(move || move_and_delete(&mut mover, views, dirs, target)));
        threads.push(scope.spawn(move || read(&mut reader, views, target)));
        threads.push(scope.spawn(move || churn(&mut churner, recreated, small.is_some())));
        let mut ended = false;
        let mut random = fastrand::Rng::with_seed(target);
        while acknowledged.load(Ordering::Relaxed) < target && !ended {
            match small {
                Some(disk) => disk.fill_for_a_while(&mut random)?,
                None => std::thread::sleep(Duration::from_millis(1)),
            }
            ended = threads.iter().any(|thread| thread.is_finished());
        }
        server.kill()?;
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))?)?;
        if ended { bail!("a connection was closed before the kill") } else { Ok(()) }
    })
}

/// Returns the response, or `None` when the server is gone.
fn try_call(client: &mut RawClient, api: &str, version: i16, body: &Value) -> Option<Value> {
    client.call(api, version, body).ok()
}

/// Moves replicas and deletes records.
fn move_and_delete(client: &mut RawClient, partitions: &[partition::View], dirs: &[PathBuf], seed: u64) -> Result<()> {
    let mut random = fastrand::Rng::with_seed(seed);
    loop {
        let partition = &partitions[random.usize(..partitions.len())];
        let topics = json!([{"name": partition.topic, "partitions": [partition.index]}]);
        let to = json!({"dirs": [{"path": dirs[random.usize(..dirs.len())], "topics": topics}]});
        let Some(reply) = try_call(client, "AlterReplicaLogDirs", 2, &to) else { return Ok(()) };
        match reply["results"][0]["partitions"][0]["errorCode"].as_i64() {
            Some(0) => {}
            Some(code) if partition.is_full(code) => {}
            _ => bail!("a move: {reply}"),
        }
        let shrinking = partitions.iter().filter(|it| it.kind == Kind::Shrunk);
        for partition in shrinking {
            if random.bool() {
                continue;
            }
            let below = partition.seen.end.load(Ordering::SeqCst);
            let offset = below - random.i64(..=below.min(200));
            partition.seen.requested.fetch_max(offset, Ordering::SeqCst);
            let requested = json!([{"partitionIndex": partition.index, "offset": offset}]);
            let body = json!({"topics": [{"name": partition.topic, "partitions": requested}], "timeoutMs": 10000});
            let Some(reply) = try_call(client, "DeleteRecords", 2, &body) else { return Ok(()) };
            let response = &reply["topics"][0]["partitions"][0];
            let (low, code) = (response["lowWatermark"].as_i64(), response["errorCode"].as_i64());
            match (code, low) {
                (Some(0), Some(low)) if low >= offset => {
                    partition.seen.deleted.fetch_max(low, Ordering::SeqCst);
                }
                // Retention or another deletion came first, so the offset is below the log start offset.
                (Some(1 | 6), _) => {}
                (Some(code), _) if partition.is_full(code) => {}
                _ => bail!("DeleteRecords to {offset}: {reply}"),
            }
        }
        std::thread::sleep(Duration::from_millis(random.u64(..40)));
    }
}

/// Reads random partitions from start to end until the server is gone.
fn read(client: &mut RawClient, partitions: &[partition::View], seed: u64) -> Result<()> {
    let mut random = fastrand::Rng::with_seed(seed + 1);
    loop {
        let partition = &partitions[random.usize(..partitions.len())];
        if partition.read(client)?.is_none() {
            return Ok(());
        }
    }
}

/// Repeatedly creates a topic, writes records that identify this incarnation, and deletes it.
fn churn(client: &mut RawClient, incarnations: &AtomicU64, may_be_full: bool) -> Result<()> {
    loop {
        let incarnation = incarnations.fetch_add(1, Ordering::SeqCst);
        let topic = json!({"name": RECREATED_TOPIC, "numPartitions": 1, "replicationFactor": 1, "configs": []});
        let body = json!({"topics": [topic], "timeoutMs": 30000});
        let Some(reply) = try_call(client, "CreateTopics", 7, &body) else { return Ok(()) };
        match reply["topics"][0]["errorCode"].as_i64() {
            // TOPIC_ALREADY_EXISTS (36) means that the previous incarnation survived its deletion.
            Some(0 | 36) => {}
            Some(partition::FULL) if may_be_full => {}
            _ => bail!("recreating the topic failed: {reply}"),
        }
        let mut taken = 0;
        for number in 0..3 {
            let batch = partition::recreated(incarnation, number)?;
            let Some(response) = partition::produce(client, RECREATED_TOPIC, 0, &batch) else { return Ok(()) };
            if response["errorCode"] != 0 {
                continue;
            }
            let offset = response["baseOffset"].as_i64();
            if reply["topics"][0]["errorCode"] == 0 && offset != Some(taken) {
                bail!("record {taken} of a new topic has offset {offset:?}");
            }
            taken += 1;
        }
        let body = json!({"topics": [{"name": RECREATED_TOPIC}], "timeoutMs": 30000});
        let Some(_) = try_call(client, "DeleteTopics", 6, &body) else { return Ok(()) };
    }
}
