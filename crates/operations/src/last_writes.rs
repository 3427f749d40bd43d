//! The time of each topic's last write: the largest timestamp in its partitions, which Kafka reports too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, TopicPartition};
use tokio::time::Instant;

use crate::offsets;

/// Each lookup can cost its leader a search, so its result is kept this long.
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

        let mut wanted = Vec::new();
        let mut partitions = Vec::new();
        let mut is_cut = false;
        for (name, count) in topics.into_iter().filter(|(name, _)| !self.0.contains_key(name)) {
            if partitions.len() + count > MAX_PARTITIONS {
                is_cut = true;
                continue;
            }
            let first = partitions.len();
            partitions.extend((0..).take(count).map(|index| TopicPartition::new(Arc::clone(&name), index)));
            wanted.push((name, first..partitions.len()));
        }

        let listed = offsets::list_all(&admin.within(TIMEOUT), partitions.clone(), OffsetSpec::MaxTimestamp).await;
        let of_partition = |partition| match listed.get(partition) {
            Some(found) => found.timestamp.map_or(LastWrite::Empty, LastWrite::At),
            None => LastWrite::Unknown,
        };
        for (name, range) in wanted {
            self.0.insert(name, (now, partitions[range].iter().map(of_partition).max().unwrap_or_default()));
        }
        is_cut
    }

    /// The result of the last [read](Self::read).
    pub fn of(&self, topic: &str) -> LastWrite {
        self.0.get(topic).map(|(_, last)| *last).unwrap_or_default()
    }
}
