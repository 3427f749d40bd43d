//! The requests of a test to a healthy cluster.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigChange, ConfigResource, NewPartitions, NewTopic, OffsetSpec};
use milena_client::{Admin, CommittedOffset, Error, IsolationLevel, OffsetReset, Record, TopicPartition};
use milena_sim::Simulation;

use super::Site;
use crate::workload::{POLL_TIMEOUT, client};

/// Keys by offset.
type Keys = BTreeMap<i64, String>;

impl Site {
    pub(crate) fn admin<T: 'static>(&self, sim: &mut Simulation, run: impl AsyncFnOnce(Admin) -> T + 'static) -> T {
        self.block_on(sim, async |clients| run(client(&clients).admin()).await)
    }

    /// Creates a topic with one partition.
    pub(crate) fn create_topic(&self, sim: &mut Simulation, name: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let topics = vec![NewTopic { partitions: Some(1), configs, ..NewTopic::named(name) }];
        self.admin(sim, async |admin| admin.create_topics(topics, false).await).unwrap().remove(0).1.unwrap();
    }

    pub(crate) fn delete_topic(&self, sim: &mut Simulation, name: &str) {
        let names = [name.to_owned()];
        self.admin(sim, async move |admin| admin.delete_topics(&names).await).unwrap().remove(0).1.unwrap();
    }

    pub(crate) fn add_partitions(&self, sim: &mut Simulation, topic: &str, count: i32) -> Result<(), Error> {
        let topics = vec![(topic.to_owned(), NewPartitions { count, assignments: None })];
        self.admin(sim, async |admin| admin.create_partitions(topics, false).await)?.remove(0).1
    }

    pub(crate) fn set_config(&self, sim: &mut Simulation, topic: &str, key: &str, value: &str) {
        let changes = vec![(ConfigResource::topic(topic), vec![ConfigChange::Set(key.into(), value.into())])];
        self.admin(sim, async |admin| admin.alter_configs(changes, false).await).unwrap().remove(0).1.unwrap();
    }

    pub(crate) fn config(&self, sim: &mut Simulation, topic: &str, key: &str) -> String {
        let resources = vec![ConfigResource::topic(topic)];
        let mut described = self.admin(sim, async |admin| admin.describe_configs(resources, false).await).unwrap();
        described.remove(0).1.unwrap().into_iter().find(|entry| entry.name == key).unwrap().value.unwrap()
    }

    pub(crate) fn delete_records(&self, sim: &mut Simulation, topic: &str, offset: i64) -> Result<i64, Error> {
        let before = vec![(TopicPartition::new(topic, 0), offset)];
        self.admin(sim, async |admin| admin.delete_records(before).await).remove(0).1
    }

    pub(crate) fn starts(&self, sim: &mut Simulation, topic: &str) -> Vec<i64> {
        self.offsets(sim, topic, OffsetSpec::Earliest)
    }

    pub(crate) fn ends(&self, sim: &mut Simulation, topic: &str) -> Vec<i64> {
        self.offsets(sim, topic, OffsetSpec::Latest)
    }

    /// By partition. Empty if there is no such topic.
    pub(crate) fn offsets(&self, sim: &mut Simulation, topic: &str, spec: OffsetSpec) -> Vec<i64> {
        let topic = topic.to_owned();
        self.admin(sim, async move |admin| {
            let topics = admin.list_topics().await.unwrap();
            let count = topics.iter().find(|it| it.name == topic).map_or(0, |it| it.partitions as i32);
            let specs = (0..count).map(|index| (TopicPartition::new(&*topic, index), spec)).collect();
            let listed = BTreeMap::from_iter(admin.list_offsets(specs).await);
            listed.into_values().map(|listed| listed.unwrap().offset.unwrap()).collect()
        })
    }

    pub(crate) fn commit(&self, sim: &mut Simulation, group: &'static str, topic: &str, offset: i64) {
        let offsets = [(TopicPartition::new(topic, 0), CommittedOffset::at(offset))];
        self.admin(sim, async move |admin| admin.alter_offsets(group, &offsets).await).unwrap().remove(0).1.unwrap();
    }

    /// A group's offsets, in the order of their partitions.
    pub(crate) fn committed(&self, sim: &mut Simulation, group: &'static str) -> Vec<i64> {
        let offsets = self.admin(sim, async move |admin| admin.committed_offsets(group).await).unwrap();
        BTreeMap::from_iter(offsets).into_values().map(|committed| committed.offset).collect()
    }

    /// Writes a batch to the first partition for each word, which is the key. `-KEY` is a tombstone.
    pub(crate) fn write(&self, sim: &mut Simulation, topic: &'static str, words: &str) {
        self.write_to(sim, topic, 0, words, 10);
    }

    pub(crate) fn write_to(
        &self,
        sim: &mut Simulation,
        topic: &'static str,
        partition: i32,
        words: &str,
        bytes: usize,
    ) {
        let words = words.to_owned();
        self.block_on(sim, async move |clients| {
            let producer = client(&clients).producer().build().unwrap();
            let value = vec![b'v'; bytes];
            for word in words.split_whitespace() {
                let record = Record::to(topic).partition(partition);
                let record = match word.strip_prefix('-') {
                    Some(key) => record.key(key),
                    None => record.key(word).value(&value),
                };
                producer.send(&record).await.unwrap().await.unwrap();
            }
        });
    }

    /// The keys of the first partition's committed records, as words. It waits for open transactions to end.
    pub(crate) fn words(&self, sim: &mut Simulation, topic: &str) -> String {
        Vec::from_iter(self.read_as(sim, topic, IsolationLevel::ReadCommitted).into_values()).join(" ")
    }

    /// All records of the first partition.
    pub(crate) fn read(&self, sim: &mut Simulation, topic: &str) -> Keys {
        self.read_as(sim, topic, IsolationLevel::ReadUncommitted)
    }

    fn read_as(&self, sim: &mut Simulation, topic: &str, isolation: IsolationLevel) -> Keys {
        let end = self.ends(sim, topic)[0];
        let partition = TopicPartition::new(topic, 0);
        self.block_on(sim, async move |clients| {
            let consumer = client(&clients).consumer().isolation_level(isolation).offset_reset(OffsetReset::Earliest);
            let mut consumer = consumer.build().unwrap();
            consumer.assign([partition.clone()]);
            let mut keys = Keys::new();
            while consumer.position(&partition).await.unwrap() < end {
                for record in consumer.poll(POLL_TIMEOUT).await.unwrap().iter().flatten() {
                    keys.insert(record.offset, String::from_utf8_lossy(record.key.unwrap()).into_owned());
                }
            }
            keys
        })
    }
}
