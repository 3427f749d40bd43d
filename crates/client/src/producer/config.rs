//! The settings of a producer.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use milena_records::Compression;

use super::Producer;
use super::batch_size::MAX_GROWN_BYTES;
use super::partitioner::{Partitioner, RoundRobin};
use super::sequences::ProducerIdAndEpoch;
use crate::client::Client;
use crate::error::Error;
use crate::settings::{boolean, millis, number, set_by_name};

/// The default of `retries`, which leaves only the delivery timeout.
pub(super) const MAX_RETRIES: u32 = i32::MAX.unsigned_abs();

/// The acknowledgement that a producer requires for a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// No acknowledgement (`acks=0`).
    None,
    /// The leader has written the batch (`acks=1`).
    Leader,
    /// All in-sync replicas have the batch (`acks=all`).
    All,
}

impl Acks {
    pub(super) fn code(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Leader => 1,
            Self::All => -1,
        }
    }
}

/// A producer's settings.
#[derive(Debug, Clone)]
pub(super) struct ProducerConfig {
    pub(super) acks: Acks,
    pub(super) linger: Duration,
    pub(super) batch_size: usize,
    /// The size to which batches grow by themselves.
    pub(super) max_batch_size: usize,
    pub(super) buffer_memory: usize,
    pub(super) max_block: Duration,
    pub(super) max_request_size: usize,
    pub(super) compression: Compression,
    pub(super) level: i32,
    pub(super) idempotence: bool,
    pub(super) retries: u32,
    pub(super) delivery_timeout: Duration,
    pub(super) max_in_flight: usize,
    pub(super) ignore_keys: bool,
    pub(super) partitioner: Option<Arc<dyn Partitioner>>,
    pub(super) adaptive: bool,
    pub(super) is_rack_aware: bool,
    pub(super) rack: String,
    pub(super) transactional_id: Option<String>,
    pub(super) transaction_timeout: Duration,
    pub(super) create_topics: bool,
    pub(super) has_independent_records: bool,
    pub(super) succession: Option<Succession>,
}

/// Passes a producer id from one producer to the next.
#[derive(Clone)]
pub(super) struct Succession {
    pub(super) previous: Option<ProducerIdAndEpoch>,
    pub(super) on_end: Arc<dyn Fn(ProducerIdAndEpoch) + Send + Sync>,
}

impl fmt::Debug for Succession {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.previous.fmt(out)
    }
}

/// Tokio rounds a deadline up to a millisecond, and then rounds its sleep up again.
const TIMER_LATENESS: Duration = Duration::from_millis(2);

impl ProducerConfig {
    /// The age at which a batch that is not full is sent. `linger.ms` is an upper bound, so this subtracts the timer's
    /// possible lateness, but at most half of the linger time.
    pub(super) fn ready_after(&self) -> Duration {
        self.linger.saturating_sub(TIMER_LATENESS).max(self.linger / 2)
    }
}

