//! The log lines about what the active controller has decided. They come from the committed metadata, so no path to a
//! decision can leave its line out. The brokers log topics and configs.

use std::fmt;

use milena_metadata::{Image, LeaderRecoveryState, Loaded, Partition, Topic};
use milena_types::BrokerId;

/// Each partition that an image changes and that existed before it, with its old and new state.
pub(crate) fn changed_partitions<'a>(
    before: &'a Image,
    Loaded { image, delta }: &'a Loaded,
) -> impl Iterator<Item = PartitionChange<'a>> {
    let topics =
        delta.topics.changed.iter().filter_map(|(id, indexes)| {
            Some((before.topics().get_by_id(*id)?, image.topics().get_by_id(*id)?, indexes))
        });
    topics.flat_map(|(old, topic, indexes)| {
        indexes.iter().filter_map(move |&index| {
            Some(PartitionChange { topic, index, old: old.partition(index)?, new: topic.partition(index)? })
        })
    })
}

pub(crate) struct PartitionChange<'a> {
    topic: &'a Topic,
    index: i32,
    old: &'a Partition,
    new: &'a Partition,
}

impl PartitionChange<'_> {
    /// Whether the new leader comes from the ELR.
    pub(crate) fn is_elr_election(&self) -> bool {
        self.new.leader.is_some_and(|leader| self.old.eligible_leader_replicas.contains(&leader))
    }

    /// The new leader, if another replica may have committed records that it lacks.
    pub(crate) fn unclean_leader(&self) -> Option<BrokerId> {
        let Partition { replicas, isr, adding_replicas, eligible_leader_replicas, .. } = self.old;
        let complete = [&isr[..], adding_replicas, eligible_leader_replicas];
        self.new.leader.filter(|leader| replicas.len() > 1 && !complete.iter().any(|ids| ids.contains(leader)))
    }
}

impl fmt::Display for PartitionChange<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic.name, self.index)
    }
}

/// Logs the decisions between two committed images.
pub(crate) fn log(before: &Image, loaded: &Loaded) {
    for warning in changed_partitions(before, loaded).filter_map(|change| describe_unclean_election(&change)) {
        tracing::warn!("{warning}");
    }
    if tracing::enabled!(tracing::Level::INFO) {
        for line in describe(before, loaded) {
            tracing::info!("{line}");
        }
    }
}

fn describe(before: &Image, loaded: &Loaded) -> Vec<String> {
    let mut lines = Vec::new();
    for feature in &loaded.delta.features {
        let from = before.features().level(feature);
        let to = loaded.image.features().level(feature);
        if from != to {
            lines.push(format!("Changed the level of {feature}: from {from} to {to}"));
        }
    }

    lines.extend(changed_partitions(before, loaded).filter_map(|change| describe_reassignment(&change)));

    // A restart changes the leaders of all partitions of a broker, so those share one line.
    let moved = || changed_partitions(before, loaded).filter(|change| change.old.leader != change.new.leader);
    if let Some(first) = moved().next() {
        let partitions = moved().count();
        let leaderless = moved().filter(|change| change.new.leader.is_none()).count();
        lines.push(format!("Changed leaders: partitions={partitions} leaderless={leaderless} first={first}"));
    }
    lines
}

fn describe_unclean_election(change: &PartitionChange<'_>) -> Option<String> {
    // One image can show a replica join the ISR and become the leader. Only a real unclean election asks for a recovery.
    let is_recovering = change.new.leader_recovery_state == LeaderRecoveryState::Recovering;
    let leader = change.unclean_leader().filter(|_| is_recovering)?;
    Some(format!("Unclean leader election for {change}: broker {leader} may lack committed records"))
}

