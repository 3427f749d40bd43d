//! The settings of a consumer.

use std::time::Duration;

use super::Consumer;
use super::group::GroupConfig;
use super::partitions::Reset;
use crate::client::Client;
use crate::error::Error;
use crate::settings::{boolean, millis, number, set_by_name};

/// Where to start in a partition whose committed offset is missing or out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetReset {
    /// At the first record.
    Earliest,
    /// After the last record.
    Latest,
    /// At the first record that is not older than this.
    ByDuration(Duration),
    /// Do not reset; return an error.
    None,
}

impl OffsetReset {
    /// The offset to look up, relative to `now_ms`. Returns `None` if resets are disabled.
    fn reset(self, now_ms: i64) -> Option<Reset> {
        match self {
            Self::Earliest => Some(Reset::Earliest),
            Self::Latest => Some(Reset::Latest),
            Self::ByDuration(age) => {
                let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                Some(Reset::Time(now_ms.saturating_sub(age).max(0)))
            }
            Self::None => None,
        }
    }
}

/// Controls which transactional records a consumer returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IsolationLevel {
    /// All records, including those of open and aborted transactions.
    ReadUncommitted,
    /// Committed and non-transactional records, up to the first open transaction.
    ReadCommitted,
}

impl IsolationLevel {
    pub(super) fn code(self) -> i8 {
        match self {
            Self::ReadUncommitted => 0,
            Self::ReadCommitted => 1,
        }
    }
}

/// The consumer's configuration.
#[derive(Debug, Clone)]
pub(super) struct ConsumerConfig {
    pub(super) group: Option<String>,
    pub(super) auto_commit: bool,
    pub(super) auto_commit_interval: Duration,
    /// Unless it is set, the consumer skips no record that is still there, except in a topic that is new to it.
    pub(super) offset_reset: Option<OffsetReset>,
    pub(super) isolation: IsolationLevel,
    pub(super) min_bytes: i32,
    pub(super) max_bytes: i32,
    pub(super) max_wait: Duration,
    pub(super) partition_bytes: i32,
    pub(super) max_records: usize,
    pub(super) prefetch_bytes: usize,
    pub(super) decompressed_bytes: usize,
    pub(super) check_crcs: bool,
    pub(super) rack: String,
    pub(super) create_topics: bool,
    pub(super) membership: GroupConfig,
}

impl ConsumerConfig {
    /// Where to begin without a position. `None` if resets are disabled.
    pub(super) fn reset(&self, now_ms: i64) -> Option<Reset> {
        self.offset_reset.unwrap_or(OffsetReset::Latest).reset(now_ms)
    }
}

/// Builds a [`Consumer`]. Common settings have their own methods. [`set`](Self::set) and
/// [`properties`](Self::properties) accept every setting by name. Settings that exist in Kafka use Kafka's names, and
/// its defaults except for `auto.offset.reset` and `isolation.level`.
///
/// | setting | default | meaning |
/// |---|---|---|
/// | `group.id` | | the group that offsets are committed for |
/// | `enable.auto.commit` | `true` | whether positions are committed automatically, if there is a group |
/// | `auto.commit.interval.ms` | 5000 | time between automatic commits |
/// | `auto.offset.reset` | | where to begin without a valid offset: `earliest`, `latest`, `by_duration:PT1H`, `none`. By default at the beginning if the offset is below it or the group has another in the topic, and otherwise at the end |
/// | `group.protocol` | `classic` | the rebalance protocol: `classic` or `consumer` (KIP-848) |
/// | `partition.assignment.strategy` | `range,cooperative-sticky` | assignors of a classic group; `roundrobin` and `sticky` are also available |
/// | `group.remote.assignor` | | the coordinator's assignor, such as `range`, with `group.protocol=consumer` |
/// | `group.instance.id` | | static member id, which lets a member keep its partitions across restarts |
/// | `session.timeout.ms`, `heartbeat.interval.ms` | 45000, 3000 | failure detection in a classic group |
/// | `max.poll.interval.ms` | 300000 | longest time between polls before the member leaves the group |
/// | `exclude.internal.topics` | `true` | whether patterns skip internal topics |
/// | `isolation.level` | `read_committed` | or `read_uncommitted`, which also returns open and aborted transactions |
/// | `fetch.min.bytes` | 1 | bytes that a broker waits for before it responds |
/// | `fetch.max.wait.ms` | 500 | longest wait for `fetch.min.bytes` |
/// | `fetch.max.bytes` | 52428800 | response size limit, which a single batch may exceed |
/// | `max.partition.fetch.bytes` | 1048576 | the same limit per partition |
/// | `max.poll.records` | 2147483647 | maximum records returned per call |
/// | `check.crcs` | `true` | whether to verify each batch's checksum |
/// | `client.rack` | | the consumer's rack, for fetching from the closest replica |
/// | `allow.auto.create.topics` | `true` | whether reading a missing topic creates it, if the cluster allows that |
/// | `milena.prefetch.max.bytes` | 8388608 | buffered bytes at which fetching pauses |
/// | `milena.decompressed.max.bytes` | 268435456 | size limit of a decompressed batch |
#[derive(Debug, Clone)]
pub struct ConsumerBuilder {
    client: Client,
    config: ConsumerConfig,
    auto_commit_set: bool,
}

