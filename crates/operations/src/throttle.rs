//! Replication throttles, which are set on topics and brokers before a reassignment and removed after it.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{
    ConfigChange, ConfigResource, ConfigSource, Reassignment, ResourceType, TopicDescription, TopicPartition,
};
use milena_client::{Admin, Error};

use crate::cluster_state::{topic_configs, unless_deleted, unless_fenced};

/// The broker configs with the rates of leaders and of followers.
pub const RATES: [&str; 2] = ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];
/// The topic configs with the throttled leaders and followers.
pub const REPLICAS: [&str; 2] = ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// The replica list of each partition.
pub type Assignment = BTreeMap<TopicPartition, Vec<i32>>;

type Changes = Vec<(ConfigResource, Vec<ConfigChange>)>;

/// The source and destination brokers of a partition.
#[derive(Debug, Default)]
pub struct Move {
    from: BTreeSet<i32>,
    to: BTreeSet<i32>,
}

impl Move {
    /// Whether a broker gets a new replica.
    pub(crate) fn copies(&self) -> bool {
        !self.to.is_empty()
    }
}

/// The topics with throttled replicas.
#[derive(Default)]
pub struct Throttled {
    /// The topics that list replicas, as a reassignment does.
    pub temporary: BTreeSet<String>,
    /// The topic configs that an operator has set to `*`. They stay, and the brokers then keep their rates.
    permanent: BTreeMap<String, Vec<&'static str>>,
    /// The changes that give the brokers their earlier rates back.
    earlier_rates: Changes,
}

impl Throttled {
    /// Finds the throttled topics.
    pub async fn read(admin: &Admin, topics: &[TopicDescription]) -> Result<Self, Error> {
        let mut found = Self::default();
        for key in REPLICAS {
            let lists = topic_configs(admin, topics, |it| it.value.filter(|list| it.name == key && !list.is_empty()));
            for (topic, list) in lists.await? {
                if list == "*" {
                    found.permanent.entry(topic).or_default().push(key);
                } else {
                    found.temporary.insert(topic);
                }
            }
        }
        Ok(found)
    }

    /// Leaves the throttles of all other topics in place, and lets [`clear`](Self::clear) restore the brokers' rates.
    /// All moves of a broker share its rate, so this returns the lowest one if other topics are moving.
    pub(crate) async fn restrict(&mut self, admin: &Admin, topics: &BTreeSet<String>) -> Result<Option<i64>, Error> {
        self.permanent.extend(self.temporary.difference(topics).map(|other| (other.clone(), REPLICAS.to_vec())));
        self.temporary.retain(|topic| topics.contains(topic));
        let mut lowest = None;
        for (broker, entries) in admin.describe_configs(active_brokers(admin).await?, false).await? {
            let mut entries = entries?;
            entries.retain(|it| RATES.contains(&&*it.name) && it.source == ConfigSource::DynamicBroker);
            lowest = entries.iter().filter_map(|it| it.value.as_ref()?.parse::<i64>().ok()).chain(lowest).min();
            let restore = |key: &str| {
                let own = entries.iter().find(|it| it.name == key);
                match own.and_then(|entry| entry.value.clone()) {
                    Some(rate) => ConfigChange::Set(key.to_owned(), rate),
                    None => ConfigChange::Delete(key.to_owned()),
                }
            };
            self.earlier_rates.push((broker, RATES.map(restore).to_vec()));
        }
        let is_shared = admin.list_reassignments().await?.iter().any(|it| !topics.contains(&it.topic));
        // The rates of an interrupted run or of another plan must end with their moves.
        if is_shared || !self.temporary.is_empty() {
            self.earlier_rates.clear();
        }
        Ok(lowest.filter(|_| is_shared))
    }

    /// Leaves the brokers' rates alone if this plan has set none, or if other moves still need them.
    pub(crate) async fn keep_needed_rates(&mut self, admin: &Admin) -> Result<(), Error> {
        let mut others = admin.list_reassignments().await?;
        others.retain(|it| !self.temporary.contains(&it.topic));
        if self.temporary.is_empty() || !others.is_empty() {
            self.earlier_rates.clear();
        }
        self.permanent.extend(others.into_iter().map(|it| (it.topic, REPLICAS.to_vec())));
        Ok(())
    }

    fn is_permanent(&self, topic: &str, key: &str) -> bool {
        self.permanent.get(topic).is_some_and(|keys| keys.contains(&key))
    }

    /// Throttles moves. A fenced broker cannot be configured, and copies nothing.
    pub async fn add(&mut self, admin: &Admin, rate: i64, moves: BTreeMap<TopicPartition, Move>) -> Result<(), Error> {
        let mut changes = settings(&moves, rate);
        changes.retain_mut(|(resource, configs)| match resource.kind {
            ResourceType::Topic => {
                configs.retain(|it| !matches!(it, ConfigChange::Set(key, _) if self.is_permanent(&resource.name, key)));
                !configs.is_empty()
            }
            _ => true,
        });
        let topics = changes.iter().filter(|(resource, _)| resource.kind == ResourceType::Topic);
        self.temporary.extend(topics.map(|(topic, _)| topic.name.clone()));
        alter(admin, changes).await
    }

