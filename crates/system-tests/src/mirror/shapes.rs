//! Every shape of a log against every client library. Each library must read exactly the log's records, and then fetch
//! from the log end, without a further write.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Stored};
use milena_testkit::cluster::{CONTROLLER_ID, Cluster};
use milena_testkit::parallel;
use milena_testkit::rewriter::Rewriter;
use milena_testkit::server::Options;
use milena_testkit::tool::Tool::{GoClient, Kafka, KafkaPython, NodeSecure, PythonPackages};
use milena_testkit::wait::{poll, wait_for};

use super::lab::{Check, Lab};
use super::programs::{Library, expect_lines};
use super::records::{GROUP_KEY, Log, batch, find_coordinator};
use super::site::Site;
use crate::Part::Compatibility;
use crate::Test;
use crate::cluster::logs::{expect_identical, files, partition_dir};
use crate::compat::program::Program;
use crate::security::responses::int;

const TOPIC: &str = "orders";
/// It takes three fillers, and each begins a segment.
const GAP: i64 = 5_000_000_000;
/// The records before a promotion. Offset 3 is a marker.
const COPIED: [(i64, &str); 5] = [(0, "a"), (1, "b"), (2, "committed"), (4, "c"), (5, "last-copied")];
const COPIED_END: i64 = 6;
/// The records that compaction leaves. The offsets 2, 5 and 8 keep an empty batch for their producers.
const COMPACTED: [(i64, &str); 5] = [(0, "once-0"), (3, "once-1"), (6, "once-2"), (9, "often"), (10, "active")];

pub(super) fn tests() -> Vec<Test> {
    let checks: [(&str, Check); 7] = [
        ("compacted", compacted),
        ("mirrored", mirrored),
        ("gap", gap),
        ("purged", purged),
        ("tiered", tiered),
        ("restored", restored),
        ("repaired", repaired),
    ];
    let tools = [Kafka, PythonPackages, KafkaPython, GoClient, NodeSecure];
    let test = |(name, check)| {
        Test::new(format!("shapes/{name}"), Compatibility, &tools, move |milena| Lab::run(milena, check))
    };
    checks.into_iter().map(test).collect()
}

fn compacted(lab: &Lab) -> Result<()> {
    let (_server, site) = lab.start(node(lab, "source").set("log.cleaner.backoff.ms", "200"))?;
    write_compacted(site)?;
    expect_read(site, "start", None, &COMPACTED)
}

/// The copy has a filler beside each of the source's empty batches.
fn mirrored(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(node(lab, "source").set("log.cleaner.backoff.ms", "200"))?;
    // The target's own compaction would remove the fillers.
    let (_target, target) = lab.start(node(lab, "target").set("log.cleaner.enable", "false"))?;
    write_compacted(source)?;
    target.mirror(source.addr)?;
    source.log(TOPIC).await_copy(target)?;
    expect_empty_batches(target.log(TOPIC), 6)?;

    expect_read(target, "start", None, &COMPACTED)?;
    expect_read(target, "filler", Some(4), &COMPACTED[2..])
}

fn gap(lab: &Lab) -> Result<()> {
    let (_target, target) = lab.start(node(lab, "target"))?;
    copy_with_gap(target)?;
    expect_read(target, "ending", None, &COPIED)?;

    let all = write_after_gap(target)?;
    expect_read(target, "passed", None, &all)
}

/// The log starts inside a batch, and then inside a filler.
fn purged(lab: &Lab) -> Result<()> {
    let (_target, target) = lab.start(node(lab, "target"))?;
    copy_with_gap(target)?;
    target.run(&format!("topic delete-records {TOPIC}:0:1"))?;
    expect_read(target, "batch", None, &COPIED[1..])?;

    target.run(&format!("topic delete-records {TOPIC}:0:{}", GAP / 2))?;
    expect_read(target, "filler", None, &[])
}

/// The gap ends the remote tier and the log. Then local records follow it, and then remote ones.
fn tiered(lab: &Lab) -> Result<()> {
    let (_target, target) = lab.start(with_store(lab, "target"))?;
    copy_with_gap(target)?;
    upload_all(target)?;
    expect_read(target, "ending", None, &COPIED)?;

    configure(target, "local.retention.ms=3600000")?;
    let all = write_after_gap(target)?;
    expect_read(target, "local", None, &all)?;

    upload_all(target)?;
    expect_read(target, "remote", None, &all)
}

