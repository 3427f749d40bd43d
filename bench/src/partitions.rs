//! How long a cluster takes to create many partitions, to write to each, and to recover their leaders and ISRs.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::admin::{Admin, retry};
use crate::batch::{self, BatchSpec, Codec, Payload};
use crate::cli::{ManyTopics, Target};
use crate::messages;
use crate::metadata::Partition;
use crate::report::{self, Meter};

/// A controller rejects a request that needs more than 10,000 records, so the partitions are split into topics.
const TOPIC_PARTITIONS: u32 = 1000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The names and the partition counts.
fn list(ManyTopics { partitions, prefix }: &ManyTopics) -> Vec<(String, u32)> {
    let prefix = prefix.clone().unwrap_or_else(|| format!("kbench-{}", std::process::id()));
    let topic = |first| (format!("{prefix}-{first}"), TOPIC_PARTITIONS.min(partitions - first));
    (0..*partitions).step_by(TOPIC_PARTITIONS as usize).map(topic).collect()
}

/// Creates topics and measures until each partition's leader serves a Fetch.
pub(crate) fn create(target: &Target, args: &ManyTopics) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let fetch_version = admin.versions(false)?.fetch;
    let topics = list(args);
    let meter = Meter::start(&target.pid)?;
    let started = Instant::now();
    for (name, count) in &topics {
        ensure!(admin.request_topic(name, *count, target.replicas, &[])?, "topic {name} already exists");
    }
    let accepted_s = started.elapsed().as_secs_f64();
    for (name, count) in &topics {
        let topic = admin.find_topic(name, Some(*count))?;
        admin.wait_for_leader(fetch_version, &topic)?;
    }
    let served_s = started.elapsed().as_secs_f64();
    let mut report = report::usage(target, 0, &meter.stop()?);
    report["partitions"] = json!(args.partitions);
    report["accepted_s"] = json!(accepted_s);
    report["served_s"] = json!(served_s);
    Ok(report)
}

/// Writes the first record of each partition, with acks=all.
pub(crate) fn touch(target: &Target, args: &ManyTopics) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let version = admin.versions(false)?.produce;
    let spec = BatchSpec {
        record_bytes: 100,
        batch_bytes: 0,
        records: Some(1),
        codec: Codec::None,
        payload: Payload::Random,
        keys: None,
    };
    let batch = batch::build(&spec, 1)?.bytes;
    let meter = Meter::start(&target.pid)?;
    let mut written = 0;
    for (name, count) in list(args) {
        let topic = admin.find_topic(&name, Some(count))?;
        for (leader, partitions) in topic.by_leader(0..count) {
            let batches = Vec::from_iter(partitions.into_iter().map(|partition| (partition, &batch[..])));
            let reply = admin.call_at(leader, messages::produce(version, &topic, -1, None, &batches).bytes)?;
            messages::read_produce(admin.open(&reply)?, version, |_, offset| {
                written += u32::from(offset == 0);
                Ok(())
            })?;
        }
    }
    ensure!(written == args.partitions, "only {written} records got the offset 0");
    Ok(report::usage(target, 0, &meter.stop()?))
}

/// Waits until the metadata shows full ISRs, or else leaders other than the broker `without`.
pub(crate) fn settle(target: &Target, args: &ManyTopics, without: Option<i32>) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let is_settled = |it: &&Partition| it.leader.is_some() && without.map_or(it.in_sync, |id| it.leader != Some(id));
    let meter = Meter::start(&target.pid)?;
    for (name, count) in list(args) {
        retry(POLL_INTERVAL, || {
            let settled = admin.metadata(Some(&name))?.partitions.iter().filter(is_settled).count();
            ensure!(settled == count as usize, "only {settled} partitions of {name} have settled");
            Ok(())
        })?;
    }
    Ok(report::usage(target, 0, &meter.stop()?))
}