    /// Removes the temporary throttles. The topics come last, because a later run finds leftovers by them.
    pub async fn clear(self, admin: &Admin) -> Result<(), Error> {
        if !self.earlier_rates.is_empty() {
            alter(admin, self.earlier_rates.clone()).await?;
        } else if !self.temporary.is_empty() && self.permanent.is_empty() {
            alter(admin, active_brokers(admin).await?.into_iter().map(|it| (it, deletions(&RATES))).collect()).await?;
        }
        let changes = self.temporary.iter().map(|topic| {
            let keys: Vec<_> = REPLICAS.into_iter().filter(|key| !self.is_permanent(topic, key)).collect();
            (ConfigResource::topic(topic), deletions(&keys))
        });
        alter(admin, changes.collect()).await
    }
}

async fn active_brokers(admin: &Admin) -> Result<Vec<ConfigResource>, Error> {
    Ok(admin.describe_cluster().await?.brokers.iter().map(|it| broker(it.id)).collect())
}

/// Skips deleted topics and fenced brokers.
pub(crate) async fn alter(admin: &Admin, changes: Changes) -> Result<(), Error> {
    for change in changes {
        for (_, outcome) in unless_fenced(admin.alter_configs(vec![change], false).await)?.unwrap_or_default() {
            unless_deleted(outcome)?;
        }
    }
    Ok(())
}

/// The changes that limit moves to `rate` bytes per second: first of their topics, then of their brokers.
pub fn settings(moves: &BTreeMap<TopicPartition, Move>, rate: i64) -> Changes {
    let set = |(name, value): (&str, String)| ConfigChange::Set(name.to_owned(), value);
    let topics = throttled(moves).into_iter();
    let topics =
        topics.map(|(topic, lists)| (ConfigResource::topic(topic), REPLICAS.into_iter().zip(lists).map(set).collect()));
    let brokers = moves.values().flat_map(|it| it.from.union(&it.to)).copied().collect::<BTreeSet<_>>();
    let rates = RATES.map(|name| set((name, rate.to_string())));
    topics.chain(brokers.into_iter().map(|id| (broker(id), rates.to_vec()))).collect()
}

/// The changes that delete these configs.
pub fn deletions(names: &[&str]) -> Vec<ConfigChange> {
    names.iter().map(|&name| ConfigChange::Delete(name.to_owned())).collect()
}

/// Parses positive bytes per second, such as `50000000`, `50MB` or `50MiB/s`.
pub fn parse_rate(text: &str) -> Option<i64> {
    crate::units::config_value(RATES[0], text.trim_end_matches("/s")).ok()?.parse().ok().filter(|&rate| rate > 0)
}

/// The config resource of a broker.
pub fn broker(id: i32) -> ConfigResource {
    ConfigResource { kind: ResourceType::Broker, name: id.to_string() }
}

/// The requested moves, merged with the reassignments in progress.
pub fn moves(
    in_progress: &[Reassignment],
    target: &Assignment,
    current: &Assignment,
) -> BTreeMap<TopicPartition, Move> {
    let mut moves = BTreeMap::<TopicPartition, Move>::new();
    for moving in in_progress {
        let to = moving.adding.iter().copied().collect::<BTreeSet<_>>();
        let from = moving.replicas.iter().filter(|broker| !to.contains(broker)).copied().collect::<BTreeSet<_>>();
        moves.insert(TopicPartition::new(moving.topic.as_str(), moving.partition), Move { from, to });
    }
    for (partition, replicas) in target {
        let moving = moves.entry(partition.clone()).or_insert_with(|| Move {
            from: current.get(partition).into_iter().flatten().copied().collect(),
            to: BTreeSet::new(),
        });
        moving.to = replicas.iter().filter(|broker| !moving.from.contains(broker)).copied().collect();
    }
    moves
}

/// The throttled leader and follower replicas of each topic, as `partition:broker` lists.
fn throttled(moves: &BTreeMap<TopicPartition, Move>) -> BTreeMap<&str, [String; 2]> {
    let mut topics = BTreeMap::<&str, [BTreeSet<String>; 2]>::new();
    for (partition, Move { from, to }) in moves {
        let [leaders, followers] = topics.entry(&partition.topic).or_default();
        let name = |broker: &i32| format!("{}:{broker}", partition.partition);
        leaders.extend(from.iter().map(name));
        followers.extend(to.iter().map(name));
    }
    topics
        .into_iter()
        .map(|(topic, sets)| (topic, sets.map(|set| Vec::from_iter(set).join(","))))
        .collect::<BTreeMap<_, _>>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_get_the_leader_throttle_and_destinations_the_follower_throttle() {
        let (a, b) = (TopicPartition::new("t", 0), TopicPartition::new("t", 1));
        let current = Assignment::from([(a.clone(), vec![1, 2]), (b.clone(), vec![1])]);
        let target = Assignment::from([(a, vec![2, 3]), (b, vec![1, 4])]);
        let in_progress =
            [Reassignment { topic: "t".into(), partition: 1, replicas: vec![5, 6], adding: vec![6], removing: vec![] }];
        let moves = moves(&in_progress, &target, &current);
        let expected = ["0:1,0:2,1:5".to_owned(), "0:3,1:1,1:4".to_owned()];
        assert_eq!(throttled(&moves), BTreeMap::from([("t", expected)]));
    }
}
