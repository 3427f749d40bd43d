//! The throttles of healing, beside those of other clients.
//!
//! Healing writes its entries and rates with a leading zero, as in `07:4` and `050000000`. Brokers read the same numbers,
//! and a later run can tell which throttles it must remove without any stored state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ConfigSource, TopicDescription};
use milena_client::{Admin, Error, TopicPartition};
use milena_protocol::ErrorCode;

use super::event::Event;
use super::observation::{Reassignments, Survey};
use super::plan::Move;
use crate::cluster_state::{MAX_TOPICS, readable_configs, unless_deleted};
use crate::throttle::{RATES, REPLICAS, alter, broker};

const BROKER_TIMEOUT: Duration = Duration::from_secs(10);

/// The entries of a topic, in the order of [`REPLICAS`].
type Lists = [BTreeSet<String>; 2];

#[derive(Default)]
pub(super) struct Throttles {
    rate: Option<i64>,
    has_searched: bool,
    /// The topics with own entries. A broker's metadata may not show the latest ones yet.
    topics: BTreeMap<String, Lists>,
    /// By broker and key: the rates that this run has set, each with the broker's earlier one.
    replaced: BTreeMap<(i32, &'static str), Option<String>>,
    /// Whether an active broker was left out, and may still have a rate.
    has_skipped: bool,
    /// By broker, the lower rate of another client that applies to the moves.
    lower_rates: BTreeMap<i32, i64>,
    /// Those of them that are new. For the driver to take.
    pub(super) events: Vec<Event>,
}

impl Throttles {
    pub(super) fn new(rate: Option<i64>) -> Self {
        Self { rate, ..Self::default() }
    }

    /// Whether a later update may have something to remove.
    pub(super) fn are_set(&self) -> bool {
        !self.topics.is_empty() || self.has_skipped
    }

    /// The moves whose new replicas had own entries at the last update.
    pub(super) fn own_moves(&self, moving: &Reassignments) -> BTreeSet<TopicPartition> {
        let own = moving.iter().filter(|(name, moving)| {
            let Some([_, followers]) = self.topics.get(&*name.topic) else { return false };
            moving.adding.iter().all(|id| followers.contains(&entry(name, *id)))
        });
        own.map(|(name, _)| name.clone()).collect()
    }

    /// Finds the entries of earlier runs, once.
    pub(super) async fn search(&mut self, admin: &Admin, topics: &[TopicDescription]) -> Result<(), Error> {
        if !self.has_searched {
            let own =
                |it: ConfigEntry| (REPLICAS.contains(&&*it.name) && it.value?.split(',').any(is_own)).then_some(());
            let (found, _) = readable_configs(admin, topics, own).await?;
            self.topics = found.into_keys().map(|it| (it, Lists::default())).collect();

            // The followers' entries show which of the running moves are those of an earlier run.
            let throttled = topics.iter().filter(|topic| self.topics.contains_key(&topic.name));
            let (lists, _) =
                readable_configs(admin, throttled, |it| it.value.filter(|_| it.name == REPLICAS[1])).await?;
            for (topic, list) in lists {
                let own = list.split(',').filter(|entry| is_own(entry)).map(str::to_owned);
                self.topics.entry(topic).or_default()[1].extend(own);
            }
            self.has_searched = true;
        }
        Ok(())
    }

    /// Throttles `moves`, and removes the own throttles of partitions that no longer move. Returns the topics whose
    /// change was rejected.
    pub(super) async fn update(
        &mut self,
        admin: &Admin,
        moves: &[&Move],
        survey: &Survey,
        active: &[i32],
    ) -> Result<BTreeMap<String, Error>, Error> {
        let mut wanted = self.topics.keys().map(|topic| (topic.clone(), Lists::default())).collect::<BTreeMap<_, _>>();
        for planned in moves.iter().filter(|it| self.rate.is_some() && it.adding().next().is_some()) {
            let entry = |id| entry(&planned.name, id);
            let [leaders, followers] = wanted.entry(planned.name.topic.to_string()).or_default();
            leaders.extend(planned.old.iter().copied().map(entry));
            followers.extend(planned.adding().map(entry));
        }

        let mut rejected = BTreeMap::new();
        for chunk in Vec::from_iter(wanted.keys().map(ConfigResource::topic)).chunks(MAX_TOPICS) {
            for (topic, configs) in admin.describe_configs(chunk.to_vec(), false).await? {
                let lists = wanted.remove(&topic.name).unwrap_or_default();
                let updated = match unless_deleted(configs) {
                    Ok(Some(configs)) => self.update_topic(admin, &topic.name, &configs, lists, survey).await,
                    Ok(None) => {
                        self.topics.remove(&topic.name);
                        continue;
                    }
                    Err(error) => Err(error),
                };
                match updated {
                    Err(error) if !error.is_retriable() => {
                        self.topics.remove(&topic.name);
                        rejected.insert(topic.name, error);
                    }
                    outcome => outcome?,
                }
            }
        }

        let entries = self.topics.values().flatten().flatten();
        let throttled = entries.filter_map(|entry| Some(parse(entry)?.1)).collect::<BTreeSet<_>>();
        self.has_skipped = !survey.reports.unresponsive.is_empty();
        let limited = if self.rate.is_none() { limited_by_others(admin, moves).await } else { BTreeSet::new() };
        for &id in active {
            // One that has just returned may have missed the survey. Its rate is worth a wait if that delays no move.
            let has_old_rate = moves.is_empty() && self.replaced.keys().any(|(other, _)| *other == id);
            if survey.reports.unresponsive.contains(&id) && !has_old_rate {
                continue;
            }

            // The moves of another run keep its rate.
            if self.rate.is_none() && throttled.contains(&id) {
                continue;
            }

            let rate = self.rate.filter(|_| throttled.contains(&id));
            let wanted = rate.or(limited.contains(&id).then_some(i64::MAX));
            match self.update_broker(&admin.within(BROKER_TIMEOUT), id, rate, wanted).await {
                // A broker that takes no part in the moves must not delay them.
                Err(error)
                    if rate.is_none()
                        && (error.is_retriable() || error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE)) =>
                {
                    self.has_skipped = true
                }
                outcome => outcome?,
            }
        }
        Ok(rejected)
    }

