//! Blocking connections for what happens before and after a run: versions, topics, producer ids.

use std::collections::btree_map::{BTreeMap, Entry};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::messages::{self, Coordinated, Resource, TOPIC_ID_VERSION, Topic, api};
use crate::metadata::Metadata;
use crate::producer::Identity;
use crate::stream::Stream;
use crate::wire::Reader;

/// How long a server may take over one administrative step: Apache Kafka may need over a minute for 9,900 partitions.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The Produce and Fetch versions of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Versions {
    /// Of Produce: 9 or 13.
    pub produce: i16,
    /// Of Fetch: 12 or 13.
    pub fetch: i16,
}

/// Blocking connections to a server, or to the brokers of a cluster.
pub(crate) struct Admin {
    bootstrap: SocketAddr,
    streams: BTreeMap<SocketAddr, Stream>,
    correlation: i32,
}

impl Admin {
    /// Connects to a server.
    pub(crate) fn connect(addr: SocketAddr) -> Result<Self> {
        Ok(Self { bootstrap: addr, streams: BTreeMap::from([(addr, Stream::connect(addr)?)]), correlation: 0 })
    }

    /// Sends one frame to the first server and waits for its reply.
    pub(crate) fn call(&mut self, frame: Vec<u8>) -> Result<Vec<u8>> {
        self.call_at(self.bootstrap, frame)
    }

