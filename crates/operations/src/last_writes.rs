//! The time of each topic's last write: the largest timestamp in its partitions, which Kafka reports too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::{Admin, Target};
use milena_protocol::messages::ListOffsetsRequest;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use tokio::time::Instant;

/// The replica id of a tool. Its search covers the records above the high watermark, where a busy topic's newest one is.
const DEBUGGING: i32 = -2;
/// The request for the largest timestamp, and its first version.
const MAX_TIMESTAMP: i64 = -3;
const FIRST_VERSION: i16 = 7;
/// Each lookup costs a Kafka leader a search, so its result is kept this long.
const MAX_AGE: Duration = Duration::from_secs(60);
/// A list is shown without the times rather than late.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Limit on the partitions of one read.
pub const MAX_PARTITIONS: usize = 10_000;

/// What is known of a topic's last write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LastWrite {
    /// It has no record with a timestamp.
    Empty,
    /// In milliseconds since the epoch.
    At(i64),
    /// A partition was not asked, or has not responded.
    #[default]
    Unknown,
}

impl LastWrite {
    /// The time, if there is one.
    pub fn ms(self) -> Option<i64> {
        if let Self::At(ms) = self { Some(ms) } else { None }
    }
}

/// The results of the last minute.
#[derive(Debug, Default)]
pub struct LastWrites(BTreeMap<Arc<str>, (Instant, LastWrite)>);

impl LastWrites {
    /// Looks up those of these topics that are not known, as far as [`MAX_PARTITIONS`] reaches. Each comes with its number of
    /// partitions. Returns whether that limit has left some out.
    pub async fn read(&mut self, admin: &Admin, topics: Vec<(Arc<str>, usize)>) -> bool {
        let now = Instant::now();
        // An empty topic costs no search, and its first record shows at once.
        self.0.retain(|_, (read_at, last)| now - *read_at < MAX_AGE && *last != LastWrite::Empty);

        let admin = admin.within(TIMEOUT);
        let mut wanted = Vec::from_iter(topics.into_iter().filter(|(name, _)| !self.0.contains_key(name)));
        let mut budget = MAX_PARTITIONS;
        let count = wanted.len();
        wanted.retain(|(_, partitions)| budget.checked_sub(*partitions).inspect(|left| budget = *left).is_some());

        let mut metadata = admin.client().known();
        if wanted.iter().any(|(name, _)| metadata.topic(name).is_none()) {
            metadata = admin.client().all_topics().await.unwrap_or(metadata);
        }
        let mut by_leader = BTreeMap::<i32, BTreeMap<&str, Vec<i32>>>::new();
        for (name, partitions) in &wanted {
            for index in (0..).take(*partitions) {
                if let Some(leader) =
                    metadata.topic(name).and_then(|it| it.leader(index)).filter(|id| !admin.skips(*id))
                {
                    by_leader.entry(leader).or_default().entry(name).or_default().push(index);
                }
            }
        }

        let requests = Vec::from_iter(by_leader.iter().map(|(leader, topics)| request(&admin, *leader, topics)));
        let mut found = BTreeMap::<String, Vec<LastWrite>>::new();
        for (name, last_write) in join_all(requests).await.into_iter().flatten() {
            found.entry(name).or_default().push(last_write);
        }
        for (name, partitions) in &wanted {
            let all = found.remove(&**name).filter(|all| all.len() == *partitions).unwrap_or_default();
            self.0.insert(Arc::clone(name), (now, all.into_iter().max().unwrap_or_default()));
        }
        wanted.len() < count
    }

    /// The result of the last [read](Self::read).
    pub fn of(&self, topic: &str) -> LastWrite {
        self.0.get(topic).map(|(_, last)| *last).unwrap_or_default()
    }
}

/// Leaves out the partitions that fail. Milena responds from its indexes, and Kafka ignores the tagged field for that.
async fn request(admin: &Admin, leader: i32, topics: &BTreeMap<&str, Vec<i32>>) -> Vec<(String, LastWrite)> {
    let partition =
        |index: &i32| ListOffsetsPartition { partition_index: *index, timestamp: MAX_TIMESTAMP, ..Default::default() };
    let mut request = ListOffsetsRequest { replica_id: DEBUGGING, only_timestamps: true, ..Default::default() };
    for (name, indexes) in topics {
        request
            .topics
            .push(ListOffsetsTopic { name: (*name).into(), partitions: indexes.iter().map(partition).collect() });
    }

    let call = admin.client().call(Target::Broker(leader), &request).versions(FIRST_VERSION..).once();
    let read = call.read(|response| {
        let mut found = Vec::new();
        for topic in &response.topics {
            for listed in topic.partitions.iter().filter(|it| it.error_code == 0) {
                let last_write = if listed.timestamp < 0 { LastWrite::Empty } else { LastWrite::At(listed.timestamp) };
                found.push((topic.name.to_string(), last_write));
            }
        }
        Ok(found)
    });
    read.await.unwrap_or_default()
}
