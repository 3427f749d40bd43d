//! The topic `QUEUE.returned`, whose partition 0 has a record for each returned letter. A group's offset would expire, and
//! could not describe a filtered selection.
//!
//! The key is the letter's `TOPIC_ID:PARTITION:OFFSET`. The value is its source's `TOPIC_ID:PARTITION:OFFSET:GROUP`, or empty.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{Record, Topic, TopicPartition};
use milena_memory::Lease;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep};

use super::{Access, DeadLetter, Error, Place};
use crate::batches::StoredRecord;
use crate::configs::Cleanup;

/// The memory for one name in the set, beside its bytes.
const ENTRY_BYTES: usize = 48;
/// How long brokers get to learn of the topic, and a new leader to serve its last receipts.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The names of one letter.
pub(super) struct Receipt {
    place: String,
    /// A group may write several letters for one record, after a retry or a failover. They have this in common.
    source: Option<String>,
}

impl Receipt {
    pub(super) async fn new(
        access: &Access,
        queue: &Topic,
        (partition, offset): Place,
        letter: Option<&DeadLetter>,
    ) -> Result<Self, Error> {
        let place = format!("{}:{partition}:{offset}", queue.id);
        let Some(DeadLetter { topic, partition: Some(partition), offset: Some(offset), group: Some(group), .. }) =
            letter
        else {
            return Ok(Self { place, source: None });
        };

        // A topic that is created again has other records at the same offsets.
        match access.topic(topic).await {
            Ok(topic) => Ok(Self { place, source: Some(format!("{}:{partition}:{offset}:{group}", topic.id)) }),
            Err(error) if error.is_outage() => Err(error),
            Err(_) => Ok(Self { place, source: None }),
        }
    }

    /// Equal for the letters that count as one.
    pub(super) fn identity(&self) -> &str {
        self.source.as_ref().unwrap_or(&self.place)
    }

    pub(super) fn record<'a>(&'a self, topic: &'a str) -> Record<'a> {
        Record::to(topic).partition(0).key(&self.place).value(self.source.as_deref().unwrap_or_default())
    }

    fn names(&self) -> impl Iterator<Item = &[u8]> {
        self.source.iter().chain([&self.place]).map(String::as_bytes)
    }
}

/// The receipts of a queue, as far as they were read.
pub(super) struct Receipts {
    at: TopicPartition,
    exists: bool,
    /// The keys and the values.
    names: BTreeSet<Box<[u8]>>,
    next: i64,
    memory: Lease,
}

impl Receipts {
    /// Reads up to the first open transaction.
    pub(super) async fn read(access: &Access, queue: &str) -> Result<Self, Error> {
        let at = TopicPartition::new(format!("{queue}.returned"), 0);
        let exists = exists(access, &at.topic).await?;
        let mut receipts = Self { at, exists, names: BTreeSet::new(), next: 0, memory: access.memory.empty() };
        if exists {
            receipts.check_retention(access).await?;
            let end = receipts.find_end(access).await?;
            receipts.read_stable(access, end).await?;
        }
        Ok(receipts)
    }

    pub(super) fn topic(&self) -> &str {
        &self.at.topic
    }

    pub(super) fn contains(&self, receipt: &Receipt) -> bool {
        receipt.names().any(|name| self.names.contains(name))
    }

    pub(super) fn insert(&mut self, receipt: &Receipt) -> Result<(), Error> {
        receipt.names().try_for_each(|name| self.insert_name(name.into()))
    }

    fn insert_name(&mut self, name: Box<[u8]>) -> Result<(), Error> {
        let bytes = self.memory.bytes() + ENTRY_BYTES + name.len();
        if self.names.insert(name) {
            self.memory.try_resize(bytes).map_err(Error::TooManyReceipts)?;
        }
        Ok(())
    }

    /// Someone else may have created the topic, or changed it.
    async fn check_retention(&self, access: &Access) -> Result<(), Error> {
        let cleanups = Cleanup::read(&access.admin, &[self.topic().to_owned()]).await;
        let cleanups = cleanups.map_err(Error::of_topic(self.topic()))?;
        if cleanups.values().any(|it| it.retention_ms.is_some() || it.retention_bytes.is_some()) {
            return Err(Error::ExpiringReceipts(self.topic().to_owned()));
        }
        Ok(())
    }

    /// Creates the topic unless it exists.
    pub(super) async fn create_topic(&mut self, access: &Access) -> Result<(), Error> {
        if self.exists {
            return Ok(());
        }
        let configs = [("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let topic = NewTopic { partitions: Some(1), configs, ..NewTopic::named(self.topic()) };
        for (name, created) in
            access.admin.create_topics(vec![topic], false).await.map_err(Error::of_topic(self.topic()))?
        {
            if let Err(error) = created
                && error.code() != Some(ErrorCode::TOPIC_ALREADY_EXISTS)
            {
                return Err(Error::of_topic(&name)(error));
            }
        }

        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !exists(access, self.topic()).await? && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.exists = true;
        Ok(())
    }

    /// Reads all receipts. The caller has fenced the earlier runs, so a transaction that stays open is that of a later one.
    pub(super) async fn read_to_end(&mut self, access: &Access) -> Result<(), Error> {
        let end = self.find_end(access).await?;
        self.read_stable(access, end).await?;

        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.next < end {
            if Instant::now() >= deadline {
                return Err(Error::Fenced);
            }
            sleep(POLL_INTERVAL).await;
            self.read_stable(access, end).await?;
        }
        Ok(())
    }

    /// Also skips the receipts that were deleted.
    async fn find_end(&mut self, access: &Access) -> Result<i64, Error> {
        let offsets = access.offsets(&self.at).await?;
        self.next = self.next.max(offsets.start);
        Ok(offsets.end)
    }

    async fn read_stable(&mut self, access: &Access, end: i64) -> Result<(), Error> {
        while self.next < end {
            let names = |stored: &StoredRecord<'_>| {
                Some([stored.record.key, stored.record.value].map(|it| it.map(Box::<[u8]>::from)))
            };
            let chunk = access.read_committed(&self.at, self.next..end, names).await?;
            if chunk.next == self.next {
                break;
            }

            for name in chunk.items.into_iter().flatten().flatten() {
                self.insert_name(name)?;
            }
            self.next = chunk.next;
        }
        Ok(())
    }
}

async fn exists(access: &Access, topic: &str) -> Result<bool, Error> {
    match access.fresh_topic(topic).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_unknown_topic() => Ok(false),
        Err(error) => Err(error),
    }
}
