//! The group keys that the server reads, each with the type of its value.

use crate::broker::BrokerConfig;
use crate::value::{FromValue, Value};
use crate::{Overrides, definition, group};

/// A group key whose value is a `T`. As a `String`, a list is joined with commas.
#[derive(Debug)]
pub struct GroupKey<T> {
    /// Kafka's name of the key.
    pub name: &'static str,
    convert: fn(Option<&Value>) -> T,
}

impl<T> GroupKey<T> {
    /// The value for a group with `overrides`. An override that does not parse has no effect.
    pub fn get(&self, broker: &BrokerConfig, overrides: Option<&Overrides>) -> T {
        let definition = definition::group().get(self.name).expect("a test checks the names of all keys");
        let overridden = overrides.and_then(|overrides| group::override_value(broker, overrides, definition));
        (self.convert)(Some(&overridden.unwrap_or_else(|| group::default_value(broker, definition))))
    }

    /// Whether the group or the broker sets the value.
    pub fn is_set(&self, broker: &BrokerConfig, overrides: Option<&Overrides>) -> bool {
        let broker_key = definition::group().get(self.name).and_then(|definition| definition.broker_key);
        overrides.is_some_and(|it| it.contains_key(self.name)) || broker_key.is_some_and(|key| broker.is_set(key))
    }
}

macro_rules! group_keys {
    ($($constant:ident: $kind:ty = $name:literal;)*) => {$(
        #[doc = concat!("`", $name, "`.")]
        pub const $constant: GroupKey<$kind> = GroupKey { name: $name, convert: <$kind>::from_value };
    )*};
}

group_keys! {
    CONSUMER_ASSIGNMENT_INTERVAL_MS: i64 = "consumer.assignment.interval.ms";
    CONSUMER_HEARTBEAT_INTERVAL_MS: i64 = "consumer.heartbeat.interval.ms";
    CONSUMER_SESSION_TIMEOUT_MS: i64 = "consumer.session.timeout.ms";
    ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE: bool = "errors.deadletterqueue.copy.record.enable";
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME: String = "errors.deadletterqueue.topic.name";
    SHARE_ASSIGNMENT_INTERVAL_MS: i64 = "share.assignment.interval.ms";
    SHARE_AUTO_OFFSET_RESET: String = "share.auto.offset.reset";
    SHARE_DELIVERY_COUNT_LIMIT: i32 = "share.delivery.count.limit";
    SHARE_DELIVERY_DELAY_MS: i64 = "milena.share.delivery.delay.ms";
    SHARE_HEARTBEAT_INTERVAL_MS: i64 = "share.heartbeat.interval.ms";
    SHARE_ISOLATION_LEVEL: String = "share.isolation.level";
    SHARE_PARTITION_MAX_RECORD_LOCKS: i64 = "share.partition.max.record.locks";
    SHARE_RECORD_LOCK_DURATION_MS: i32 = "share.record.lock.duration.ms";
    SHARE_RENEW_ACKNOWLEDGE_ENABLE: bool = "share.renew.acknowledge.enable";
    SHARE_RETRY_BACKOFF_MS: String = "milena.share.retry.backoff.ms";
    SHARE_SESSION_TIMEOUT_MS: i64 = "share.session.timeout.ms";
    STREAMS_ACCEPTABLE_RECOVERY_LAG: i64 = "streams.acceptable.recovery.lag";
    STREAMS_ASSIGNMENT_INTERVAL_MS: i64 = "streams.assignment.interval.ms";
    STREAMS_HEARTBEAT_INTERVAL_MS: i64 = "streams.heartbeat.interval.ms";
    STREAMS_INITIAL_REBALANCE_DELAY_MS: i64 = "streams.initial.rebalance.delay.ms";
    STREAMS_NUM_STANDBY_REPLICAS: i64 = "streams.num.standby.replicas";
    STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: String = "streams.rack.aware.assignment.tags";
    STREAMS_SESSION_TIMEOUT_MS: i64 = "streams.session.timeout.ms";
    STREAMS_TASK_OFFSET_INTERVAL_MS: i64 = "streams.task.offset.interval.ms";
}