    async fn update_topic(
        &mut self,
        admin: &Admin,
        topic: &str,
        configs: &[ConfigEntry],
        mut wanted: Lists,
        survey: &Survey,
    ) -> Result<(), Error> {
        let is_moving = |entry: &&String| {
            parse(entry).is_some_and(|(index, _)| survey.moving.contains_key(&TopicPartition::new(topic, index)))
        };
        let own = self.topics.entry(topic.to_owned()).or_default();
        let mut changes = Vec::new();
        for ((key, own), wanted) in REPLICAS.into_iter().zip(own).zip(&mut wanted) {
            let list = configs.iter().find(|it| it.name == key).and_then(|it| it.value.as_deref()).unwrap_or_default();
            let found = list.split(',').filter(|entry| !entry.is_empty()).map(str::to_owned).collect::<BTreeSet<_>>();
            own.extend(found.iter().filter(|entry| is_own(entry)).cloned());

            // The moves of an earlier run keep their throttle, also before their broker counts as lost again.
            wanted.extend(own.iter().filter(is_moving).cloned());
            changes.extend(list_changes(key, &found, own, wanted));
            own.extend(wanted.iter().cloned());
        }

        // A request may name each key only once.
        alter(admin, changes.into_iter().map(|change| (ConfigResource::topic(topic), vec![change])).collect()).await?;
        if wanted.iter().all(BTreeSet::is_empty) {
            self.topics.remove(topic);
        } else {
            self.topics.insert(topic.to_owned(), wanted);
        }
        Ok(())
    }

    /// Limits a broker to `rate`, unless another client has set a lower one. Without a rate, restores the earlier ones.
    /// Another client's rate is reported if it is below the `wanted` one.
    async fn update_broker(
        &mut self,
        admin: &Admin,
        id: i32,
        rate: Option<i64>,
        wanted: Option<i64>,
    ) -> Result<(), Error> {
        let Some((_, configs)) = admin.describe_configs(vec![broker(id)], true).await?.pop() else { return Ok(()) };
        let configs = configs?;

        let mut lower = None;
        let changes = RATES.map(|key| {
            // Only the synonyms have the values as they were written. The first one is in effect.
            let found = configs.iter().find(|it| it.name == key).and_then(|it| it.synonyms.first());
            let effective = found.and_then(|it| it.value.as_deref());
            let is_for_broker = found.is_some_and(|it| it.source == ConfigSource::DynamicBroker);
            let other = effective.filter(|it| !is_own(it)).and_then(|it| it.trim().parse::<i64>().ok());
            lower = lower.into_iter().chain(other.filter(|other| Some(*other) < wanted)).min();
            self.rate_change((id, key), effective.filter(|_| is_for_broker), effective, rate)
        });
        match lower {
            Some(lower) if self.lower_rates.insert(id, lower) != Some(lower) => {
                self.events.push(Event::LowerRate(id, lower))
            }
            Some(_) => {}
            None => _ = self.lower_rates.remove(&id),
        }
        if changes.iter().any(Option::is_some) {
            alter(admin, vec![(broker(id), changes.into_iter().flatten().collect())]).await?;
        }

        if rate.is_none() {
            self.replaced.retain(|(other, _), _| *other != id);
        }
        Ok(())
    }