impl ConsumerBuilder {
    pub(crate) fn new(client: Client) -> Self {
        let config = ConsumerConfig {
            group: None,
            auto_commit: true,
            auto_commit_interval: Duration::from_secs(5),
            offset_reset: None,
            isolation: IsolationLevel::ReadCommitted,
            min_bytes: 1,
            max_bytes: 50 << 20,
            max_wait: Duration::from_millis(500),
            partition_bytes: 1 << 20,
            max_records: i32::MAX as usize,
            prefetch_bytes: 8 << 20,
            decompressed_bytes: 256 << 20,
            check_crcs: true,
            rack: String::new(),
            create_topics: true,
            membership: GroupConfig::default(),
        };
        Self { client, config, auto_commit_set: false }
    }

    /// The group that offsets are committed for.
    #[must_use]
    pub fn group_id(mut self, group: impl Into<String>) -> Self {
        self.config.group = Some(group.into());
        self
    }

    /// Whether positions are committed automatically.
    #[must_use]
    pub fn auto_commit(mut self, enabled: bool) -> Self {
        (self.config.auto_commit, self.auto_commit_set) = (enabled, true);
        self
    }

    /// Where to begin without a committed offset.
    #[must_use]
    pub fn offset_reset(mut self, reset: OffsetReset) -> Self {
        self.config.offset_reset = Some(reset);
        self
    }

    /// Whether records of open and aborted transactions are returned.
    #[must_use]
    pub fn isolation_level(mut self, level: IsolationLevel) -> Self {
        self.config.isolation = level;
        self
    }

    /// The consumer's rack, for fetching from the closest replica.
    #[must_use]
    pub fn rack(mut self, rack: impl Into<String>) -> Self {
        self.config.rack = rack.into();
        self
    }

    /// How long a broker may hold a fetch while it waits for records.
    #[must_use]
    pub fn max_wait(mut self, time: Duration) -> Self {
        self.config.max_wait = time;
        self
    }

    set_by_name!("consumer", "the client's");

    /// Builds the consumer. It reads nothing until partitions are assigned.
    ///
    /// # Errors
    /// [`Error::Config`] for conflicting settings.
    pub fn build(mut self) -> Result<Consumer, Error> {
        if self.config.group.is_none() {
            if self.config.auto_commit && self.auto_commit_set {
                return Err(Error::config("enable.auto.commit", "requires a group.id"));
            }
            self.config.auto_commit = false;
        }
        if self.config.group.as_deref() == Some("") {
            return Err(Error::config("group.id", "is empty"));
        }
        let config = &mut self.config;
        config.membership.check()?;
        config.membership.group = config.group.clone().unwrap_or_default();
        config.membership.rack = Some(config.rack.clone()).filter(|rack| !rack.is_empty());
        config.membership.create_topics = config.create_topics;
        Ok(Consumer::new(self.client, self.config))
    }

    /// Sets one property by its Kafka name. Returns `false` if it is not a consumer property.
    ///
    /// # Errors
    /// [`Error::Config`] for an invalid value.
    pub fn property(&mut self, key: &str, value: &str) -> Result<bool, Error> {
        let (config, value) = (&mut self.config, value.trim_ascii());
        match key {
            "group.id" => config.group = Some(value.to_owned()),
            "enable.auto.commit" => {
                config.auto_commit = boolean(key, value)?;
                self.auto_commit_set = true;
            }
            "auto.commit.interval.ms" => config.auto_commit_interval = millis(key, value)?,
            "auto.offset.reset" => config.offset_reset = Some(offset_reset(key, value)?),
            "isolation.level" => config.isolation = isolation(key, value)?,
            "fetch.min.bytes" => config.min_bytes = number(key, value, 0..=i32::MAX)?,
            "fetch.max.wait.ms" => config.max_wait = Duration::from_millis(number(key, value, 0..=i32::MAX as u64)?),
            "fetch.max.bytes" => config.max_bytes = number(key, value, 0..=i32::MAX)?,
            "max.partition.fetch.bytes" => config.partition_bytes = number(key, value, 0..=i32::MAX)?,
            "max.poll.records" => config.max_records = number(key, value, 1..=i32::MAX as usize)?,
            "check.crcs" => config.check_crcs = boolean(key, value)?,
            "client.rack" => value.clone_into(&mut config.rack),
            "allow.auto.create.topics" => config.create_topics = boolean(key, value)?,
            "milena.prefetch.max.bytes" => config.prefetch_bytes = number(key, value, 1..=usize::MAX >> 1)?,
            "milena.decompressed.max.bytes" => {
                config.decompressed_bytes = number(key, value, 1..=i32::MAX as usize)?;
            }
            _ => return config.membership.set(key, value),
        }
        Ok(true)
    }
}

