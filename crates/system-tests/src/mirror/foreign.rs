//! Sources that are not a current Kafka. A proxy plays them in front of a Milena node.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use anyhow::{Result, ensure};
use milena_testkit::batch::{Batch, Codec, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::fetch_all;
use milena_testkit::rewriter::{Rewriter, Versions};
use milena_testkit::wait::poll;
use milena_testkit::wire;
use serde_json::Value;

use super::lab::Lab;
use super::records::is_marker;
use super::site::Site;
use crate::security::responses::{int, text};

/// The APIs of Kafka 2.1 that only read.
const KAFKA_2_1: Versions = &[
    ("ApiVersions", 2),
    ("DescribeAcls", 1),
    ("DescribeConfigs", 2),
    ("DescribeGroups", 2),
    ("Fetch", 10),
    ("FindCoordinator", 2),
    ("ListGroups", 2),
    ("ListOffsets", 4),
    ("Metadata", 7),
    ("OffsetFetch", 5),
    ("OffsetForLeaderEpoch", 2),
];

type Damage = fn(&mut [u8]);

/// A topic, and the damage to its batch at offset 2. The checksum covers only the first.
const DAMAGE: [(&str, Damage); 5] = [
    ("value", |batch| batch[batch.len() - 2] ^= 1),
    ("magic", |batch| batch[16] = 3),
    ("old-magic", |batch| batch[16] = 1),
    ("short", |batch| batch[11] = 20),
    ("negative", |batch| batch[8] = 0x80),
];

/// A proxy that replaces the batches of each fetched partition. `edit` also gets the topic's name.
pub(super) fn rewrite_batches(
    source: Site<'_>,
    edit: impl Fn(&str, Vec<Stored<'_>>) -> Result<Vec<u8>> + Send + Sync + 'static,
) -> Result<Rewriter> {
    Rewriter::start(source.addr, Some(KAFKA_2_1), move |api, _, response| {
        remove_epochs(response);
        if api != "Fetch" {
            return Ok(());
        }
        for topic in response["responses"].as_array_mut().into_iter().flatten() {
            let name = text(&topic["topic"]).to_owned();
            for partition in topic["partitions"].as_array_mut().into_iter().flatten() {
                let bytes = wire::from_base64(text(&partition["records"]))?;
                partition["records"] = wire::base64(&edit(&name, Stored::split(&bytes)?)?).into();
            }
        }
        Ok(())
    })
}

fn remove_epochs(value: &mut Value) {
    for key in ["leaderEpoch", "committedLeaderEpoch"] {
        if let Some(epoch) = value.get_mut(key) {
            *epoch = (-1).into();
        }
    }
    match value {
        Value::Object(fields) => fields.values_mut().for_each(remove_epochs),
        Value::Array(items) => items.iter_mut().for_each(remove_epochs),
        _ => {}
    }
}

pub(super) fn without_epoch(batch: Stored<'_>) -> Vec<u8> {
    let mut bytes = batch.bytes().to_vec();
    bytes[12..16].fill(0xff);
    bytes
}

pub(super) fn old_versions_without_epochs_are_enough(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(lab.milena("source"))?;
    let (mut server, target) = lab.start(lab.milena("target"))?;
    let proxy = rewrite_batches(source, |_, batches| Ok(batches.into_iter().flat_map(without_epoch).collect()))?;
    let orders = source.create("orders", "-c retention.ms=123456789")?;
    orders.write_variety()?;
    source.run("group reset billing --topic orders --to 7 --execute")?;
    source.create("again", "")?.write("a b")?;
    target.mirror(proxy.addr())?;
    orders.await_copy(target)?;
    source.log("again").await_copy(target)?;
    target.await_complete()?;
    target.expect_offset("billing", "orders", 7)?;
    target.await_output("topic describe orders -o json", "123456789")?;
    target.run("mirror verify old")?;

    // Without topic ids and epochs, only the records show that this is another topic.
    server.stop()?;
    source.recreate("again")?.write("x y z")?;
    orders.write("later")?;
    server.start()?;
    target.await_halt("again")?;
    target.expect_values("again", "a b")?;
    orders.await_copy(target)?;
    target.run("mirror promote old --topic orders --execute")?;
    ensure!(target.log("orders").write("moved")? == orders.offsets()?.end, "the promotion has taken offsets");
    Ok(())
}

/// The source closes the connection at the versions of ApiVersions that name the client's software, although it lists them.
pub(super) fn a_dropped_handshake_is_repeated_in_an_older_version(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(lab.milena("source"))?;
    let (_target, target) = lab.start(lab.milena("target"))?;
    let proxy = Rewriter::start(source.addr, None, |api, request, _| {
        if api == "ApiVersions" && request["clientSoftwareName"] == "milena" {
            return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
        }
        Ok(())
    })?;
    let orders = source.create("orders", "")?;
    orders.write("a b c")?;
    source.run("group reset billing --topic orders --to 2 --execute")?;

    target.mirror(proxy.addr())?;
    orders.await_copy(target)?;
    target.await_complete()?;
    target.expect_offset("billing", "orders", 2)?;
    target.run("mirror verify old")?;

    // This command sends ApiVersions on an open connection.
    lab.execute(&format!("kafka-features --bootstrap-server {} describe", proxy.addr())).map(drop)
}

/// Every response is one compressed batch of the whole log, so it begins below the target's log end.
pub(super) fn other_batch_boundaries_are_trimmed(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(lab.milena("source"))?;
    let (mut server, target) = lab.start(lab.milena("target"))?;
    let orders = source.create("orders", "")?;
    let addr = source.addr;
    let proxy = rewrite_batches(source, move |topic, batches| {
        let Some(last) = batches.last() else { return Ok(Vec::new()) };
        let mut client = RawClient::connect(addr)?;
        let log = fetch_all(&mut client, topic, 0)?;
        let mut records = Vec::new();
        for batch in Stored::split(&log)?.iter().filter(|batch| batch.base_offset() <= last.base_offset()) {
            let parse = |it: &Value| Record::text(int(&it["o"]), int(&it["ts"]), text(&it["k"]), text(&it["v"]));
            records.extend(batch.records()?.iter().map(parse));
        }
        Ok(Batch::new(0, records).with(Codec::Lz4).build())
    })?;
    target.mirror(proxy.addr())?;
    for words in ["a b", "c", "d e f"] {
        orders.write(words)?;
        orders.await_copy(target)?;
    }
    server.kill()?;
    orders.write("g h")?;
    server.start()?;
    orders.await_copy(target)?;
    target.run("mirror verify old").map(drop)
}

/// The target cannot know the outcome of a transaction. Its marker is missing before a record, or at the log end.
pub(super) fn missing_markers_halt(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(lab.milena("source"))?;
    let (_target, target) = lab.start(lab.milena("target"))?;
    let proxy = rewrite_batches(source, |_, batches| {
        Ok(batches.into_iter().filter(|batch| !is_marker(batch)).flat_map(without_epoch).collect())
    })?;
    for topic in ["inner", "last"] {
        source.create(topic, "")?.write("before")?;
        source.log(topic).begin("aborted")?.end(false)?;
    }
    source.log("inner").write("after")?;
    target.mirror(proxy.addr())?;
    // Only the next record shows that the last marker is missing, and not late.
    target.log("last").await_offsets(&(0..2))?;
    source.log("last").write("after")?;
    for topic in ["inner", "last"] {
        let reason = target.await_halt(topic)?;
        ensure!(reason.contains("transaction"), "{topic} has halted for another reason: {reason}");
        target.expect_values(topic, "before")?;
    }
    target.expect_failure("mirror promote old --execute", "halted")?;
    target.run("mirror promote old --force --execute")?;
    target.log("inner").write("moved")?;
    target.expect_values("inner", "before after moved")
}

pub(super) fn bad_bytes_are_not_stored(lab: &Lab) -> Result<()> {
    let (_source, source) = lab.start(lab.milena("source"))?;
    let (_target, target) = lab.start(lab.milena("target"))?;
    let is_repaired = Arc::new(AtomicBool::new(false));
    let shared = is_repaired.clone();
    let proxy = rewrite_batches(source, move |topic, batches| {
        let damage = DAMAGE.iter().find(|(name, _)| *name == topic && !shared.load(SeqCst));
        let edit = |batch: Stored<'_>| {
            let mut bytes = without_epoch(batch);
            if let Some((_, damage)) = damage.filter(|_| batch.base_offset() == 2) {
                damage(&mut bytes);
            }
            bytes
        };
        Ok(batches.into_iter().flat_map(edit).collect())
    })?;
    for (topic, _) in DAMAGE {
        let log = source.create(topic, "")?;
        ["a b", "c d", "e"].into_iter().try_for_each(|words| log.write(words).map(drop))?;
    }
    let healthy = source.create("healthy", "")?;
    target.mirror(proxy.addr())?;
    for (topic, _) in DAMAGE {
        poll(&format!("a problem of {topic}"), || target.partition(topic), |it| it["problem"].is_string())?;
    }
    healthy.write("a")?;
    healthy.await_copy(target)?;
    for (topic, _) in DAMAGE {
        let offsets = target.log(topic).offsets()?;
        ensure!(offsets.end <= 2, "{topic} has the offsets {offsets:?}");
    }
    is_repaired.store(true, SeqCst);
    DAMAGE.iter().try_for_each(|(topic, _)| source.log(topic).await_copy(target))
}
