//! Measures one controller with up to 200 simulated brokers and 1,000,000 partitions:
//! `cargo run --release -p milena-controller --example scale`. With `-- policies`, it measures topic policies.

mod cluster;
mod policies;

use std::alloc::System;
use std::time::Duration;

use cluster::{Cluster, FIRST_BROKER, cpu_time};
use milena_controller::Event;
use milena_metadata::{Image, ImageBuilder};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Brokers, topics, and partitions per topic.
const SIZES: [(i32, i32, i32); 7] = [
    (100, 10_000, 100),
    (200, 100, 100),
    (200, 1000, 100),
    (200, 10_000, 100),
    (20, 1000, 100),
    (200, 1, 1_000_000),
    (200, 100_000, 10),
];

type Step = fn(&mut Cluster);

/// What happens to a cluster, in order.
const STEPS: [(&str, Step); 5] = [
    ("fence", |cluster| cluster.heartbeat(FIRST_BROKER, |request| request.want_fence = true)),
    ("take over", |cluster| {
        cluster.step(Event::LeadershipLost);
        cluster.step(Event::LeadershipGained);
    }),
    ("unclean registration", |cluster| cluster.register(FIRST_BROKER, 2)),
    ("unfence", |cluster| cluster.heartbeat(FIRST_BROKER, |_| {})),
    ("controlled shutdown", |cluster| cluster.heartbeat(FIRST_BROKER + 1, |request| request.want_shut_down = true)),
];

/// The steps that are not about one broker.
const LATER_STEPS: [(&str, Step); 4] = [
    ("create 20 topics", |cluster| (0..20).for_each(|n| cluster.create_topic(&format!("new-{n}"), 100))),
    ("delete 20 topics", |cluster| (0..20).for_each(|n| cluster.delete_topic(&format!("new-{n}")))),
    ("replay a snapshot", replay_snapshot),
    ("lose a rack", |cluster| {
        println!("  new leaders for a rack after {:.1?} of CPU", cluster.lose_rack_of(FIRST_BROKER + 2))
    }),
];

struct Cost {
    records: i64,
    cpu: Duration,
    allocated_bytes: usize,
}

fn measure(cluster: &mut Cluster, step: Step) -> Cost {
    cluster.replay_cpu = Duration::ZERO;
    let (offset, region, start) = (cluster.committed.high_watermark, Region::new(ALLOCATOR), cpu_time());
    step(cluster);
    let records = cluster.committed.high_watermark.0 - offset.0;
    Cost { records, cpu: cpu_time() - start, allocated_bytes: region.change().bytes_allocated }
}

/// Rebuilds the image from its records, as a node does at startup.
fn replay_snapshot(cluster: &mut Cluster) {
    let (image, mut builder) = (&cluster.committed.image, ImageBuilder::new(&Image::default()));
    image.records().try_for_each(|versioned| builder.replay(&versioned.record)).expect("a snapshot is consistent");
    cluster.committed.image = builder.finish(image.provenance()).expect("a snapshot is complete").0;
}

fn main() {
    if std::env::args().any(|argument| argument == "policies") {
        return policies::print_costs();
    }

    for (brokers, topics, width) in SIZES {
        let region = Region::new(ALLOCATOR);
        let mut cluster = Cluster::new(brokers, topics, width);
        let heap = region.change().bytes_allocated - region.change().bytes_deallocated;
        println!("{brokers} brokers, {topics} topics of {width} partitions: {:.1} MB of heap", heap as f64 / 1e6);
        for (name, step) in STEPS.into_iter().chain(LATER_STEPS) {
            let Cost { records, cpu, allocated_bytes } = measure(&mut cluster, step);
            let cpu = format!("{cpu:>9.1?} CPU, {:>9.1?} without the replay,", cpu - cluster.replay_cpu);
            println!("  {name:<21}{records:>7} records {cpu} {:>8} kB allocated", allocated_bytes / 1000);
        }
    }
}

/// Iterating over a topic's partitions allocates, and so does copying them, so both show in the allocated bytes.
#[test]
fn the_cost_of_a_step_does_not_grow_with_the_partitions_of_other_brokers() {
    use milena_protocol::messages::{PartitionRecord, TopicRecord};
    use milena_protocol::{MetadataRecord, Uuid};

    let _alone = ALONE.lock();
    // Adds partitions on a further broker: in topics of their own, and to the topic that the steps change.
    let costs = |others: i32| {
        let mut cluster = Cluster::new(4, 1, 8);
        let wide = cluster.committed.image.topics().get("topic-0").unwrap().id;
        let partition = |topic_id, partition_id| {
            PartitionRecord { topic_id, partition_id, replicas: vec![99].into(), leader: 99, ..Default::default() }
                .into()
        };
        let records = (0..others).flat_map(|n| -> [MetadataRecord<'_>; 3] {
            let topic_id = Uuid::from_bytes(i128::from(n + 1).to_le_bytes());
            [
                TopicRecord { name: n.to_string().into(), topic_id }.into(),
                partition(topic_id, 0),
                partition(wide, 8 + n),
            ]
        });
        cluster.committed.image = cluster.committed.image.apply(&Vec::from_iter(records)).unwrap().0;
        cluster.step(Event::Committed(cluster.committed.clone().into()));
        STEPS.map(|(name, step)| (name, measure(&mut cluster, step)))
    };
    let (small, large) = (costs(50), costs(5000));
    assert_eq!(small[0].1.records, 7);
    for ((name, small), (_, large)) in small.iter().zip(large) {
        assert_eq!(small.records, large.records, "{name}");
        // The trees are a few levels deeper. One pointer per partition would be 40 kB.
        let growth = large.allocated_bytes.saturating_sub(small.allocated_bytes);
        assert!(growth < 20_000, "{name} allocates {growth} bytes more");
    }
}

/// The allocator's counters are shared by all threads.
#[cfg(test)]
static ALONE: std::sync::Mutex<()> = std::sync::Mutex::new(());

#[test]
fn deleting_a_topic_does_not_copy_a_list_of_each_broker() {
    let _alone = ALONE.lock();
    let mut cluster = Cluster::new(48, 120, 48);
    let cost = measure(&mut cluster, |cluster| cluster.delete_topic("topic-0"));
    // A chunk of each broker's partitions, copied for both images, would double the bytes.
    assert!(cost.allocated_bytes < 120_000, "{} bytes", cost.allocated_bytes);
}
