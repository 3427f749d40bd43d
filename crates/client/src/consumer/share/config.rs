//! The settings of a share consumer.

use std::time::Duration;

use super::ShareConsumer;
use crate::client::Client;
use crate::error::Error;
use crate::settings::{boolean, either, millis, number, set_by_name};

/// How a [`ShareConsumer`] acknowledges records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcknowledgementMode {
    /// The next call to `recv`, `poll` or `commit` accepts the records that were returned last.
    Implicit,
    /// The application acknowledges each record, in any order.
    Explicit,
}

/// How a broker applies `max.poll.records` to a fetch (KIP-1206).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcquireMode {
    /// It acquires whole batches, which can exceed the limit.
    BatchOptimized,
    /// It never exceeds the limit. Needs Kafka 4.2.
    RecordLimit,
}

#[derive(Debug, Clone)]
pub(super) struct ShareConfig {
    pub(super) group: String,
    pub(super) acknowledgement_mode: AcknowledgementMode,
    pub(super) acquire_mode: AcquireMode,
    pub(super) max_records: usize,
    pub(super) max_poll_interval: Duration,
    pub(super) min_bytes: i32,
    pub(super) max_bytes: i32,
    pub(super) max_wait_ms: i32,
    pub(super) check_crcs: bool,
    pub(super) rack: Option<String>,
    pub(super) create_topics: bool,
    pub(super) decompressed_bytes: usize,
}

/// Builds a [`ShareConsumer`]. [`set`](Self::set) and [`properties`](Self::properties) accept every setting by name.
///
/// | setting | default | meaning |
/// |---|---|---|
/// | `group.id` | required | the share group |
/// | `share.acknowledgement.mode` | `implicit` | or `explicit`; see [`AcknowledgementMode`] |
/// | `share.acquire.mode` | `batch_optimized` | or `record_limit`; see [`AcquireMode`] |
/// | `max.poll.records` | 500 | records to acquire from each broker at a time, and the most that one call returns |
/// | `max.poll.interval.ms` | 300000 | longest time without a poll or commit before the member leaves the group |
///
/// `fetch.min.bytes`, `fetch.max.bytes`, `fetch.max.wait.ms`, `check.crcs`, `client.rack`, `allow.auto.create.topics` and
/// `milena.decompressed.max.bytes` are as in [`ConsumerBuilder`](crate::ConsumerBuilder). The start offset, isolation
/// level, lock duration and delivery limit are configs of the group, such as `share.auto.offset.reset`.
#[derive(Debug, Clone)]
pub struct ShareConsumerBuilder {
    client: Client,
    config: ShareConfig,
}

impl Client {
    /// Returns a builder for a member of a share group, which needs Kafka 4.1.
    pub fn share_consumer(&self) -> ShareConsumerBuilder {
        let config = ShareConfig {
            group: String::new(),
            acknowledgement_mode: AcknowledgementMode::Implicit,
            acquire_mode: AcquireMode::BatchOptimized,
            max_records: 500,
            max_poll_interval: Duration::from_secs(300),
            min_bytes: 1,
            max_bytes: 50 << 20,
            max_wait_ms: 500,
            check_crcs: true,
            rack: None,
            create_topics: true,
            decompressed_bytes: 256 << 20,
        };
        ShareConsumerBuilder { client: self.clone(), config }
    }
}

impl ShareConsumerBuilder {
    /// The share group.
    #[must_use]
    pub fn group_id(mut self, group: impl Into<String>) -> Self {
        self.config.group = group.into();
        self
    }

    /// How records are acknowledged.
    #[must_use]
    pub fn acknowledgement_mode(mut self, mode: AcknowledgementMode) -> Self {
        self.config.acknowledgement_mode = mode;
        self
    }

    /// Whether a fetch may exceed [`max_records`](Self::max_records).
    #[must_use]
    pub fn acquire_mode(mut self, mode: AcquireMode) -> Self {
        self.config.acquire_mode = mode;
        self
    }

    /// The records to acquire from each broker at a time.
    #[must_use]
    pub fn max_records(mut self, count: usize) -> Self {
        self.config.max_records = count;
        self
    }

    /// How long a broker may hold a fetch while it waits for records. Acknowledgements for that broker wait as long.
    #[must_use]
    pub fn max_wait(mut self, time: Duration) -> Self {
        self.config.max_wait_ms = i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
        self
    }

    set_by_name!("share consumer", "the client's");

    /// Builds the consumer. It reads nothing until it has subscribed.
    ///
    /// # Errors
    /// [`Error::Config`] without a group, or for a limit of zero records.
    pub fn build(self) -> Result<ShareConsumer, Error> {
        if self.config.group.trim().is_empty() {
            return Err(Error::config("group.id", "is required for a share consumer"));
        }
        if self.config.max_records == 0 {
            return Err(Error::config("max.poll.records", "must be at least 1"));
        }
        Ok(ShareConsumer::new(self.client, self.config))
    }

    /// Sets one property by its Kafka name. Returns `false` if it is not a property of a share consumer.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid value, and for a consumer property that a group config replaces.
    pub fn property(&mut self, key: &str, value: &str) -> Result<bool, Error> {
        let (config, value) = (&mut self.config, value.trim_ascii());
        match key {
            "group.id" => value.clone_into(&mut config.group),
            "share.acknowledgement.mode" => {
                let implicit = either(key, value, ["implicit", "explicit"])?;
                config.acknowledgement_mode =
                    if implicit { AcknowledgementMode::Implicit } else { AcknowledgementMode::Explicit };
            }
            "share.acquire.mode" => {
                let batches = either(key, value, ["batch_optimized", "record_limit"])?;
                config.acquire_mode = if batches { AcquireMode::BatchOptimized } else { AcquireMode::RecordLimit };
            }
            "max.poll.records" => config.max_records = number(key, value, 1..=i32::MAX as usize)?,
            "max.poll.interval.ms" => config.max_poll_interval = millis(key, value)?,
            "fetch.min.bytes" => config.min_bytes = number(key, value, 0..=i32::MAX)?,
            "fetch.max.bytes" => config.max_bytes = number(key, value, 0..=i32::MAX)?,
            "fetch.max.wait.ms" => config.max_wait_ms = number(key, value, 0..=i32::MAX)?,
            "check.crcs" => config.check_crcs = boolean(key, value)?,
            "client.rack" => config.rack = (!value.is_empty()).then(|| value.to_owned()),
            "allow.auto.create.topics" => config.create_topics = boolean(key, value)?,
            "milena.decompressed.max.bytes" => config.decompressed_bytes = number(key, value, 1..=i32::MAX as usize)?,
            "auto.offset.reset" | "isolation.level" => {
                return Err(Error::config(
                    key,
                    format!("cannot be set for a share consumer; set the group config share.{key}"),
                ));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}