/// Builds a [`Producer`]. Common settings have a method. All settings have Kafka's default, and can be set by Kafka's
/// name with [`set`](Self::set) and [`properties`](Self::properties).
///
/// | setting | default | meaning |
/// |---|---|---|
/// | `acks` | `all` | required acknowledgement: `all`, `1`, `0` |
/// | `enable.idempotence` | `true` | whether retries are prevented from writing duplicates |
/// | `linger.ms` | 5 | how long a batch waits for more records, or up to 2 ms less |
/// | `batch.size` | 16384 | target batch size in bytes, after compression; unless it is set, the batches of an idempotent producer grow to at most 1 MB while acknowledgements take over 50 ms |
/// | `buffer.memory` | 33554432 | limit on buffered records in bytes, at which [`Producer::send`] waits |
/// | `max.block.ms` | 60000 | how long `send` waits for buffer memory and topic metadata |
/// | `max.request.size` | 1048576 | maximum size of a record, and of a request with more than one batch |
/// | `compression.type` | `none` | `none`, `gzip`, `snappy`, `lz4`, `zstd` |
/// | `compression.gzip.level`, `compression.lz4.level`, `compression.zstd.level` | -1, 9, 3 | compression level |
/// | `retries` | 2147483647 | maximum retries per batch, within `delivery.timeout.ms` |
/// | `delivery.timeout.ms` | 120000 | time limit for a record to succeed or fail |
/// | `max.in.flight.requests.per.connection` | 5 | maximum unacknowledged requests per broker; with idempotence, a partition's first batch is acknowledged before its second is sent |
/// | `partitioner.class` | | `RoundRobinPartitioner`, with or without its package; see [`partitioner`](Self::partitioner) for custom ones; by default the key selects the partition |
/// | `partitioner.ignore.keys` | `false` | whether partitioning ignores keys |
/// | `partitioner.adaptive.partitioning.enable` | `true` | whether partitions with a backlog get fewer records |
/// | `partitioner.rack.aware`, `client.rack` | `false` | whether records without a key go to the leaders in this rack, if it has any |
/// | `transactional.id` | | makes the producer transactional |
/// | `transaction.timeout.ms` | 60000 | time after which the coordinator aborts an open transaction |
#[derive(Debug, Clone)]
pub struct ProducerBuilder {
    client: Client,
    config: ProducerConfig,
    /// The properties that were set explicitly.
    set: BTreeSet<String>,
    levels: [Option<i32>; 5],
}

impl ProducerBuilder {
    pub(crate) fn new(client: Client) -> Self {
        let ms = Duration::from_millis;
        let config = ProducerConfig {
            acks: Acks::All,
            linger: ms(5),
            batch_size: 16_384,
            max_batch_size: 0,
            buffer_memory: 32 << 20,
            max_block: ms(60_000),
            max_request_size: 1 << 20,
            compression: Compression::None,
            level: 0,
            idempotence: true,
            retries: MAX_RETRIES,
            delivery_timeout: ms(120_000),
            max_in_flight: 5,
            ignore_keys: false,
            partitioner: None,
            adaptive: true,
            is_rack_aware: false,
            rack: String::new(),
            transactional_id: None,
            transaction_timeout: ms(60_000),
            create_topics: true,
            has_independent_records: false,
            succession: None,
        };
        Self { client, config, set: BTreeSet::new(), levels: [None; 5] }
    }

    /// Sets the required acknowledgement. Anything but [`Acks::All`] excludes idempotence.
    #[must_use]
    pub fn acks(mut self, acks: Acks) -> Self {
        self.config.acks = acks;
        self
    }

    /// Sets how long a batch waits for more records. Timers fire up to 2 ms late, so the batch is ready 2 ms early.
    /// With a linger below 4 ms, it is ready after half the time, and the linger may be exceeded.
    #[must_use]
    pub fn linger(mut self, linger: Duration) -> Self {
        self.config.linger = linger;
        self
    }

    /// Sets the target batch size in bytes, after compression.
    #[must_use]
    pub fn batch_size(mut self, bytes: usize) -> Self {
        self.config.batch_size = bytes;
        self.set.insert("batch.size".to_owned());
        self
    }

    /// Sets the limit on buffered records, in bytes.
    #[must_use]
    pub fn buffer_memory(mut self, bytes: usize) -> Self {
        self.config.buffer_memory = bytes;
        self
    }

    /// Sets the compression codec, at its default level.
    #[must_use]
    pub fn compression(mut self, codec: Compression) -> Self {
        self.config.compression = codec;
        self
    }

    /// Sets the time limit for a record to succeed or fail.
    #[must_use]
    pub fn delivery_timeout(mut self, timeout: Duration) -> Self {
        self.config.delivery_timeout = timeout;
        self
    }

    /// Sets how long [`Producer::send`] waits for buffer memory and topic metadata.
    #[must_use]
    pub fn max_block(mut self, time: Duration) -> Self {
        self.config.max_block = time;
        self
    }

