//! `kbench catch-up`: the cost of filling empty replicas. It adds a replica to each partition of a topic, measures until
//! all of them are in the ISR, checks their size and removes them again.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::admin::{self, Admin};
use crate::cli::Target;
use crate::messages::{self, Topic, api};
use crate::metadata::Metadata;
use crate::report::{self, Meter};
use crate::wire::{Put, Reader};

/// The brokers pay for each poll, so polls are rare.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs it.
pub(crate) fn catch_up(target: &Target, name: &str) -> Result<Value> {
    let mut admin = Admin::connect(target.addr)?;
    let topic = admin.find_topic(name, None)?;
    let metadata = admin.metadata(Some(name))?;
    let brokers: Vec<i32> = metadata.brokers.keys().copied().collect();
    let original: Vec<_> = metadata.partitions.iter().map(|partition| partition.replicas.clone()).collect();
    ensure!(original.iter().all(|replicas| replicas.len() == 1), "{name} must have one replica of each partition");
    let extended = original.iter().map(|replicas| Some(vec![replicas[0], next_broker(&brokers, replicas[0])?]));
    let extended: Vec<_> = extended.collect::<Option<_>>().context("the cluster needs a second broker")?;
    let bytes = stored_bytes(&mut admin, &metadata, target, &topic)?;
    // The writeback of an earlier fill must not fall into the window. A test must not wait for the whole disk.
    if !cfg!(test) {
        rustix::fs::sync();
    }

    let meter = Meter::start(&target.pid)?;
    reassign(&mut admin, name, &extended)?;
    let measured = meter.stop()?;

    let copied = stored_bytes(&mut admin, &metadata, target, &topic)?.saturating_sub(bytes);
    ensure!(copied == bytes, "the new replicas have {copied} bytes, and their leaders {bytes}");
    reassign(&mut admin, name, &original)?;
    admin::retry(POLL_INTERVAL, || {
        let left = stored_bytes(&mut admin, &metadata, target, &topic)?;
        ensure!(left == bytes, "the removed replicas still exist: {name} has {left} bytes instead of {bytes}");
        Ok(())
    })?;
    Ok(report::usage(target, bytes, &measured))
}

/// The broker that follows `leader` in a ring of the sorted `brokers`.
fn next_broker(brokers: &[i32], leader: i32) -> Option<i32> {
    brokers.iter().copied().filter(|&id| id != leader).min_by_key(|&id| (id < leader, id))
}

/// Assigns the partitions to these replicas, and waits until all of them are in the ISR.
fn reassign(admin: &mut Admin, name: &str, assignment: &[Vec<i32>]) -> Result<()> {
    let reply = admin.call(alter_reassignments(name, assignment))?;
    check_reassignments(admin.open(&reply)?)?;
    admin::retry(POLL_INTERVAL, || {
        let partitions = admin.metadata(Some(name))?.partitions;
        let done = partitions.iter().zip(assignment).filter(|(now, wanted)| now.in_sync && now.replicas == **wanted);
        let done = done.count();
        ensure!(done == assignment.len(), "only {done} of {} partitions are reassigned", assignment.len());
        Ok(())
    })
}

/// AlterPartitionReassignments 0.
fn alter_reassignments(name: &str, assignment: &[Vec<i32>]) -> Vec<u8> {
    messages::frame(api::ALTER_PARTITION_REASSIGNMENTS, 0, |out| {
        out.i32(30_000); // timeout, ms
        out.compact_len(1);
        out.compact_str(name);
        out.compact_len(assignment.len());
        for (partition, replicas) in (0..).zip(assignment) {
            out.i32(partition);
            out.compact_len(replicas.len());
            replicas.iter().for_each(|&broker| out.i32(broker));
            out.no_tags();
        }
        out.no_tags();
        out.no_tags();
    })
}

/// Fails on any error in an AlterPartitionReassignments 0 response for one topic.
fn check_reassignments(mut reader: Reader<'_>) -> Result<()> {
    reader.i32()?; // throttle, ms
    messages::check_code(reader.i16()?, "AlterPartitionReassignments")?;
    reader.compact_str()?; // error message
    ensure!(reader.compact_len()? == Some(1), "AlterPartitionReassignments returned the wrong number of topics");
    reader.compact_str()?;
    for _ in 0..reader.compact_len()?.unwrap_or(0) {
        let (partition, code, message) = (reader.i32()?, reader.i16()?, reader.compact_str()?);
        ensure!(code == 0, "reassigning partition {partition}: error code {code} {message}");
        reader.skip_tags()?;
    }
    Ok(())
}

/// The size of all replicas of a topic on all brokers, in bytes.
fn stored_bytes(admin: &mut Admin, metadata: &Metadata, target: &Target, topic: &Topic) -> Result<u64> {
    let request = messages::frame(api::DESCRIBE_LOG_DIRS, 2, |out| {
        out.compact_len(1);
        out.compact_str(&topic.name);
        out.compact_len(topic.partitions as usize);
        (0..topic.partitions).for_each(|partition| out.i32(partition as i32));
        out.no_tags();
        out.no_tags();
    });
    let mut bytes = 0;
    for &broker in metadata.brokers.keys() {
        let reply = admin.call_at(metadata.address(broker, target.addr)?, request.clone())?;
        bytes += read_log_dirs(admin.open(&reply)?)?;
    }
    Ok(bytes)
}

/// The sum of the sizes in a DescribeLogDirs 2 response.
fn read_log_dirs(mut reader: Reader<'_>) -> Result<u64> {
    let mut bytes = 0;
    reader.i32()?; // throttle, ms
    for _ in 0..reader.compact_len()?.unwrap_or(0) {
        messages::check_code(reader.i16()?, "DescribeLogDirs")?;
        reader.compact_str()?; // directory
        for _ in 0..reader.compact_len()?.unwrap_or(0) {
            reader.compact_str()?; // topic
            for _ in 0..reader.compact_len()?.unwrap_or(0) {
                reader.i32()?; // partition
                bytes += u64::try_from(reader.i64()?)?;
                reader.i64()?; // offset lag
                reader.i8()?; // future replica
                reader.skip_tags()?;
            }
            reader.skip_tags()?;
        }
        reader.skip_tags()?;
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broker_copies_from_a_different_leader() {
        assert_eq!([1, 2, 5].map(|leader| next_broker(&[1, 2, 5], leader)), [Some(2), Some(5), Some(1)]);
        assert_eq!(next_broker(&[1], 1), None);
    }
}
