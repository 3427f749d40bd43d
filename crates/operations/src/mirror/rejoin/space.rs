//! Checks that the leaders have space for the stranded records that they download. One that lacks it does not lead.

use std::collections::BTreeMap;

use indicatif::HumanBytes;
use milena_client::admin::LogDir;
use milena_client::{Admin, TopicPartition};

use super::PartitionPlan;
use crate::abbreviate;
use crate::recovery::Reports;

/// A sentence for each log directory that is too small. A broker that does not report its space adds none.
pub(super) async fn obstacles(target: &Admin, plans: &[PartitionPlan]) -> Vec<String> {
    let known = target.client().known();
    let mut by_leader = BTreeMap::<i32, BTreeMap<&TopicPartition, u64>>::new();
    for PartitionPlan { partition, remote_bytes, .. } in plans.iter().filter(|plan| plan.remote_bytes > 0) {
        if let Some(leader) = known.topic(&partition.topic).and_then(|topic| topic.leader(partition.partition)) {
            by_leader.entry(leader).or_default().insert(partition, *remote_bytes);
        }
    }

    let leaders = Vec::from_iter(by_leader.keys().copied());
    let reports = Reports::read(target, &leaders).await;
    let mut obstacles = Vec::new();
    for (broker, dirs) in target.describe_log_dirs(&leaders).await.unwrap_or_default() {
        for dir in dirs.iter().flatten() {
            let floor = reports.space(broker, &dir.path).map_or(0, |space| space.floor);
            obstacles.extend(obstacle(broker, dir, floor, &by_leader[&broker]));
        }
    }
    obstacles
}

/// A download must leave the directory's `floor` free.
fn obstacle(broker: i32, dir: &LogDir, floor: u64, downloads: &BTreeMap<&TopicPartition, u64>) -> Option<String> {
    let free = u64::try_from(dir.usable_bytes?).ok()?.saturating_sub(floor);
    let replicas = dir.replicas.iter().filter(|(_, replica)| !replica.is_future);
    let here =
        replicas.filter_map(|(partition, _)| Some((partition, *downloads.get(partition)?))).collect::<BTreeMap<_, _>>();
    let needed: u64 = here.values().sum();

    (needed > free).then(|| {
        format!(
            "broker {broker} must download {} of stranded records in {}, but {} has {} free above its minimum; free space \
             there, or save the records with `milena consume` and delete the topic here, so that it is copied anew",
            HumanBytes(needed),
            abbreviate(here.keys()),
            dir.path,
            HumanBytes(free)
        )
    })
}

#[cfg(test)]
mod tests {
    use milena_client::admin::ReplicaInfo;

    use super::*;

    #[test]
    fn the_downloads_of_one_directory_must_fit_together() {
        let partitions = [0, 1, 2].map(|index| TopicPartition::new("t", index));
        let downloads = partitions.iter().map(|partition| (partition, 100)).collect();
        let replica = ReplicaInfo { size: 0, offset_lag: 0, is_future: false };
        for (usable_bytes, is_refused) in [(Some(250), false), (Some(249), true), (None, false)] {
            let replicas = partitions[..2].iter().map(|partition| (partition.clone(), replica)).collect();
            let dir =
                LogDir { path: "/d".into(), error: None, total_bytes: None, usable_bytes, cordoned: false, replicas };
            let obstacle = obstacle(1, &dir, 50, &downloads);
            assert_eq!(
                obstacle.is_some_and(|text| text.contains("200 B of stranded records in t-0, t-1,")),
                is_refused
            );
        }
    }
}