    /// Sets a custom partitioner for records without an explicit partition. It replaces partitioning by key.
    #[must_use]
    pub fn partitioner(mut self, partitioner: impl Partitioner + 'static) -> Self {
        self.config.partitioner = Some(Arc::new(partitioner));
        self
    }

    /// Makes the producer transactional.
    #[must_use]
    pub fn transactional_id(mut self, id: impl Into<String>) -> Self {
        self.config.transactional_id = Some(id.into());
        self
    }

    /// Sets whether the cluster may create a missing or deleted topic. The default is `true`, as for Kafka's producer.
    /// With `false`, records wait for the topic until they time out.
    #[must_use]
    pub fn auto_create_topics(mut self, allowed: bool) -> Self {
        self.config.create_topics = allowed;
        self
    }

    /// For Milena's REST proxy, whose callers share batches. If the broker rejects some records of a batch, the others are
    /// sent again in its place. A record that may have been written fails with a retriable error, whatever the last one was.
    /// The records of a topic that has been deleted, or created again, soon fail with `UNKNOWN_TOPIC_ID`.
    #[doc(hidden)]
    #[must_use]
    pub fn independent_records(mut self) -> Self {
        self.config.has_independent_records = true;
        self
    }

    /// For Milena's REST proxy, whose producers come and go: every replica remembers a producer id for a day. This producer
    /// goes on with the next epoch of `previous`, which no other may get, and passes its last one to `on_end`.
    #[doc(hidden)]
    #[must_use]
    pub fn succeed(
        mut self,
        previous: Option<ProducerIdAndEpoch>,
        on_end: impl Fn(ProducerIdAndEpoch) + Send + Sync + 'static,
    ) -> Self {
        self.config.succession = Some(Succession { previous, on_end: Arc::new(on_end) });
        self
    }

    set_by_name!("producer", "the client's");

    /// Builds the producer and spawns its task. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`Error::Config`] for settings that contradict each other.
    pub fn build(mut self) -> Result<Producer, Error> {
        self.settle_idempotence()?;
        let config = &mut self.config;
        if config.is_rack_aware && config.rack.is_empty() {
            return Err(Error::config("client.rack", "is required for partitioner.rack.aware"));
        }
        let codec = config.compression;
        let default = if codec == Compression::Gzip { -1 } else { codec.default_level() };
        config.level = usize::try_from(codec.id()).ok().and_then(|id| self.levels[id]).unwrap_or(default);
        config.batch_size = config.batch_size.max(1);
        // Without idempotence, the split of a batch that has grown too large could reorder records.
        if config.idempotence && !self.set.contains("batch.size") {
            config.max_batch_size = MAX_GROWN_BYTES.min(config.max_request_size);
        }
        let shortest = config.linger + self.client.config().request_timeout;
        if config.delivery_timeout < shortest {
            if self.set.contains("delivery.timeout.ms") {
                let reason = "must be at least linger.ms + request.timeout.ms";
                return Err(Error::config("delivery.timeout.ms", reason));
            }
            config.delivery_timeout = shortest;
        }
        Ok(Producer::start(self.client, self.config))
    }

    /// As in Kafka, conflicting settings disable idempotence unless it was requested explicitly.
    fn settle_idempotence(&mut self) -> Result<(), Error> {
        let config = &mut self.config;
        let requested =
            self.set.contains("enable.idempotence") && config.idempotence || config.transactional_id.is_some();
        if config.transactional_id.is_some() && !config.idempotence {
            return Err(Error::config("enable.idempotence", "is required for transactions"));
        }
        let against = [
            (config.acks != Acks::All, "acks", "must be all for an idempotent producer"),
            (config.retries == 0, "retries", "must not be 0 for an idempotent producer"),
            (
                config.max_in_flight > 5,
                "max.in.flight.requests.per.connection",
                "must be at most 5 for an idempotent producer",
            ),
        ];
        for (excludes, key, reason) in against {
            if excludes && requested {
                return Err(Error::config(key, reason));
            }
            config.idempotence &= !excludes;
        }
        Ok(())
    }

