//! Times the rebalance planner on 100 brokers: `cargo run --release -p milena-operations --example plan [PARTITIONS]`.

use std::time::Instant;

use milena_client::admin::TopicPartition;
use milena_operations::rebalance::{Brokers, Goal, Measure, Sizes, plan};
use milena_operations::throttle::Assignment;

const BROKERS: i32 = 100;
const TOPIC_PARTITIONS: i32 = 100;
const BY_COUNT: Goal = Goal::Balance { min_replicas: 1, by: Measure::Count };

/// The name, the brokers that have replicas, the racks, and the goal.
const CASES: [(&str, i32, i32, Goal); 5] = [
    ("add 12 brokers", 88, 4, BY_COUNT),
    ("add 12 brokers, by bytes", 88, 4, Goal::Balance { min_replicas: 1, by: Measure::Bytes }),
    ("add 10 brokers to 3 racks", 90, 3, BY_COUNT),
    ("add 48 brokers", 52, 4, BY_COUNT),
    ("remove a broker", 100, 4, Goal::Drain { broker: 0, may_reduce: false }),
];

/// Three replicas on random brokers of consecutive racks. A broker's rack is its id modulo `racks`.
fn assignment(partitions: i32, used: i32, racks: i32, rng: &mut fastrand::Rng) -> Assignment {
    let place = |number| {
        let name = TopicPartition::new(format!("topic-{}", number / TOPIC_PARTITIONS), number % TOPIC_PARTITIONS);
        (name, (0..3).map(|step| rng.i32(0..used / racks) * racks + (number + step) % racks).collect())
    };
    (0..partitions).map(place).collect()
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let partitions = std::env::args().nth(1).map_or(Ok(1_000_000), |count| count.parse())?;
    for (name, used, racks, goal) in CASES {
        let mut rng = fastrand::Rng::with_seed(1);
        let current = assignment(partitions, used, racks, &mut rng);
        let sizes: Sizes = current.keys().map(|name| (name.clone(), 1 << rng.u32(20..33))).collect();
        let racks = (0..BROKERS).map(|id| (id, format!("rack-{}", id % racks))).collect();
        let brokers = Brokers { available: (0..BROKERS).collect(), racks, ..Brokers::default() };
        let started = Instant::now();
        let changed = plan(&current, &brokers, goal, &sizes)?.len();
        println!("{name:<27}{changed:>8} of {partitions} partitions change {:>8.2?}", started.elapsed());
    }
    Ok(())
}