/// The restored topic has the fillers of a copy, but not its state.
fn restored(lab: &Lab) -> Result<()> {
    let (mut lost, old) = lab.start(with_store(lab, "lost"))?;
    copy_with_gap(old)?;
    upload_all(old)?;
    let store = store_url(lab);
    old.await_output(&format!("cluster restore --remote-storage {store} --list"), "lost")?;
    lost.stop()?;

    let (_new, new) = lab.start(with_store(lab, "new"))?;
    new.run(&format!("cluster restore --remote-storage {store} --force --execute"))?;
    new.log(TOPIC).await_offsets(&(0..COPIED_END + GAP))?;
    expect_read(new, "ending", None, &COPIED)?;

    let all = write_after_gap(new)?;
    expect_read(new, "passed", None, &all)
}

/// A follower has replicated the fillers. It repairs the batch before them, and then serves the log alone.
fn repaired(lab: &Lab) -> Result<()> {
    let member = |id: i32| {
        let options = node(lab, "target").dir(&lab.dir.join(format!("target-{id}")));
        options.set("default.replication.factor", "2").set("offsets.topic.replication.factor", "2")
    };
    let mut cluster = Cluster::start(member(CONTROLLER_ID), vec![member(1), member(2)])?;
    let broker = |cluster: &Cluster, id: i32| Site { lab, addr: cluster.node(id).addr() };
    copy_with_gap(broker(&cluster, 1))?;
    let state = cluster.wait_for_partitions(TOPIC, "a full ISR", |_, state| state.is_in_sync())?.remove(0);
    let follower = if state.leader == 1 { 2 } else { 1 };
    expect_identical(&cluster, TOPIC, 0)?;

    let dir = partition_dir(cluster.node(follower), TOPIC, 0).context("no replica")?;
    let segment = files(&dir, "log")?.remove(0);
    let intact = std::fs::read(&segment)?;
    let at = intact.windows(11).position(|it| it == b"last-copied").context("no such record")?;
    cluster.node_mut(follower).stop()?;
    File::options().write(true).open(&segment)?.write_all_at(&[intact[at] ^ 1], at as u64)?;
    cluster.node_mut(follower).start()?;
    poll("the repair", || Ok(std::fs::read(&segment)?.get(at).copied()), |byte| *byte == Some(intact[at]))?;

    // The proxy of a reader stands for one broker, so the other must not remain the leader or a coordinator.
    cluster.wait_for_partitions(TOPIC, "a full ISR", |_, state| state.is_in_sync())?;
    let site = broker(&cluster, follower);
    find_coordinator(site, GROUP_KEY, "any")?;
    cluster.node_mut(state.leader).stop()?;
    expect_read(site, "start", None, &COPIED)
}

fn node(lab: &Lab, name: &str) -> Options {
    lab.milena(name).set("group.initial.rebalance.delay.ms", "0")
}

fn store_url(lab: &Lab) -> String {
    format!("file://{}", lab.dir.join("store").display())
}

fn with_store(lab: &Lab, name: &str) -> Options {
    let intervals = [
        "remote.log.manager.task.interval.ms",
        "log.retention.check.interval.ms",
        "log.initial.task.delay.ms",
        "milena.remote.backup.interval.ms",
    ];
    let options = node(lab, name).set("milena.remote.storage.url", &store_url(lab));
    intervals.into_iter().fold(options, |options, key| options.set(key, "250"))
}

fn configure(site: Site<'_>, configs: &str) -> Result<()> {
    site.run(&format!("kafka-configs --alter --topic {TOPIC} --add-config {configs}")).map(drop)
}

/// Leaves the whole log to the remote tier.
fn upload_all(site: Site<'_>) -> Result<()> {
    configure(site, "remote.storage.enable=true,retention.ms=-1,local.retention.ms=1")?;
    let end = site.log(TOPIC).offsets()?.end;
    site.await_output(&format!("kafka-get-offsets --topic {TOPIC} --time earliest-local"), &format!("{TOPIC}:0:{end}"))
}

