//! `--generate`: proposes an assignment that spreads replicas over brokers, and over racks if every broker has one.

use std::collections::{BTreeMap, BTreeSet};

use milena_cli::output::print;
use milena_client::Admin;
use milena_client::admin::TopicPartition;

use super::super::json::JsonFile;
use super::plan::{self, duplicates};
use super::{Assignment, JavaException, ToolError, assignment_of, java, log_dirs};

/// The rack of each broker, sorted by broker id.
type Brokers = BTreeMap<i32, Option<String>>;

/// Prints the current and the proposed assignment of the topics in a file.
pub(crate) async fn generate(admin: &Admin, file: &JsonFile, brokers: &str, racks: bool) -> Result<(), ToolError> {
    let target = broker_list(brokers)?;
    let topics = topics(file)?;
    let current = assignment_of(admin, &topics).await?;
    let cluster = admin.describe_cluster().await?;
    let chosen = cluster.brokers.into_iter().filter(|broker| target.contains(&broker.id));
    let chosen: Brokers = chosen.map(|broker| (broker.id, broker.rack.filter(|_| racks))).collect();
    let without = chosen.values().filter(|rack| rack.is_none()).count();
    if racks && without != 0 && without != chosen.len() {
        let message = "Not all brokers have rack information. Add --disable-rack-aware in command line to make replica \
            assignment without rack information.";
        return Err(JavaException::new(java::TOOL_OPERATION, message).into());
    }
    let mut proposed = Assignment::new();
    let mut by_topic = BTreeMap::<&str, Vec<&Vec<i32>>>::new();
    for (partition, replicas) in &current {
        by_topic.entry(&partition.topic).or_default().push(replicas);
    }
    for (topic, partitions) in by_topic {
        let placed =
            assign_replicas(&chosen, partitions.len(), partitions[0].len(), |bound| fastrand::usize(..bound.max(1)))?;
        proposed.extend((0..).zip(placed).map(|(index, replicas)| (TopicPartition::new(topic, index), replicas)));
    }
    print(&format!(
        "Current partition replica assignment\n{}\n\n",
        plan::json(&current, &log_dirs::current_dirs(admin, &current).await?)
    ));
    print(&format!("Proposed partition reassignment configuration\n{}\n", plan::json(&proposed, &Default::default())));
    Ok(())
}

fn broker_list(text: &str) -> Result<Vec<i32>, JavaException> {
    let parse = |text: &str| {
        let message = || format!("For input string: \"{text}\"");
        text.parse().map_err(|_| JavaException::new(java::NUMBER_FORMAT, message()))
    };
    let brokers = text.split(',').map(parse).collect::<Result<Vec<i32>, _>>()?;
    let duplicates = Vec::from_iter(duplicates(&brokers));
    if duplicates.is_empty() {
        return Ok(brokers);
    }
    Err(JavaException::new(
        java::TOOL_COMMAND_FAILED,
        format!("Broker list contains duplicate entries: {duplicates:?}"),
    ))
}

fn topics(file: &JsonFile) -> Result<Vec<String>, JavaException> {
    let file = file.root(|_| "The input string is not a valid JSON".to_owned())?.object()?;
    file.check_version()?;
    let Some(listed) = file.get("topics") else { return Ok(Vec::new()) };
    let topics =
        listed.array()?.map(|entry| entry.object()?.require("topic")?.text()).collect::<Result<Vec<_>, _>>()?;
    let duplicates: Vec<&str> = duplicates(topics.iter().map(String::as_str)).into_iter().collect();
    if duplicates.is_empty() {
        return Ok(topics);
    }
    let message = format!("List of topics to reassign contains duplicate entries: [{}]", duplicates.join(", "));
    Err(listed.error(java::TOOL_COMMAND_FAILED, message))
}