    /// Sends one frame to a broker and waits for its reply.
    pub(crate) fn call_at(&mut self, addr: SocketAddr, mut frame: Vec<u8>) -> Result<Vec<u8>> {
        let stream = match self.streams.entry(addr) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Stream::connect(addr)?),
        };
        self.correlation += 1;
        messages::set_correlation(&mut frame, self.correlation);
        stream.exchange(&frame)
    }

    /// Opens the reply to the last call.
    pub(crate) fn open<'a>(&self, reply: &'a [u8]) -> Result<Reader<'a>> {
        messages::open_reply(reply, self.correlation)
    }

    /// Asks which API versions the server speaks; picks topic ids where it can, unless `names`.
    pub(crate) fn versions(&mut self, names: bool) -> Result<Versions> {
        let reply = self.call(messages::api_versions())?;
        let newest = messages::read_api_versions(&reply)?;
        let knows_ids = |key| !names && newest.iter().any(|&(k, max)| k == key && max >= TOPIC_ID_VERSION);
        Ok(Versions {
            produce: if knows_ids(api::PRODUCE) { TOPIC_ID_VERSION } else { 9 },
            fetch: if knows_ids(api::FETCH) { TOPIC_ID_VERSION } else { 12 },
        })
    }

    /// Creates a topic and waits as [`Self::find_topic`] does; an existing one will do.
    pub(crate) fn create_topic(
        &mut self,
        name: &str,
        partitions: u32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> Result<Topic> {
        self.request_topic(name, partitions, replicas, configs)?;
        self.find_topic(name, Some(partitions))
    }

    /// Sends CreateTopics, and returns whether the topic is new.
    pub(crate) fn request_topic(
        &mut self,
        name: &str,
        partitions: u32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> Result<bool> {
        const TOPIC_ALREADY_EXISTS: i16 = 36;
        let reply = self.call(messages::create_topics(&[name], partitions, replicas, configs))?;
        match messages::read_create_topics(self.open(&reply)?)? {
            0 => Ok(true),
            TOPIC_ALREADY_EXISTS => Ok(false),
            code => bail!("creating topic {name}: error code {code}"),
        }
    }

    /// The brokers, and the partitions of a topic.
    pub(crate) fn metadata(&mut self, topic: Option<&str>) -> Result<Metadata> {
        let reply = self.call(messages::metadata(topic.as_slice()))?;
        Metadata::read(self.open(&reply)?)
    }

    /// The addresses of all brokers.
    pub(crate) fn brokers(&mut self) -> Result<Vec<SocketAddr>> {
        let metadata = self.metadata(None)?;
        metadata.brokers.keys().map(|broker| metadata.address(*broker, self.bootstrap)).collect()
    }

    /// Looks a topic up, waiting until each of its partitions has a leader and all its replicas in the ISR.
    pub(crate) fn find_topic(&mut self, name: &str, partitions: Option<u32>) -> Result<Topic> {
        retry(POLL_INTERVAL, || {
            let metadata = self.metadata(Some(name))?;
            let found = metadata.partitions.len() as u32;
            ensure!(found > 0 && found == partitions.unwrap_or(found), "topic {name} has {found} partitions");
            let leaders = metadata.partitions.iter().map(|partition| {
                ensure!(partition.in_sync, "a partition of {name} is under-replicated");
                let leader = partition.leader.with_context(|| format!("a partition of {name} has no leader"))?;
                metadata.address(leader, self.bootstrap)
            });
            let leaders = leaders.collect::<Result<_>>()?;
            Ok(Topic { name: name.to_owned(), id: metadata.topic_id, partitions: found, leaders })
        })
    }

    /// Deletes a topic.
    pub(crate) fn delete_topic(&mut self, name: &str) -> Result<()> {
        let reply = self.call(messages::delete_topic(name))?;
        let mut reader = self.open(&reply)?;
        reader.i32()?; // throttle, ms
        reader.compact_len()?;
        reader.compact_str()?;
        reader.uuid()?;
        match reader.i16()? {
            // UNKNOWN_TOPIC_OR_PARTITION: after an election, the broker has forwarded the request a second time.
            3 => Ok(()),
            code => messages::check_code(code, "DeleteTopics"),
        }
    }

    /// The address of a coordinator. The first request makes the server create the coordinator's topic, so this waits.
    pub(crate) fn find_coordinator(&mut self, of: Coordinated<'_>) -> Result<SocketAddr> {
        retry(POLL_INTERVAL, || {
            let reply = self.call(messages::find_coordinator(of))?;
            let broker = messages::read_find_coordinator(self.open(&reply)?)?;
            self.metadata(None)?.address(broker, self.bootstrap)
        })
    }

    /// Commits offsets of a group, waiting while its coordinator loads; gives the request that did.
    pub(crate) fn commit(&mut self, coordinator: SocketAddr, group: &str, topic: &Topic) -> Result<Vec<u8>> {
        let commit = messages::offset_commit(group, (-1, ""), &topic.name, 0..topic.partitions);
        retry(POLL_INTERVAL, || {
            let reply = self.call_at(coordinator, commit.clone())?;
            messages::check_code(messages::read_offset_commit(self.open(&reply)?)?, "OffsetCommit")
        })?;
        Ok(commit)
    }

    /// Sets one value of a configuration, or with `None` takes it back.
    pub(crate) fn alter_config(&mut self, resource: Resource<'_>, key: &str, value: Option<&str>) -> Result<()> {
        let reply = self.call(messages::alter_config(resource, key, value))?;
        messages::check_code(messages::read_alter_config(self.open(&reply)?)?, "IncrementalAlterConfigs")
    }

    /// Produces one batch to the first partition.
    pub(crate) fn produce(&mut self, version: i16, topic: &Topic, batch: &[u8]) -> Result<()> {
        let reply = self.call_at(topic.leaders[0], messages::produce(version, topic, -1, None, &[(0, batch)]).bytes)?;
        messages::read_produce(self.open(&reply)?, version, |_, _| Ok(()))
    }

    /// Gets a producer's id and epoch from a broker, waiting while it loads. A transactional id needs its coordinator.
    pub(crate) fn producer_id(&mut self, broker: SocketAddr, transactional_id: Option<&str>) -> Result<Identity> {
        retry(POLL_INTERVAL, || {
            let reply = self.call_at(broker, messages::init_producer_id(transactional_id))?;
            let (code, id, epoch) = messages::read_init_producer_id(self.open(&reply)?)?;
            messages::check_code(code, "InitProducerId")?;
            Ok(Identity { id, epoch })
        })
    }

    /// Waits until every partition serves a Fetch: Metadata may name a leader before it leads.
    pub(crate) fn wait_for_leader(&mut self, version: i16, topic: &Topic) -> Result<()> {
        retry(POLL_INTERVAL, || self.end_offsets(version, topic, &[]).map(drop))
    }

    /// By partition: the offset after the last record. `within` has an offset of each log, its end included; without one it is 0.
    pub(crate) fn end_offsets(&mut self, version: i16, topic: &Topic, within: &[i64]) -> Result<Vec<i64>> {
        let limits = messages::FetchLimits { max_wait_ms: 0, min_bytes: 0, max_bytes: 1, partition_bytes: 1 };
        let no_session = messages::Session { id: 0, epoch: -1 };
        let mut ends = vec![-1; topic.partitions as usize];
        for (leader, partitions) in topic.by_leader(0..topic.partitions) {
            let from = partitions.iter().map(|&at| (at, within.get(at as usize).copied().unwrap_or(0)));
            let reply = self.call_at(leader, messages::fetch(version, topic, &limits, no_session, from))?;
            messages::read_fetch(self.open(&reply)?, version, |part| {
                messages::check_code(part.code, "Fetch of a partition")?;
                let end = ends.get_mut(part.partition as usize).context("a partition that was not requested")?;
                *end = part.high_watermark;
                Ok(())
            })?;
        }
        if ends.contains(&-1) {
            bail!("the Fetch response lacks some requested partitions");
        }
        Ok(ends)
    }
}

/// Repeats an attempt until it succeeds, a connection fails or [`WAIT_TIMEOUT`] has passed.
pub(crate) fn retry<T>(interval: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let until = Instant::now() + WAIT_TIMEOUT;
    loop {
        let started = Instant::now();
        match attempt() {
            Err(error) if !error.is::<std::io::Error>() && Instant::now() < until => {}
            outcome => return outcome,
        }
        // A request for thousands of partitions is slow, and must leave the server time for the awaited work.
        std::thread::sleep(interval.max(started.elapsed() * 4));
    }
}

/// Whether the server at `addr` responds to an ApiVersions request right now.
pub(crate) fn is_up(addr: SocketAddr) -> bool {
    Admin::connect(addr).and_then(|mut admin| admin.versions(false)).is_ok()
}