/// Writes [`COMPACTED`] with three idempotent producers, one after the other.
fn write_compacted(site: Site<'_>) -> Result<()> {
    const AGE_MS: i64 = 600_000;
    let log = site.create(TOPIC, "-c segment.ms=60000 -c min.cleanable.dirty.ratio=0")?;
    let old = |word: &str| batch(word).map(|it| Batch { base_timestamp: it.base_timestamp - AGE_MS, ..it });
    for producer_id in 0..3 {
        let once = format!("once-{producer_id}");
        for (base_sequence, word) in (0..).zip([once.as_str(), "often", "often"]) {
            log.append(&Batch { producer_id, producer_epoch: 0, base_sequence, ..old(word)? }, None)?;
        }
    }
    log.append(&old("often")?, None)?;
    // Its timestamp rolls the segment.
    log.write("active")?;

    configure(site, "cleanup.policy=compact")?;
    wait_for("the compaction", || expect_empty_batches(log, 3))
}

/// Mirrors [`COPIED`] from a source that is then lost, and promotes it with a gap, which ends the log.
fn copy_with_gap(target: Site<'_>) -> Result<()> {
    let (_source, source) = target.lab.start(node(target.lab, "source"))?;
    let log = source.create(TOPIC, "")?;
    log.write("a b")?;
    log.begin("committed")?.end(true)?;
    log.write("c last-copied")?;

    let offsets = format!("kafka-get-offsets --topic {TOPIC}");
    target.mirror(source.addr)?;
    target.await_output(&offsets, &format!("{TOPIC}:0:{COPIED_END}"))?;
    target.run(&format!("mirror promote old --force --gap {GAP} --execute"))?;
    target.await_output(&offsets, &format!("{TOPIC}:0:{}", COPIED_END + GAP))
}

/// Returns all records.
fn write_after_gap(site: Site<'_>) -> Result<Vec<(i64, &'static str)>> {
    let offset = site.log(TOPIC).write("moved")?;
    ensure!(offset == COPIED_END + GAP, "a record has got offset {offset}");
    Ok([&COPIED[..], &[(offset, "moved")]].concat())
}

fn expect_empty_batches(log: Log<'_>, expected: usize) -> Result<()> {
    let bytes = log.bytes()?;
    let batches = Stored::split(&bytes)?;
    let count = batches.iter().filter(|batch| batch.body().is_empty()).count();
    ensure!(count == expected, "{:?}", Vec::from_iter(batches.iter().map(Stored::brief)));
    Ok(())
}

/// Runs each library in a new group, which begins at `start`, or else at the log start.
fn expect_read(site: Site<'_>, name: &str, start: Option<i64>, expected: &[(i64, &str)]) -> Result<()> {
    site.log(TOPIC).await_leader()?;
    let end = site.log(TOPIC).offsets()?.end;
    let read = |library: Library| {
        let group = format!("{name}-{library:?}");
        if let Some(start) = start {
            site.run(&format!("group reset {group} --topic {TOPIC} --to-offset {start} --execute"))?;
        }

        // Not every library reports its position, but each fetches from it.
        let (proxy, position) = watch_position(site)?;
        let mut command = library.reader()?;
        command.args([&proxy.addr().to_string(), TOPIC, &group, "classic", &(expected.len() + 1).to_string()]);
        let mut reader = Program::start(&group, &mut command, &site.lab.dir)?;
        expect_lines(&mut reader, &group, expected)?;
        poll(&format!("{group} to reach {end}"), || Ok(position.load(Ordering::SeqCst)), |offset| *offset == end)?;

        let further = reader.kill()?;
        ensure!(further.is_empty(), "{group} has also read {further:?}");
        Ok(())
    };
    crate::expect_all(parallel::map(Library::ALL.len(), Library::ALL.into_iter(), read))
}

/// A proxy, and the offset of the last Fetch through it.
fn watch_position(site: Site<'_>) -> Result<(Rewriter, Arc<AtomicI64>)> {
    let position = Arc::new(AtomicI64::new(-1));
    let shared = Arc::clone(&position);
    let proxy = Rewriter::start(site.addr, None, move |api, request, _| {
        // A request of a session names the partition only if its offset has changed.
        if let ("Fetch", Some(offset)) = (api, request.pointer("/topics/0/partitions/0/fetchOffset")) {
            shared.store(int(offset), Ordering::SeqCst);
        }
        Ok(())
    })?;
    Ok((proxy, position))
}