    /// Sets one property by its Kafka name. Returns `false` if it is not a producer property.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid value.
    pub fn property(&mut self, key: &str, value: &str) -> Result<bool, Error> {
        let (config, value) = (&mut self.config, value.trim_ascii());
        let size = |min: usize| number(key, value, min..=i32::MAX as usize);
        match key {
            "acks" => config.acks = acks(key, value)?,
            "enable.idempotence" => config.idempotence = boolean(key, value)?,
            "linger.ms" => config.linger = millis(key, value)?,
            "batch.size" => config.batch_size = size(0)?,
            "buffer.memory" => config.buffer_memory = number(key, value, 0..=usize::MAX >> 1)?,
            "max.block.ms" => config.max_block = millis(key, value)?,
            "max.request.size" => config.max_request_size = size(0)?,
            "compression.type" => {
                let unknown = || Error::config(key, format!("`{value}` is not a known codec"));
                config.compression = Compression::from_name(value).ok_or_else(unknown)?;
            }
            "compression.gzip.level" => self.level(key, value, Compression::Gzip)?,
            "compression.lz4.level" => self.level(key, value, Compression::Lz4)?,
            "compression.zstd.level" => self.level(key, value, Compression::Zstd)?,
            "retries" => config.retries = number(key, value, 0..=MAX_RETRIES)?,
            "delivery.timeout.ms" => config.delivery_timeout = millis(key, value)?,
            "max.in.flight.requests.per.connection" => config.max_in_flight = size(1)?,
            "partitioner.class" => config.partitioner = partitioner(key, value)?,
            "partitioner.ignore.keys" => config.ignore_keys = boolean(key, value)?,
            "partitioner.adaptive.partitioning.enable" => config.adaptive = boolean(key, value)?,
            "partitioner.rack.aware" => config.is_rack_aware = boolean(key, value)?,
            "client.rack" => config.rack = value.to_owned(),
            "transactional.id" if value.is_empty() => return Err(Error::config(key, "must not be empty")),
            "transactional.id" => config.transactional_id = Some(value.to_owned()),
            "transaction.timeout.ms" => config.transaction_timeout = millis(key, value)?,
            _ => return Ok(false),
        }
        self.set.insert(key.to_owned());
        Ok(true)
    }

    fn level(&mut self, key: &str, value: &str, codec: Compression) -> Result<(), Error> {
        let level = number(key, value, codec.levels())?;
        self.levels[codec.id().unsigned_abs() as usize] = Some(level);
        Ok(())
    }
}

fn partitioner(key: &str, value: &str) -> Result<Option<Arc<dyn Partitioner>>, Error> {
    match value.trim().rsplit('.').next() {
        Some("") => Ok(None),
        Some("RoundRobinPartitioner") => Ok(Some(Arc::new(RoundRobin::default()))),
        _ => Err(Error::config(key, format!("`{value}` is not RoundRobinPartitioner"))),
    }
}

fn acks(key: &str, value: &str) -> Result<Acks, Error> {
    match value.trim() {
        "all" | "-1" => Ok(Acks::All),
        "1" => Ok(Acks::Leader),
        "0" => Ok(Acks::None),
        _ => Err(Error::config(key, format!("`{value}` is invalid; expected all, 1 or 0"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_may_have_blanks_and_any_letter_case() {
        let client = Client::builder().bootstrap_servers("a:1").build().unwrap();
        let properties =
            [("compression.type", "gzip \t"), ("transactional.id", "x "), ("enable.idempotence", "FALSE ")];
        let config = client.producer().properties(properties).unwrap().config;
        assert_eq!((config.compression, config.idempotence), (Compression::Gzip, false));
        assert_eq!(config.transactional_id.as_deref(), Some("x"));
        assert!(client.producer().set("transactional.id", " ").is_err());
    }
}
