//! The cost of 100 topic policies with 100 patterns each, among 100,000 partitions.

use crate::cluster::Cluster;
use crate::{Step, measure};

/// Topics, and partitions per topic.
const SIZES: [(i32, i32); 3] = [(1000, 100), (10_000, 10), (100_000, 1)];

const STEPS: [(&str, Step); 4] = [
    ("create the first topic", |cluster| create_topics(cluster, 1)),
    ("create 100 topics", |cluster| create_topics(cluster, 100)),
    ("raise a default", |cluster| cluster.set_defaults(&[("log.retention.ms".into(), "-1".into())])),
    // The worst case: a policy would refuse it, but none of the topics is protected.
    ("lower a default", |cluster| cluster.set_defaults(&[("log.retention.ms".into(), "5000".into())])),
];

fn create_topics(cluster: &mut Cluster, count: usize) {
    let existing = cluster.committed.image.topics().len();
    for number in existing..existing + count {
        cluster.create_topic(&format!("topic-{number}"), 1);
    }
}

/// Each topic has up to three of them.
fn add_policies(cluster: &mut Cluster) {
    let mut keys = Vec::new();
    for policy in 0..100 {
        let others = (2..100).map(|pattern| format!("team-{policy}.app-{pattern}.*"));
        let own = [format!("topic-{policy}*"), format!("*{policy:02}")].into_iter().filter(|_| policy > 0);
        let settings = [
            ("topics", &*Vec::from_iter(own.chain(others)).join(",")),
            ("protect", if policy == 0 { "true" } else { "false" }),
            ("min.replication.factor", "3"),
            ("max.total.partitions", "1000000"),
            ("config.retention.ms", "1000.."),
        ];
        keys.extend(settings.map(|(setting, value)| (format!("milena.policy.{policy}.{setting}"), value.to_owned())));
    }
    cluster.set_defaults(&keys);
}

pub(crate) fn print_costs() {
    for (topics, width) in SIZES {
        let mut cluster = Cluster::new(20, topics, width);
        let without = STEPS.map(|(_, step)| measure(&mut cluster, step).cpu);
        println!("100 policies, {topics} topics of {width} partitions:");
        println!("  {:<23}{:>9.1?} CPU", "set the policies", measure(&mut cluster, add_policies).cpu);
        for ((name, step), without) in STEPS.into_iter().zip(without) {
            println!("  {name:<23}{:>9.1?} CPU, {without:>9.1?} without policies", measure(&mut cluster, step).cpu);
        }
    }
}
