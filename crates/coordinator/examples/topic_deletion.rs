//! Measures the deletion of a topic in one group coordinator with up to 100,000 groups and 1,000,000 offsets:
//! `cargo run --release -p milena-coordinator --example topic_deletion`.

use std::alloc::System;
use std::sync::Arc;
use std::time::Duration;

use milena_config::group_key::GroupKey;
use milena_coordinator::group::{GroupSettings, Groups, Metadata, Migration, Request, TopicInfo};
use milena_coordinator::{DeletedTopic, Input, Loader, Now, Records, Runtime, Ticket};
use milena_protocol::Uuid;
use milena_protocol::messages::{OffsetCommitKey, OffsetCommitValue};
use milena_records::{Batch, BatchMut, Compression};
use rustix::time::{ClockId, clock_gettime};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

const GROUPS_PER_TOPIC: usize = 10;
const PARTITIONS: i32 = 10;
const DELETIONS: usize = 21;
const MAX_BATCH_BYTES: usize = 1 << 20;

/// Offsets without topic ids need no metadata.
#[derive(Debug)]
struct NoMetadata;

impl Metadata for NoMetadata {
    fn version(&self) -> i64 {
        0
    }
    fn topic(&self, _: &str) -> Option<TopicInfo> {
        None
    }
    fn name(&self, _: Uuid) -> Option<String> {
        None
    }
    fn names(&self) -> Vec<String> {
        Vec::new()
    }
    fn assignors(&self) -> Vec<String> {
        Vec::new()
    }
    fn group_config(&self, _: &str, _: GroupKey<i64>) -> i64 {
        0
    }
    fn group_config_text(&self, _: &str, _: GroupKey<String>) -> String {
        String::new()
    }
}

/// A deletion uses none of the limits.
fn settings() -> GroupSettings {
    GroupSettings {
        min_session_timeout_ms: 0,
        max_session_timeout_ms: 0,
        max_size: 0,
        initial_rebalance_delay_ms: 0,
        offset_metadata_max_bytes: 0,
        offsets_retention_ms: 0,
        spare_offsets_retention_ms: 0,
        offsets_retention_check_interval_ms: 0,
        consumer_max_size: 0,
        share_max_size: 0,
        streams_max_size: 0,
        share_retry_interval_ms: 0,
        migration: Migration { upgrades: false, downgrades: false },
        metadata: Arc::new(NoMetadata),
    }
}

/// Replays the commits of groups that read one topic each.
fn load(groups: usize) -> Loader<Groups> {
    let mut loader = Loader::new(Groups::new(), MAX_BATCH_BYTES);
    for number in 0..groups {
        let group = format!("group-{number}");
        let topic = format!("topic-{}", number % (groups / GROUPS_PER_TOPIC));
        let mut records = Records::new(0, MAX_BATCH_BYTES);
        for partition in 0..PARTITIONS {
            let key = OffsetCommitKey { group: group.as_str().into(), topic: topic.as_str().into(), partition };
            records.put(&key, &OffsetCommitValue::default(), 4);
        }
        for batch in records.finish().expect("the records fit into a batch") {
            loader.replay(&Batch::parse(&batch).expect("it was just built")).expect("the records are valid");
        }
    }
    loader
}

/// The CPU time to find a topic's offsets, and to encode and apply their tombstones.
fn delete(runtime: &mut Runtime<Groups>, input: &mut Input<'_, GroupSettings>, name: String) -> Duration {
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative");
    let keys = runtime.engine().committed_keys();
    let end_offset = runtime.end_offset();
    let start = cpu_time();
    runtime.request(input, Ticket(0), Request::TopicsDeleted(&[DeletedTopic { name, id: Uuid::ONE }]));
    let batch = runtime.next_write().expect("the topic has offsets");
    BatchMut::parse(batch).expect("it was just built").set_base_offset(end_offset.0);
    runtime.written(input, Ok(()));
    assert_eq!(keys - runtime.engine().committed_keys(), GROUPS_PER_TOPIC * PARTITIONS as usize);
    cpu_time() - start
}

fn main() {
    let input = &mut Input {
        now: Now::default(),
        settings: &settings(),
        compression: Compression::None,
        max_batch_bytes: MAX_BATCH_BYTES,
        random: &mut |_| {},
    };
    for groups in [1000, 10_000, 100_000] {
        let region = Region::new(ALLOCATOR);
        let mut runtime = load(groups).finish(input);
        let heap = region.change().bytes_allocated - region.change().bytes_deallocated;
        let topics = (0..DELETIONS).map(|number| format!("topic-{}", number * groups / GROUPS_PER_TOPIC / DELETIONS));
        let mut times: Vec<_> = topics.map(|name| delete(&mut runtime, input, name)).collect();
        times.sort_unstable();
        println!("{groups} groups of {} bytes: {:.1?} CPU to delete a topic", heap / groups, times[DELETIONS / 2]);
    }
}
