//! The oldest and the newest Kafka as sources.

use std::fs;

use anyhow::{Result, ensure};
use milena_testkit::batch::{Batch, Codec};
use milena_testkit::server::Server;
use milena_testkit::tool::Tool;
use milena_testkit::wait::poll;
use serde_json::json;

use super::lab::Lab;
use super::migration::{grant_login, start_source};
use super::records::{Log, batch};
use super::site::Site;
use crate::security::fixtures::Fixtures;
use crate::security::responses::{int, items};
use crate::storage::now;

/// A topic, its `message.format.version`, and the magic byte of that format.
const FORMATS: [(&str, &str, u8); 2] = [("format-0", "0.9.0", 0), ("format-1", "0.10.2", 1)];

/// Kafka 2.8 with ZooKeeper, and with the manual's login.
pub(super) fn legacy(lab: &Lab) -> Result<()> {
    let fixtures = Fixtures::create()?;
    let (_zookeeper, kafka, source) = start_source(lab, &fixtures, &Tool::Kafka2.find()?)?;
    let (mut server, target) = lab.start(fixtures.configure(lab.milena("target"), "authorizer open", &[])?)?;
    let timestamp = now()?;
    let write_codecs = |log: Log<'_>| {
        // The old formats have no zstd.
        Codec::ALL[..4].iter().try_for_each(|codec| log.append(&Batch::of(3, timestamp).with(*codec), None).map(drop))
    };
    for (topic, version, magic) in FORMATS {
        write_codecs(source.create(topic, &format!("-c message.format.version={version}"))?)?;
        let segment = fs::read(kafka.data_dir().join(format!("{topic}-0/{:020}.log", 0)))?;
        ensure!(segment[16] == magic, "Kafka has stored {topic} in format {}", segment[16]);
    }
    grant_login(&kafka, target)?.step("Create the mirror")?;
    FORMATS.iter().try_for_each(|(topic, ..)| target.log(topic).await_offsets(&(0..12)))?;
    // This restarts the target, which then compares its converted batches with the old ones.
    follow_changes(source, target, &mut server)?;
    for (topic, _, magic) in FORMATS {
        write_codecs(source.log(topic))?;
        target.log(topic).await_offsets(&(0..24))?;
        let expected = (0..24).map(|offset| {
            let delta = offset % 3;
            let timestamp = if magic == 0 { -1 } else { timestamp + delta };
            json!({"o": offset, "ts": timestamp, "k": format!("k{delta}"), "v": format!("v{delta}"), "producer": [-1, -1]})
        });
        let copied = target.log(topic).records()?;
        ensure!(expected.eq(copied.iter().cloned()), "{topic} is {}", json!(copied));
    }
    target.run("mirror verify old --from-config old.properties --topic format-* --topic orders")?;
    target.run("mirror promote old --topic format-* --topic orders --execute")?;
    ensure!(target.log("format-0").write("moved")? == 24, "the promotion has taken offsets");
    Ok(())
}

/// Kafka 4.4, which also restarts.
pub(super) fn current(lab: &Lab) -> Result<()> {
    let (mut kafka, source) = lab.start(lab.kafka("source")?)?;
    let (mut server, target) = lab.start(lab.milena("target"))?;
    let compacted = [compact(source, "compacted")?, compact(source, "once-compacted")?];
    source.run("kafka-configs --alter --topic once-compacted --add-config cleanup.policy=delete")?;
    poll("the new policy", || source.run("topic describe once-compacted"), |text| text.contains("delete"))?;
    target.mirror(source.addr)?;
    compacted.iter().try_for_each(|log| log.await_copy(target))?;
    let skipped =
        || Ok(Vec::from_iter(items(&target.describe("old")?["topics"]).iter().map(|it| int(&it["skipped_offsets"]))));
    poll("a skipped offset only in the topic without compaction", skipped, |counts| *counts == [0, 1])?;
    follow_changes(source, target, &mut server)?;

    kafka.stop()?;
    kafka.start()?;
    source.log("orders").write("restarted")?;
    source.log("orders").await_copy(target)?;
    target.run("mirror verify old --topic *compacted --topic orders")?;
    target.run("mirror promote old --topic *compacted --topic orders --execute")?;
    target.log("once-compacted").write("moved")?;
    target.expect_values("once-compacted", "first twice last moved")
}

/// Creates a topic in which Kafka's cleaner has removed offset 1.
fn compact<'a>(source: Site<'a>, topic: &'a str) -> Result<Log<'a>> {
    let log = source.create(topic, "-c cleanup.policy=compact -c segment.ms=1000 -c min.cleanable.dirty.ratio=0")?;
    let start = now()? - 60_000;
    // Each timestamp rolls the segment.
    for (index, word) in (0..).zip(["first", "twice", "twice", "last"]) {
        log.append(&Batch { base_timestamp: start + index * 2000, ..batch(word)? }, None)?;
    }
    let offsets = || Ok(Vec::from_iter(log.records()?.iter().map(|record| int(&record["o"]))));
    poll("the cleaner", offsets, |offsets| *offsets == [0, 2, 3])?;
    Ok(log)
}

/// The target follows new topics, partitions, configs, offsets and log starts, and halts for a re-created topic.
fn follow_changes(source: Site<'_>, target: Site<'_>, server: &mut Server) -> Result<()> {
    let orders = source.create("orders", "")?;
    orders.write_variety()?;
    orders.await_copy(target)?;
    source.run("topic alter orders --partitions 2")?;
    let added = Log { partition: 1, ..orders };
    added.write("added")?;
    added.await_copy(target)?;
    source.run("kafka-configs --alter --topic orders --add-config retention.ms=123456789")?;
    target.await_output("topic describe orders -o json", "123456789")?;
    source.run("topic delete-records orders:0:4")?;
    orders.await_copy(target)?;
    source.run("group reset billing --topic orders:0 --to 7 --execute")?;
    target.await_complete()?;
    target.expect_offset("billing", "orders", 7)?;

    source.create("again", "")?.write("a b")?;
    source.log("again").await_copy(target)?;
    server.stop()?;
    source.recreate("again")?.write("x y z")?;
    server.start()?;
    target.await_halt("again")?;
    target.expect_values("again", "a b")
}