    /// `set` is the broker's own value, and `effective` may also be the default of the cluster.
    fn rate_change(
        &mut self,
        config: (i32, &'static str),
        set: Option<&str>,
        effective: Option<&str>,
        rate: Option<i64>,
    ) -> Option<ConfigChange> {
        let key = config.1.to_owned();
        let has_own = set.is_some_and(is_own);
        let Some(rate) = rate else {
            let earlier = self.replaced.get(&config);
            let may_be_stale = earlier.is_some_and(|earlier| earlier.as_deref() == set);
            return (has_own || may_be_stale).then(|| match earlier.cloned().flatten() {
                Some(earlier) => ConfigChange::Set(key, earlier),
                None => ConfigChange::Delete(key),
            });
        };

        if !has_own {
            if effective.and_then(|it| it.trim().parse::<i64>().ok()).is_some_and(|other| other <= rate) {
                return None;
            }
            self.replaced.insert(config, set.map(str::to_owned));
        }
        let value = format!("0{rate}");
        (set != Some(value.as_str())).then_some(ConfigChange::Set(key, value))
    }
}

/// The changes that leave the `wanted` entries of the `own` ones. The controller applies them to its present list, so
/// they keep the entries of other clients.
fn list_changes(
    key: &str,
    found: &BTreeSet<String>,
    own: &BTreeSet<String>,
    wanted: &BTreeSet<String>,
) -> Vec<ConfigChange> {
    if found.contains("*") {
        return Vec::new();
    }
    if wanted.is_empty() && found.is_subset(own) {
        return vec![ConfigChange::Delete(key.to_owned())];
    }

    let join = |entries: BTreeSet<String>| (!entries.is_empty()).then(|| Vec::from_iter(entries).join(","));
    let append = join(wanted - found).map(|list| ConfigChange::Append(key.to_owned(), list));
    let subtract = join(own - wanted).map(|list| ConfigChange::Subtract(key.to_owned(), list));
    append.into_iter().chain(subtract).collect()
}

/// Whether an entry or a rate begins with a redundant zero.
fn is_own(text: &str) -> bool {
    matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..])
}

/// The brokers on which the throttled replicas of another client, such as `*`, cover one of the moves.
async fn limited_by_others(admin: &Admin, moves: &[&Move]) -> BTreeSet<i32> {
    let copying = Vec::from_iter(moves.iter().filter(|planned| planned.adding().next().is_some()));
    let topics = copying.iter().map(|planned| &*planned.name.topic).collect::<BTreeSet<_>>();
    let mut limited = BTreeSet::new();
    if topics.is_empty() {
        return limited;
    }

    let described = admin.describe_configs(topics.into_iter().map(ConfigResource::topic).collect(), false).await;
    for (topic, configs) in described.unwrap_or_default() {
        let lists = configs.iter().flatten().filter(|it| REPLICAS.contains(&&*it.name));
        let entries = Vec::from_iter(lists.flat_map(|it| it.value.iter().flat_map(|list| list.split(','))));
        for planned in copying.iter().filter(|planned| *planned.name.topic == topic.name) {
            let is_listed =
                |id: &i32| entries.iter().any(|it| *it == "*" || parse(it) == Some((planned.name.partition, *id)));
            limited.extend(planned.old.iter().copied().chain(planned.adding()).filter(is_listed));
        }
    }
    limited
}

fn entry(name: &TopicPartition, broker: i32) -> String {
    format!("0{}:{broker}", name.partition)
}

/// The partition and the broker of an entry.
fn parse(entry: &str) -> Option<(i32, i32)> {
    let (partition, broker) = entry.split_once(':')?;
    partition.parse().ok().zip(broker.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_entries_are_removed() {
        let append = |list: &str| ConfigChange::Append("k".into(), list.into());
        let subtract = |list: &str| ConfigChange::Subtract("k".into(), list.into());
        for (lists, expected) in [
            (["0:4", "", "00:4"], vec![append("00:4")]),
            (["0:4 00:4", "00:4", "00:4"], vec![]),
            (["0:4 00:4", "00:4", ""], vec![subtract("00:4")]),
            (["00:4", "00:4", "00:5"], vec![append("00:5"), subtract("00:4")]),
            (["00:4", "00:4", ""], vec![ConfigChange::Delete("k".into())]),
            (["*", "", "00:4"], vec![]),
            (["*", "00:4", ""], vec![]),
        ] {
            let [found, own, wanted] =
                lists.map(|list| list.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>());
            assert_eq!(list_changes("k", &found, &own, &wanted), expected, "{lists:?}");
        }
    }

    #[test]
    fn a_lower_rate_stays_and_a_higher_one_is_restored() {
        let set = |rate: &str| Some(ConfigChange::Set("k".into(), rate.into()));
        let delete = || Some(ConfigChange::Delete("k".into()));
        // The broker's rate and its change, before and after the moves.
        for (before, first, after, last) in [
            (None, set("050"), Some("050"), delete()),
            (None, set("050"), None, delete()),
            (None, set("050"), Some("70"), None),
            (Some("10"), None, Some("10"), None),
            (Some("90"), set("050"), Some("050"), set("90")),
            (Some("010"), set("050"), Some("050"), delete()),
        ] {
            let mut throttles = Throttles::default();
            assert_eq!(throttles.rate_change((1, "k"), before, before, Some(50)), first);
            assert_eq!(throttles.rate_change((1, "k"), after, after, None), last);
        }
        assert_eq!(Throttles::default().rate_change((1, "k"), None, Some("10"), Some(50)), None);
    }
}
