//! Random requests, whose effects are read from the configs that each broker would run with.

use milena_config::broker::DynamicConfig;
use milena_config::{Overrides, TopicConfig};
use milena_metadata::ConfigResource;

use super::*;

const POLICIES: &str = "p.topics=a p.protect=true q.topics=b* q.config.retention.ms=20..30 q.config.cleanup.policy=delete \
                        q.min.replication.factor=2 q.max.partitions=3 q.max.total.partitions=4";
const TOPICS: [&str; 3] = ["a", "b1", "b2"];
const RESOURCES: [&str; 6] = ["a", "a", "b1", "@", "@1", "@2"];

fn pick<T: Copy>(rng: &mut SimRng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

fn random_edit(rng: &mut SimRng, resource: &str) -> String {
    let prefix = if resource.starts_with('@') { "log." } else { "" };
    let key = pick(rng, &["retention.ms", "retention.ms", "retention.bytes", "cleanup.policy"]);
    let operations: &[&str] = match key {
        "cleanup.policy" => &["", "=", "=compact", "=delete", "+=compact", "+=delete", "-=compact", "-=delete"],
        _ => &["", "", "", "=-1", "=0", "=10", "=20", "=30", "=40", "=never"],
    };
    format!("{prefix}{key}{}", pick(rng, operations))
}

fn send_random(cluster: &mut Cluster, rng: &mut SimRng) -> Vec<ErrorCode> {
    let topic = pick(rng, &TOPICS);
    let count = pick(rng, &[1, 2, 3, 4]);
    let names = [(); 3].map(|()| pick(rng, &RESOURCES));
    let edits = names.map(|name| random_edit(rng, name));
    match rng.below(10) {
        0 => vec![cluster.remove(Some(topic), Uuid::ZERO).code],
        1 => {
            let configs = pick(rng, &["", "retention.ms=20 cleanup.policy=delete"]);
            cluster.create_all(&TOPICS.map(|name| new_topic(name, count, pick(rng, &[-1, 2, 2]), configs)))
        }
        2 => cluster.grow_all(&TOPICS.map(|name| (name, count))),
        3 => vec![cluster.move_first(topic, pick(rng, &[None, Some(&[1][..]), Some(&[2]), Some(&[2, 1])]))],
        4 if names[0] == "@" => vec![cluster.replace_configs("@", &format!("min.insync.replicas=1 {}", edits[0]))],
        4 => vec![cluster.replace_configs(names[0], &edits[0])],
        _ => cluster.edit_configs(&[0, 1, 2].map(|index| (names[index], &*edits[index]))),
    }
}

/// Figures that must never rise: how much the protected topic deletes, and how far the others are out of bounds.
fn harms(image: &Image, statics: &BrokerConfig) -> BTreeMap<String, i64> {
    let overrides = |resource| image.configs().get(&resource).map_or_else(Overrides::new, |it| Overrides::clone(it));
    let limit = |value: i64| if value < 0 { i64::MAX } else { value };
    let mut harms = BTreeMap::new();

    for id in [1, 2] {
        let broker = overrides(ConfigResource::broker(BrokerId(id)));
        let (broker, _) =
            statics.with_dynamic(DynamicConfig { broker, default: overrides(ConfigResource::default_broker()) });
        for topic in image.topics().iter() {
            let config = TopicConfig::new(&broker, &overrides(ConfigResource::topic(&topic.name)));
            let mut add = |what: &str, harm: i64| harms.insert(format!("{} on {id}: {what}", topic.name), harm.max(0));
            add("compacts", config.cleanup_policy.compact.into());
            if &*topic.name == "a" {
                add("deletes", config.cleanup_policy.delete.into());
                add("time", i64::MAX - limit(config.retention_ms));
                add("size", i64::MAX - limit(config.retention_bytes));
            } else {
                let first = topic.partition(0).unwrap();
                add("too short", 20 - limit(config.retention_ms));
                add("too long", limit(config.retention_ms) - 30);
                add("partitions", topic.partitions.len() as i64 - 3);
                add("replicas", 2 - (first.replicas.len() - first.adding_replicas.len()) as i64);
            }
        }
    }

    let total: usize = image.topics().iter_from("b").map(|topic| topic.partitions.len()).sum();
    harms.insert("total".to_owned(), (total as i64 - 4).max(0));
    harms
}

#[test]
fn no_sequence_of_requests_weakens_a_protected_topic_or_worsens_a_violation() {
    let statics = config("");
    let mut codes = Vec::new();
    for seed in 0..12 {
        let mut rng = SimRng::new(seed);
        let mut cluster = Cluster::with_brokers(2);
        cluster.create_all(&[new_topic("b1", 1, 2, "")]);
        for _ in 0..8 {
            send_random(&mut cluster, &mut rng);
        }
        cluster.create_all(&[new_topic("a", 1, 2, "")]);
        cluster.set_policies(POLICIES);

        let mut before = harms(&cluster.committed.image, &statics);
        for step in 0..30 {
            codes.extend(send_random(&mut cluster, &mut rng));
            assert!(cluster.committed.image.topics().get("a").is_some(), "seed {seed}, step {step}");

            let after = harms(&cluster.committed.image, &statics);
            for (what, harm) in &after {
                assert!(harm <= before.get(what).unwrap_or(&0), "seed {seed}, step {step}: {what}");
            }
            before = after;
        }
    }

    for code in [OK, REFUSED] {
        assert!(codes.iter().filter(|it| **it == code).count() > 100, "few requests ended with {code}");
    }
}
