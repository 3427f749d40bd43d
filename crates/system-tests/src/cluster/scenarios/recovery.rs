//! Followers whose log does not simply continue in the leader's.

use anyhow::{Result, ensure};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::history::{Anomaly, Entry, Violations};
use milena_testkit::wait::wait_for;

use super::stage::{Stage, leaders};
use crate::cluster::logs::{self, ReplicaLog};
use crate::cluster::requests::{self, EARLIEST, Replica, TIMESTAMP};

/// A follower whose log ends below the leader's start, and a new one, both start again at the leader's log start.
pub(super) fn out_of_range(stage: &mut Stage<'_>) -> Result<String> {
    const START: i64 = 7;
    let topic = &stage.topic.clone();
    stage.create_topic(topic, &[&[1, 3], &[2, 3]], &[])?;
    leaders(topic).iter().try_for_each(|leader| leader.write(&stage.cluster, "before").map(drop))?;
    stage.cluster.node_mut(3).pause()?;
    for leader in leaders(topic) {
        (1..10).try_for_each(|number| leader.write(&stage.cluster, &number.to_string()).map(drop))?;
        // The request times out, but the leader's log start offset moves at once.
        leader.delete_records(&stage.cluster, START, 1)?;
    }
    stage.cluster.node_mut(3).resume()?;
    stage.move_to(topic, &[&[2, 1, 3], &[1, 2, 3]])?;
    stage.expect_identical_replicas(topic, START)?;
    for (partition, broker) in [2, 1].into_iter().enumerate() {
        let start = Replica { broker, topic, partition }.list_offset(&stage.cluster, EARLIEST)?;
        ensure!(start == START, "the new replica on broker {broker} starts at {start}");
        let first = ReplicaLog::read(&stage.cluster, 3, topic, partition)?.records()?[0].0;
        ensure!(first == START, "the follower that fell behind still holds offset {first}");
    }
    Ok(String::new())
}

/// A new follower copies a compacted log, with gaps between and within its batches, and serves it as the leader.
pub(super) fn compaction(stage: &mut Stage<'_>) -> Result<String> {
    const BATCHES: i64 = 10;
    let (cluster, topic) = (&stage.cluster, stage.topic.as_str());
    let configs = [("cleanup.policy", "compact"), ("segment.ms", "100"), ("min.cleanable.dirty.ratio", "0")];
    stage.create_topic(topic, &[&[1], &[2]], &configs)?;
    for leader in leaders(topic) {
        for number in 0..BATCHES {
            // The timestamps make each batch roll the segment. Only odd batches have a key that no later one has.
            let key = if number % 2 == 1 { format!("key-{number}") } else { "overwritten".to_owned() };
            let records =
                vec![Record::text(0, 0, &key, &number.to_string()), Record::text(1, 0, "overwritten", "last")];
            leader.write_batch(cluster, &Batch::new(TIMESTAMP + 1000 * number, records))?;
        }
        leader
            .write_batch(cluster, &Batch { base_timestamp: TIMESTAMP + 1000 * BATCHES, ..requests::batch("active") })?;
    }
    let expect_compacted = |replica: &Replica<'_>| {
        let records = ReplicaLog::read(cluster, replica.broker, topic, replica.partition)?.records()?;
        let offsets: Vec<_> = records.iter().map(|(offset, _)| *offset).collect();
        ensure!(offsets == [2, 6, 10, 14, 18, 19, 20], "{replica:?} holds {offsets:?}");
        Ok(())
    };
    wait_for("compaction", || leaders(topic).iter().try_for_each(expect_compacted))?;
    stage.move_to(topic, &[&[2, 1], &[1, 2]])?;
    wait_for("identical replicas", || stage.expect_identical_replicas(topic, 0))?;
    for leader in [Replica { broker: 2, topic, partition: 0 }, Replica { broker: 1, topic, partition: 1 }] {
        let response = leader.fetch(cluster, 4)?;
        ensure!(requests::values(&response)?.first().is_some_and(|value| value == "3"), "{leader:?}: {response}");
        ensure!(leader.write(cluster, "next")? == 2 * BATCHES + 1, "{leader:?} does not continue after the last batch");
    }
    Ok(String::new())
}

/// After an unclean election, the old leader truncates the records that the new one lacks. They were acknowledged, so
/// this is also a fault in a real cluster that the checker must find.
pub(super) fn divergence(stage: &mut Stage<'_>) -> Result<String> {
    for (old, new) in [(1, 2), (2, 1)] {
        let topic = &format!("{}-from-{old}", stage.topic);
        let mut history = Vec::new();
        let mut write = |stage: &Stage<'_>, broker| {
            let value = format!("test:0:{}", history.len());
            let offset = Replica { broker, topic, partition: 0 }.write(&stage.cluster, &value)?;
            history.push(Entry::parse(&format!("test ack 0 {offset} {value}"))?);
            anyhow::Ok(())
        };
        stage.create_topic(topic, &[&[old, new]], &[("unclean.leader.election.enable", "true")])?;
        write(stage, old)?;
        stage.expect_identical_replicas(topic, 0)?;
        stage.cluster.node_mut(new).pause()?;
        // The response to the follower's last fetch may carry this record, but no later one.
        write(stage, old)?;
        (0..3).try_for_each(|_| write(stage, old))?;
        stage.cluster.node_mut(old).pause()?;
        stage.cluster.node_mut(new).resume()?;
        stage.cluster.wait_for_partitions(topic, "an unclean election", |_, state| state.leader == new)?;
        Replica { broker: new, topic, partition: 0 }.wait_until_served(&stage.cluster)?;
        write(stage, new)?;
        stage.cluster.node_mut(old).resume()?;

        let violations = logs::check_history(&stage.cluster, topic, &history)?;
        let are_lost_writes = violations.iter().all(|(anomaly, _)| *anomaly == Anomaly::LostWrite);
        ensure!(are_lost_writes && (3..=4).contains(&violations.len()), Violations(violations));
        stage.cluster.wait_for_brokers()?;
    }
    Ok("the checker found the writes that the unclean elections lost".to_owned())
}