fn describe_reassignment(change: &PartitionChange<'_>) -> Option<String> {
    let Partition { replicas, adding_replicas: adding, removing_replicas: removing, .. } = change.new;
    let old = change.old;
    if (replicas, adding, removing) == (&old.replicas, &old.adding_replicas, &old.removing_replicas) {
        None
    } else if adding.is_empty() && removing.is_empty() {
        Some(format!("Ended the reassignment of {change}: replicas={replicas:?}"))
    } else {
        Some(format!("Started a reassignment of {change}: adding={adding:?} removing={removing:?}"))
    }
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::{FeatureLevelRecord, PartitionChangeRecord, PartitionRecord, TopicRecord};
    use milena_protocol::{MetadataRecord, Uuid};

    use super::*;

    const TOPIC: Uuid = Uuid::from_bytes([7; 16]);

    /// The lines about changes of a topic whose two partitions have the replicas 1, 2 and 3, the ISR 1 and the ELR 2.
    fn lines(changes: &[MetadataRecord<'_>]) -> Vec<String> {
        let partition = |partition_id| PartitionRecord {
            topic_id: TOPIC,
            partition_id,
            replicas: vec![1, 2, 3].into(),
            isr: vec![1].into(),
            eligible_leader_replicas: Some(vec![2].into()),
            leader: 1,
            ..Default::default()
        };
        let topic = TopicRecord { name: "t".into(), topic_id: TOPIC };
        let (before, _) = Image::default().apply(&[topic.into(), partition(0).into(), partition(1).into()]).unwrap();
        let (image, delta) = before.apply(changes).unwrap();
        let loaded = Loaded { image, delta };

        let warnings = changed_partitions(&before, &loaded).filter_map(|change| describe_unclean_election(&change));
        warnings.chain(describe(&before, &loaded)).collect()
    }

    fn change(partition_id: i32) -> PartitionChangeRecord<'static> {
        PartitionChangeRecord { topic_id: TOPIC, partition_id, ..Default::default() }
    }

    fn elect(partition_id: i32, leader: i32) -> PartitionChangeRecord<'static> {
        let isr = Vec::from_iter(Some(leader).filter(|id| *id >= 0));
        let eligible_leader_replicas = Some(vec![].into());
        PartitionChangeRecord { leader, isr: Some(isr.into()), eligible_leader_replicas, ..change(partition_id) }
    }

    #[test]
    fn leader_changes_share_a_line_and_each_unclean_one_has_a_warning() {
        let changes = [elect(0, 2).into(), elect(1, -1).into()];
        assert_eq!(lines(&changes), ["Changed leaders: partitions=2 leaderless=1 first=t-0"]);

        let join = PartitionChangeRecord { isr: Some(vec![1, 3].into()), ..change(1) };
        let changes = [join.into(), elect(1, 3).into()];
        assert_eq!(lines(&changes), ["Changed leaders: partitions=1 leaderless=0 first=t-1"]);

        let unclean = PartitionChangeRecord { leader_recovery_state: 1, ..elect(1, 3) };
        assert_eq!(
            lines(&[unclean.into()]),
            [
                "Unclean leader election for t-1: broker 3 may lack committed records",
                "Changed leaders: partitions=1 leaderless=0 first=t-1",
            ]
        );
    }

    #[test]
    fn reassignments_and_feature_levels_have_lines_and_a_change_of_the_isr_has_none() {
        let start = PartitionChangeRecord { removing_replicas: Some(vec![3].into()), ..change(0) };
        assert_eq!(lines(&[start.into()]), ["Started a reassignment of t-0: adding=[] removing=[3]"]);

        let end = PartitionChangeRecord { replicas: Some(vec![1, 3, 2].into()), ..change(0) };
        assert_eq!(lines(&[end.into()]), ["Ended the reassignment of t-0: replicas=[1, 3, 2]"]);

        let feature = FeatureLevelRecord { name: "share.version".into(), feature_level: 1 };
        assert_eq!(lines(&[feature.into()]), ["Changed the level of share.version: from 0 to 1"]);

        let expansion = PartitionChangeRecord { isr: Some(vec![1, 3].into()), ..change(0) };
        assert_eq!(lines(&[expansion.into()]), [""; 0]);
    }
}