/// Assigns the replicas of a topic. Leaders are placed round-robin, and the followers shift by one in each round. A
/// rack or broker is reused only after all others were used.
fn assign_replicas(
    brokers: &Brokers,
    partitions: usize,
    replicas: usize,
    random_below: fn(usize) -> usize,
) -> Result<Vec<Vec<i32>>, JavaException> {
    let ring = alternating(brokers);
    let count = ring.len();
    if replicas > count {
        let class = "org.apache.kafka.common.errors.InvalidReplicationFactorException";
        let message = match count {
            0 => "All brokers are currently fenced, or have all their log directories cordoned.".to_owned(),
            _ => format!(
                "The target replication factor of {replicas} cannot be reached because only {count} broker(s) are registered \
                 or some brokers have all their log directories cordoned."
            ),
        };
        return Err(JavaException::new(class, message));
    }
    let racks = brokers.values().collect::<BTreeSet<_>>();
    // Without racks, only the brokers have to differ.
    let racks = if racks.iter().any(|rack| rack.is_none()) { 1 } else { racks.len() };
    let start = random_below(count);
    let mut shift = random_below(count);
    let mut placed = Vec::with_capacity(partitions);
    for partition in 0..partitions {
        if partition > 0 && partition % count == 0 {
            shift += 1;
        }
        let first = (partition + start) % count;
        let mut chosen = vec![ring[first]];
        let mut candidates = (0..).map(|step| ring[follower(first, shift * racks, step, count)]);
        while chosen.len() < replicas {
            let candidate = candidates.next().expect("the range is infinite");
            let in_racks = chosen.iter().map(|broker| &brokers[broker]).collect::<BTreeSet<_>>();
            let fits_rack = racks == 1 || in_racks.len() == racks || !in_racks.contains(&brokers[&candidate]);
            if fits_rack && !chosen.contains(&candidate) {
                chosen.push(candidate);
            }
        }
        placed.push(chosen);
    }
    Ok(placed)
}

/// The index in the broker ring of a follower replica.
fn follower(first: usize, shift: usize, step: usize, count: usize) -> usize {
    let distance = if count > 1 { 1 + (shift + step) % (count - 1) } else { 0 };
    (first + distance) % count
}

/// Orders the brokers by taking one from each rack in turn.
fn alternating(brokers: &Brokers) -> Vec<i32> {
    let mut racks = BTreeMap::<&Option<String>, Vec<i32>>::new();
    for (broker, rack) in brokers {
        racks.entry(rack).or_default().push(*broker);
    }
    let largest_rack = racks.values().map(Vec::len).max().unwrap_or(0);
    (0..largest_rack).flat_map(|round| racks.values().filter_map(move |rack| rack.get(round).copied())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(racks: &[(i32, &str)]) -> Brokers {
        racks.iter().map(|(id, rack)| (*id, (!rack.is_empty()).then(|| (*rack).to_owned()))).collect()
    }

    #[test]
    fn leaders_are_assigned_round_robin_and_followers_shift() {
        let three = brokers(&[(1, ""), (2, ""), (3, "")]);
        let placed = assign_replicas(&three, 4, 2, |_| 0).unwrap();
        assert_eq!(placed, [vec![1, 2], vec![2, 3], vec![3, 1], vec![1, 3]]);
        let message = assign_replicas(&three, 1, 4, |_| 0).unwrap_err().message;
        assert!(message.starts_with("The target replication factor of 4 cannot be reached because only 3 broker(s)"));
    }

    #[test]
    fn a_rack_is_reused_only_after_all_others() {
        let four = brokers(&[(1, "a"), (2, "a"), (3, "b"), (4, "b")]);
        assert_eq!(alternating(&four), [1, 3, 2, 4]);
        for replicas in assign_replicas(&four, 8, 2, |_| 0).unwrap() {
            assert_ne!(four[&replicas[0]], four[&replicas[1]], "{replicas:?}");
        }
        assert_eq!(assign_replicas(&four, 1, 4, |_| 0).unwrap()[0].len(), 4);
    }

    #[test]
    fn duplicate_brokers_and_topics_are_rejected() {
        let topics = |text| topics(&JsonFile::of(text));
        assert_eq!(broker_list("1,2,1").unwrap_err().message, "Broker list contains duplicate entries: [1]");
        assert_eq!(broker_list("1,x").unwrap_err().message, "For input string: \"x\"");
        assert_eq!(topics("x").unwrap_err().message, "The input string is not a valid JSON");
        let duplicates = r#"{"topics":[{"topic":"t"},{"topic":"t"}]}"#;
        assert_eq!(
            topics(duplicates).unwrap_err().message,
            "List of topics to reassign contains duplicate entries: [t]"
        );
    }
}