fn isolation(key: &str, value: &str) -> Result<IsolationLevel, Error> {
    match value.trim().to_ascii_lowercase().as_str() {
        "read_uncommitted" => Ok(IsolationLevel::ReadUncommitted),
        "read_committed" => Ok(IsolationLevel::ReadCommitted),
        _ => Err(Error::config(key, format!("`{value}` is neither read_uncommitted nor read_committed"))),
    }
}

fn offset_reset(key: &str, value: &str) -> Result<OffsetReset, Error> {
    let unknown =
        || Error::config(key, format!("`{value}` is invalid; expected earliest, latest, by_duration:PT1H or none"));
    match value.trim().to_ascii_lowercase().as_str() {
        "earliest" => Ok(OffsetReset::Earliest),
        "latest" => Ok(OffsetReset::Latest),
        "none" => Ok(OffsetReset::None),
        other => {
            let age = other.strip_prefix("by_duration:").and_then(duration).ok_or_else(unknown)?;
            Ok(OffsetReset::ByDuration(age))
        }
    }
}

/// Parses a lowercase ISO 8601 duration of days, hours, minutes and seconds, such as `p1dt2h3m4.5s`.
fn duration(text: &str) -> Option<Duration> {
    let text = text.strip_prefix('p')?;
    let (days, time) = match text.split_once('t') {
        Some((_, "")) => return None,
        Some((days, time)) => (days, time),
        None => (text, ""),
    };
    let mut seconds = 0.0;
    let mut any = false;
    for (part, units) in [(days, &[('d', 86_400.0)][..]), (time, &[('h', 3600.0), ('m', 60.0), ('s', 1.0)][..])] {
        let mut rest = part;
        for (unit, length) in units {
            if let Some((number, after)) = rest.split_once(*unit) {
                if number.is_empty()
                    || !number.bytes().all(|byte| byte.is_ascii_digit() || (*unit == 's' && byte == b'.'))
                {
                    return None;
                }
                seconds += number.parse::<f64>().ok()? * length;
                (rest, any) = (after, true);
            }
        }
        if !rest.is_empty() {
            return None;
        }
    }
    if any { Duration::try_from_secs_f64(seconds).ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_may_be_by_duration() {
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(duration("pt1h"), ms(3_600_000));
        assert_eq!(duration("p1dt2h3m4.5s"), ms(93_784_500));
        assert_eq!(duration("p2d"), ms(172_800_000));
        for wrong in ["", "p", "pt", "1h", "p1h", "pt1s1h", "pt-1s", "pth", "p1dt", "pt1hx", "pt1e3s", "ptinfs"] {
            assert_eq!(duration(wrong), None, "{wrong}");
        }
        let reset = offset_reset("auto.offset.reset", "by_duration:PT1S").unwrap();
        assert_eq!(reset.reset(5000), Some(Reset::Time(4000)));
        assert_eq!(reset.reset(500), Some(Reset::Time(0)));
        assert!(offset_reset("auto.offset.reset", "smallest").is_err());
    }

    #[tokio::test]
    async fn properties_are_range_checked_and_foreign_ones_ignored() {
        let client = Client::builder().bootstrap_servers("a:1").build().unwrap();
        let builder = client.consumer().properties([("acks", "all"), ("fetch.min.bytes", "7")]).unwrap();
        assert_eq!(builder.config.min_bytes, 7);
        assert!(builder.clone().set("max.poll.records", "0").is_err());
        assert!(builder.clone().set("acks", "all").is_err());
        assert!(builder.clone().set("isolation.level", "snapshot").is_err());
        assert!(builder.clone().set("enable.auto.commit", "true").unwrap().build().is_err());
        assert!(builder.clone().group_id("").build().is_err());
        assert!(builder.build().is_ok());
    }

    #[test]
    fn values_may_have_blanks_and_any_letter_case() {
        let client = Client::builder().bootstrap_servers("a:1").build().unwrap();
        let properties =
            [("group.id", "g \t"), ("group.instance.id", "i "), ("client.rack", "r "), ("check.crcs", "False ")];
        let config = client.consumer().properties(properties).unwrap().config;
        assert_eq!((config.group.as_deref(), config.membership.instance.as_deref()), (Some("g"), Some("i")));
        assert_eq!((&*config.rack, config.check_crcs), ("r", false));
    }
}
